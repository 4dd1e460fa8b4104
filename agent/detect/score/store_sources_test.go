package score

import (
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"net/netip"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/parse/maillog"
	"github.com/mxshield/mxshield/scripts/seeds"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// A memStore is an in-memory state file. It holds the output of SaveChanges.
type memStore struct{ main, secondary map[string]string }

func newMemStore() memStore { return memStore{map[string]string{}, map[string]string{}} }

// save stores all changes of a scorer.
func (m memStore) save(s *Scorer) { m.saveSome(s, math.MaxInt) }

// saveSome stores a part of the changes; limit is passed to SaveChanges.
func (m memStore) saveSome(s *Scorer, limit int) {
	put := func(to map[string]string) func(k, v []byte) {
		return func(k, v []byte) {
			if v == nil {
				delete(to, string(k))
			} else {
				to[string(k)] = string(v)
			}
		}
	}
	s.SaveChanges(limit, put(m.main), put(m.secondary))
}

// load returns a new scorer with the stored records.
func (m memStore) load(t interface{ Fatalf(string, ...any) }, cfg Config) *Scorer {
	s := New(cfg)
	for k, v := range m.main {
		if err := s.Load([]byte(k), []byte(v)); err != nil {
			t.Fatalf("Load(%x): %v", k, err)
		}
	}
	for _, k := range slices.Sorted(maps.Keys(m.secondary)) {
		if err := s.LoadSecondary([]byte(k), []byte(m.secondary[k])); err != nil {
			t.Fatalf("LoadSecondary(%x): %v", k, err)
		}
	}
	return s
}

// restart saves the scorer's state and loads it into a new scorer.
func (srv *server) restart(t testing.TB) {
	store := newMemStore()
	store.save(srv.Scorer)
	srv.Scorer = store.load(t, srv.cfg)
}

// storedSourceKey returns the state file key of the source that contains a.
func (srv *server) storedSourceKey(a netip.Addr) string {
	return string(srv.keys.appendKey(nil, srv.keys.sourceKey(a)))
}

// storedDetailsKey returns the state file key of the details of the source that contains a.
func (srv *server) storedDetailsKey(a netip.Addr) string {
	return string(srv.keys.appendDetailsKey(nil, srv.keys.sourceKey(a)))
}

func TestLoginOfSameUserAfterLongPauseSurvivesRestart(t *testing.T) {
	srv := newServer()
	store := newMemStore()
	for range 2 {
		srv.wait(10 * day)
		srv.observe(maillog.Event{Kind: maillog.AuthSuccess, Source: src, User: nameHash(1)})
		store.save(srv.Scorer)
	}

	loaded := store.load(t, srv.cfg)
	if got := loaded.localUsers(srv.keys.sourceKey(src), unixSeconds(srv.now)); got != 1 {
		t.Errorf("after a restart the source has %d users, want 1", got)
	}
}

// A source can have credit although its count of messages is zero. A restart must not derive a count from that credit.
func TestMessageCountOfZeroSurvivesRestart(t *testing.T) {
	srv := newServer()
	source := netip.MustParseAddr("198.51.100.7")
	srv.Observe(&maillog.Event{Kind: maillog.Delivered, Source: source, Time: srv.now, Count: 1}, srv.now)
	srv.countMessage(&maillog.Event{Source: source, RevokesDelivery: true, Submission: true}) // leaves the credit
	srv.restart(t)

	if status, _ := srv.Lookup(source, srv.now); status.Evidence.Accepted != 0 {
		t.Errorf("after a restart, the evidence shows %d accepted messages, want 0", status.Evidence.Accepted)
	}
}

// randomEvent returns a random event from one of a few sources, dated at or shortly before now.
func randomEvent(rnd *rand.Rand, now time.Time) maillog.Event {
	pick := func(n ...int) int { return n[rnd.IntN(len(n))] }
	kind := maillog.Kind(1 + rnd.IntN(int(maillog.NumKinds)-1)) // any but None
	host := byte(rnd.IntN(5))
	count := pick(1, 1, 1, 1, 3, 50)
	user := rnd.IntN(20)
	recipient := rnd.IntN(20)
	age := time.Duration(pick(0, 0, 0, 0, 1, 100, 9000)) * time.Second

	e := maillog.Event{
		Kind:                   kind,
		Source:                 netip.AddrFrom4([4]byte{198, 51, 100, host}),
		Count:                  count,
		User:                   nameHash(user),
		OrigRecipient:          addressAt(ownDomain, recipient),
		Time:                   now.Add(-age),
		AutomatedSender:        rnd.IntN(5) == 0,
		AfterAcceptedRecipient: rnd.IntN(5) == 0,
		RevokesDelivery:        rnd.IntN(9) == 0,
		Temporary:              rnd.IntN(5) == 0,
		PasswordUnchecked:      rnd.IntN(5) == 0,
		Submission:             rnd.IntN(2) == 0,
	}

	if rnd.IntN(2) == 0 {
		common := []maillog.Kind{
			maillog.UnknownRecipient, maillog.AuthFailure, maillog.Delivered, maillog.Recipient, maillog.AuthSuccess,
		}
		e.Kind = common[rnd.IntN(len(common))]
	}
	if rnd.IntN(5) == 0 {
		subnet := rnd.IntN(9)
		e.Source = netip.MustParseAddr(fmt.Sprintf("2001:db8:0:%d::", subnet))
	}
	return e
}

// TestRestartAndSeedDoNotAffectVerdicts checks that a scorer that is saved and reloaded at random, and one with another
// seed, return the same verdicts as one that runs continuously.
func TestRestartAndSeedDoNotAffectVerdicts(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	t.Parallel()
	rnd := rand.New(rand.NewPCG(seeds.ForTest(t), 2))
	verdicts := 0
	for run := range 300 {
		continuous := newServer()
		restarted := newServer()
		seeded := newServer()
		store := newMemStore()
		cfg := seeded.cfg
		cfg.Seed = 99
		seeded.configure(cfg)

		for i := range 1 + rnd.IntN(400) {
			e := randomEvent(rnd, continuous.now)
			for _, srv := range []*server{continuous, restarted, seeded} {
				srv.enforceIf(srv.Observe(&e, srv.now))
			}

			n := len(continuous.blocks)
			for what, srv := range map[string]*server{"loaded": restarted, "seeded": seeded} {
				if len(srv.blocks) != n {
					t.Fatalf("run %d, event %d (%+v): the %s scorer has made %d blocks, want %d",
						run, i, e, what, len(srv.blocks), n)
				}
				if n > 0 && !reflect.DeepEqual(srv.blocks[n-1], continuous.blocks[n-1]) {
					t.Fatalf("run %d, event %d (%+v): the %s scorer made the block\n%+v\nwant\n%+v",
						run, i, e, what, srv.blocks[n-1], continuous.blocks[n-1])
				}
			}

			// Now and then the state is saved, and half of the saves are followed by a restart.
			if rnd.IntN(10) == 0 {
				store.save(restarted.Scorer)
				if rnd.IntN(2) == 0 {
					restarted.Scorer = store.load(t, restarted.cfg)
				}
			}

			d := time.Duration([]int{0, 0, 1, 1, 30, 300, 3600, 300_000}[rnd.IntN(8)]) * time.Second
			continuous.wait(d)
			restarted.wait(d)
			seeded.wait(d)
		}
		verdicts += len(continuous.blocks)
	}

	t.Logf("%d verdicts", verdicts)
	if verdicts < 100 {
		t.Errorf("got %d verdicts, want at least 100 for a meaningful test", verdicts)
	}
}

func TestSaveChangesWritesOnlyDirtyRecords(t *testing.T) {
	srv := newServer()
	n := 0
	count := func(_, _ []byte) { n++ }

	for i := range 100 {
		srv.observe(maillog.Event{Kind: maillog.UnknownRecipient, Source: hostIn24(i)})
	}
	srv.SaveChanges(math.MaxInt, count, count)
	if n != 201 { // 100 sources, their details and their network
		t.Errorf("%d records saved for 100 sources, want 201", n)
	}

	n = 0
	srv.SaveChanges(math.MaxInt, count, count)
	srv.observe(maillog.Event{Kind: maillog.Connect, Source: hostIn24(1)})
	srv.SaveChanges(math.MaxInt, count, count)
	wantEqual(t, "records saved without a change", n, 0)
	wantEqual(t, "Unsaved() without a change", srv.Unsaved(), 0)

	srv.observe(maillog.Event{Kind: maillog.SpamReject, Source: hostIn24(1)})
	wantEqual(t, "Unsaved() after an offence", srv.Unsaved(), 1)
}

// TestEvictionKeepsRegularSender checks that the table stays bounded, that evicted sources are deleted from the state
// file, and that a regular sender survives a flood of unknown clients.
func TestEvictionKeepsRegularSender(t *testing.T) {
	srv := newServer()
	store := newMemStore()
	cfg := srv.cfg
	cfg.MaxSources = 500
	srv.configure(cfg)

	// One flood source follows another. Now and then the regular sender delivers a message, and the agent restarts.
	const floodSources, sourcesPerMessage, sourcesPerRestart = 20_000, 400, 3000
	good := netip.MustParseAddr("192.0.2.1")
	for i := range floodSources {
		// The sources are spread out, so that no /24 is blocked.
		a := netip.AddrFrom4([4]byte{198, 18, byte(i), byte(i >> 8)})
		srv.observe(maillog.Event{Kind: maillog.UnknownRecipient, Source: a})
		if i%sourcesPerMessage == 0 {
			srv.deliverToMailbox(good, i+1)
			store.save(srv.Scorer)
		}

		if _, ok := srv.Lookup(a, srv.now); !ok {
			t.Fatalf("Lookup of the new source %d found nothing, want a record", i)
		}
		if srv.Len() > cfg.MaxSources {
			t.Fatalf("after source %d, Len() = %d, want at most %d", i, srv.Len(), cfg.MaxSources)
		}
		if (i+1)%sourcesPerRestart == 0 {
			srv.Scorer = store.load(t, srv.cfg)
		}
	}

	store.save(srv.Scorer)
	status, ok := srv.Lookup(good, srv.now)
	wantEqual(t, "the regular sender is found", ok, true)
	wantEqual(t, "its accepted messages", status.Evidence.Accepted, floodSources/sourcesPerMessage)

	sources := 0
	for k := range store.main {
		if k[0] == auxKeyPrefix {
			continue
		}
		sources++

		key, err := srv.keys.parseKey([]byte(k))
		if err != nil {
			t.Fatalf("parseKey(%x): %v", k, err)
		}
		if _, ok := srv.sources.lookup(key); !ok {
			t.Errorf("the evicted source %x is still stored, want it deleted", k)
		}
	}
	wantEqual(t, "number of stored sources", sources, cfg.MaxSources)
}

// FuzzLoad checks that loading an arbitrary record terminates and leaves the scorer usable.
func FuzzLoad(f *testing.F) {
	srv := newServer()
	rnd := rand.New(rand.NewPCG(1, 1))
	for range 300 {
		srv.observe(randomEvent(rnd, srv.now))
	}
	srv.offendThreeTimesEach(maillog.UnknownRecipient, firstN(5, hostIn24)...)

	addMain := func(k, v []byte) { f.Add(false, k, v) }
	addSecondary := func(k, v []byte) { f.Add(true, k, v) }
	srv.SaveChanges(math.MaxInt, addMain, addSecondary)
	for k, v := range readLegacyRecords(f).secondary {
		addSecondary([]byte(k), []byte(v))
	}

	cfg := DefaultConfig()
	cfg.MaxSources = 64
	f.Fuzz(func(t *testing.T, isSecondary bool, k, v []byte) {
		s := New(cfg)
		load := s.Load
		if isSecondary {
			load = s.LoadSecondary
		}
		err := load(k, v)
		if err != nil && s.Len() > 0 {
			t.Errorf("loading failed with %v, but added a source; want none", err)
		}

		if isSecondary {
			offender := newServer()
			offender.configure(cfg)
			offender.failLoginAs(1)
			offender.LoadSecondary(k, v) // any value must leave the source usable
			offender.failLoginAs(1)
		}

		// The source can be scored and shown.
		now := t0
		source := src
		if s.Len() > 0 {
			source = s.keys.prefix(s.sources.keyAt(0)).Addr()
		}
		for kind := range maillog.NumKinds {
			v, ok := s.Observe(&maillog.Event{Kind: kind, Source: source, Count: 3, User: 7, OrigRecipient: 9}, now)
			isPlausible := v.Until.After(now) && v.Until.Sub(now) <= cfg.MaxDuration
			if ok && !isPlausible {
				t.Errorf("a block at %v lasts until %v, want at most %v", now, v.Until, cfg.MaxDuration)
			}
		}

		status, ok := s.Lookup(source, now)
		isInRange := status.Evidence.Score >= 0 && status.Evidence.Score <= 1e7 // false for NaN
		if !ok || !isInRange {
			t.Errorf("Lookup(%s) = %+v, %t; want a score from 0 to 1e7", source, status, ok)
		}

		s.Notices(now)
		s.Exemptions(now)

		// What is saved can be loaded again.
		again := New(cfg)
		loadWith := func(load func(k, v []byte) error) func(k, v []byte) {
			return func(k, v []byte) {
				err := load(k, v)
				if v != nil && err != nil {
					t.Errorf("loading the saved record %x: %v", k, err)
				}
			}
		}
		s.SaveChanges(math.MaxInt, loadWith(again.Load), loadWith(again.LoadSecondary))
		s.Reset(netip.PrefixFrom(source, source.BitLen()))
	})
}
