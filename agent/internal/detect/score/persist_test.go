package score

import (
	"fmt"
	"math"
	"math/rand/v2"
	"net/netip"
	"os"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
	"github.com/mxshield/mxshield/scripts/seeds"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// A memStore is an in-memory state file. It holds the output of SaveChanges, in the current format and in that of
// 0.1.0.
type memStore struct{ current, legacy map[string]string }

func newMemStore() memStore { return memStore{map[string]string{}, map[string]string{}} }

func (m memStore) save(s *Scorer) { m.saveSome(s, math.MaxInt) }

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
	s.SaveChanges(limit, put(m.current), put(m.legacy))
}

// load returns a new scorer with the stored records. Like the agent, it loads the 0.1.0 records first.
func (m memStore) load(t interface{ Fatalf(string, ...any) }, cfg Config) *Scorer {
	s := New(cfg)
	for k, v := range m.legacy {
		if err := s.LoadLegacy([]byte(k), []byte(v)); err != nil {
			t.Fatalf("legacy record %x: %v", k, err)
		}
	}
	for k, v := range m.current {
		if err := s.Load([]byte(k), []byte(v)); err != nil {
			t.Fatalf("%x: %v", k, err)
		}
	}
	for k, v := range m.legacy {
		if err := s.LoadDetails([]byte(k), []byte(v)); err != nil {
			t.Fatalf("details %x: %v", k, err)
		}
	}
	return s
}

// restart saves the scorer's state and loads it into a new scorer.
func (x *server) restart(t testing.TB) {
	m := newMemStore()
	m.save(x.Scorer)
	x.Scorer = m.load(t, x.cfg)
}

func TestLoginOfSameUserAfterLongPauseSurvivesRestart(t *testing.T) {
	x := newServer()
	m := newMemStore()
	for range 2 {
		x.wait(10 * day)
		x.observe(maillog.Event{Kind: maillog.AuthSuccess, Source: src, User: nameHash(1)})
		m.save(x.Scorer)
	}

	loaded := m.load(t, x.cfg)
	if got := loaded.site.userCount(x.keys.sourceKey(src), unixSeconds(x.now)); got != 1 {
		t.Errorf("after a restart the source has %d users, want 1", got)
	}
}

func TestMessageCountOfZeroSurvivesRestart(t *testing.T) {
	x := newServer()
	source := netip.MustParseAddr("198.51.100.7")
	x.Observe(&maillog.Event{Kind: maillog.Delivered, Source: source, Time: x.now, Count: 1}, x.now)
	x.CountMessage(&maillog.Event{Source: source, RevokesDelivery: true, Submission: true}) // leaves the credit
	x.restart(t)

	if status, _ := x.Lookup(source, x.now); status.Evidence.Accepted != 0 {
		t.Errorf("after a restart, the evidence shows %d accepted messages, want 0", status.Evidence.Accepted)
	}
}

// randomEvent returns a random event from one of a few sources, dated at or shortly before now.
func randomEvent(rnd *rand.Rand, now time.Time) maillog.Event {
	pick := func(n ...int) int { return n[rnd.IntN(len(n))] }
	e := maillog.Event{
		Kind:                   maillog.Kind(1 + rnd.IntN(int(maillog.NumKinds)-1)),
		Source:                 netip.AddrFrom4([4]byte{198, 51, 100, byte(rnd.IntN(5))}),
		Count:                  pick(1, 1, 1, 1, 3, 50),
		User:                   nameHash(rnd.IntN(20)),
		OrigRecipient:          addressAt(ownDomain, rnd.IntN(20)),
		Time:                   now.Add(-time.Duration(pick(0, 0, 0, 0, 1, 100, 9000)) * time.Second),
		AutomatedSender:        rnd.IntN(5) == 0,
		AfterAcceptedRecipient: rnd.IntN(5) == 0,
		RevokesDelivery:        rnd.IntN(9) == 0,
		Temporary:              rnd.IntN(5) == 0,
		PasswordUnchecked:      rnd.IntN(5) == 0,
		Submission:             rnd.IntN(2) == 0,
	}
	if rnd.IntN(2) == 0 {
		e.Kind = maillog.Kind(pick(int(maillog.UnknownRecipient), int(maillog.AuthFailure), int(maillog.Delivered), int(maillog.Recipient), int(maillog.AuthSuccess)))
	}
	if rnd.IntN(5) == 0 {
		e.Source = netip.AddrFrom16([16]byte{0x20, 1, 0xd, 0xb8, 7: byte(rnd.IntN(9))})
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
		m := newMemStore()
		cfg := seeded.cfg
		cfg.Seed = 99
		seeded.configure(cfg)
		for i := range 1 + rnd.IntN(400) {
			e := randomEvent(rnd, continuous.now)
			for _, x := range []*server{continuous, restarted, seeded} {
				if v, ok := x.Observe(&e, x.now); ok {
					x.enforce(v)
				}
			}
			n := len(continuous.blocks)
			for what, x := range map[string]*server{"loaded": restarted, "seeded": seeded} {
				if len(x.blocks) != n || n > 0 && !reflect.DeepEqual(x.blocks[n-1], continuous.blocks[n-1]) {
					t.Fatalf("run %d, event %d: %+v\ncontinuous %+v\n%s   %+v", run, i, e, continuous.blocks[max(0, n-1):], what, x.blocks[max(0, n-1):])
				}
			}
			if rnd.IntN(10) == 0 {
				m.save(restarted.Scorer)
				if rnd.IntN(2) == 0 {
					restarted.Scorer = m.load(t, restarted.cfg)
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
		t.Error("too few verdicts for a meaningful test")
	}
}

// readLegacyRecords returns the records in testdata that release 0.1.0 wrote.
func readLegacyRecords(t testing.TB) memStore {
	b, err := os.ReadFile("testdata/release-0.1.0.txt")
	if err != nil {
		t.Fatal(err)
	}
	m := newMemStore()
	for line := range strings.Lines(string(b)) {
		var k, v []byte
		if _, err := fmt.Sscanf(line, "%x %x", &k, &v); line[0] != '#' {
			m.legacy[string(k)] = string(v)
			if err != nil {
				t.Fatalf("%q: %v", line, err)
			}
		}
	}
	return m
}

// TestLoadLegacyRestoresScores checks that the senders and attackers recorded by release 0.1.0 are restored.
func TestLoadLegacyRestoresScores(t *testing.T) {
	x := newServer()
	x.now = time.Date(2026, 3, 9, 22, 40, 40, 0, time.UTC)
	x.Scorer = readLegacyRecords(t).load(t, x.cfg)
	for a, want := range map[string]struct {
		accepted, logins uint32
		repeat           int
		points           float64
		exemption        string // expected reason for an exemption from a block of all ports
	}{
		"198.51.100.1": {repeat: 2},
		"198.51.100.2": {points: 70},
		"198.51.100.3": {points: 30},
		"192.0.2.1":    {accepted: 250, exemption: "it sent 85% or more"},
		"192.0.2.2":    {accepted: 4},
		"192.0.2.3":    {logins: 40, exemption: "5 or more users logged in"},
		"2001:db8::1":  {accepted: 39, exemption: "it sent 10% or more"},
	} {
		acc, ok := x.Lookup(netip.MustParseAddr(a), x.now)
		e := acc.Evidence
		if !ok || e.Accepted != want.accepted || e.Logins != want.logins || acc.PriorBlocks != want.repeat || math.Round(e.Score) != want.points {
			t.Errorf("%s: %+v", a, acc)
		}
		if why := x.CheckCollateral(acc.Prefix, block.ScopeAll, x.now); !strings.Contains(why, want.exemption) || (why == "") != (want.exemption == "") {
			t.Errorf("%s: exemption reason %q", a, why)
		}
	}
	x.wait(48 * time.Hour)
	x.offendFromEach(maillog.UnknownRecipient, 0, 5, func(int) netip.Addr {
		return netip.MustParseAddr("198.51.100.1")
	})
	x.offendFromEach(maillog.UnknownRecipient, 0, 20, func(i int) netip.Addr {
		return netip.AddrFrom4([4]byte{203, 0, 113, byte(i)})
	})
	if len(x.blocks) != 2 || x.blocks[0].PriorBlocks != 2 || x.blocks[1].PriorBlocks != 1 || x.blocks[1].Prefix.String() != "203.0.113.0/24" {
		t.Errorf("%+v", x.blocks)
	}
}

// legacySourceKeys returns the keys of the sources and networks that are stored in the format of 0.1.0.
func (m memStore) legacySourceKeys() (keys []string) {
	for k := range m.legacy {
		if k[0] != auxKeyPrefix || k[1] == legacyNetworkKeyTag {
			keys = append(keys, k)
		}
	}
	return keys
}

// TestLegacyFormatIsNotWritten checks that credit and blocks are saved only in the current format.
func TestLegacyFormatIsNotWritten(t *testing.T) {
	x := newServer()
	x.addBackgroundMail(300)
	x.repeat(2, 73*time.Hour, func(int) { x.emit(maillog.UnknownRecipient, 20, 0) })
	m := newMemStore()
	m.save(x.Scorer)
	if keys := m.legacySourceKeys(); len(keys) > 0 || len(m.current) == 0 {
		t.Errorf("%d records in the current format; in the old format: %x", len(m.current), keys)
	}
}

// TestLegacyRecordIsDeletedOnChange checks that a 0.1.0 record stays until its source changes, and cannot undo that
// change.
func TestLegacyRecordIsDeletedOnChange(t *testing.T) {
	x := newServer()
	m := readLegacyRecords(t)
	x.now = time.Date(2026, 3, 9, 22, 40, 40, 0, time.UTC)
	x.Scorer = m.load(t, x.cfg)
	before := len(m.legacySourceKeys())
	unblocked := netip.MustParsePrefix("198.51.100.1/32")
	x.Reset(unblocked)
	m.save(x.Scorer)
	if _, ok := m.legacy[string(x.keys.appendKey(nil, x.keys.sourceKey(unblocked.Addr())))]; ok || len(m.legacySourceKeys()) != before-1 {
		t.Errorf("old record kept: %v; %d old records, want %d", ok, len(m.legacySourceKeys()), before-1)
	}
	x.Scorer = m.load(t, x.cfg)
	if a, ok := x.Lookup(unblocked.Addr(), x.now); !ok || a.PriorBlocks != 0 {
		t.Errorf("the source that was reset: %v, %+v", ok, a)
	}
	if a, ok := x.Lookup(netip.MustParseAddr("192.0.2.1"), x.now); !ok || a.Evidence.Accepted != 250 {
		t.Errorf("an unchanged source: %v, %+v", ok, a)
	}
}

// TestEvictionDeletesLegacyRecords checks that evicted sources and networks are not restored from 0.1.0 records after a
// restart.
func TestEvictionDeletesLegacyRecords(t *testing.T) {
	x := newServer()
	m := readLegacyRecords(t)
	x.now = time.Date(2026, 6, 1, 0, 0, 0, 0, time.UTC)
	cfg := x.cfg
	cfg.MaxSources = 64
	x.configure(cfg)
	delete(m.legacy, "\xffw\x18\x00\x00\xff\xff\xc6\x33\x64\x00") // 198.51.100.0/24 was never blocked, so LoadLegacy ignores it
	x.Scorer = m.load(t, x.cfg)
	x.wait(365 * 24 * time.Hour) // the credit decays, so that newer senders can displace the old ones
	for i := range 200 {
		x.deliver(netip.AddrFrom4([4]byte{12, byte(i), 0, 1}), 1)
	}
	for i := range 1 << 16 { // each source is in a different /24
		x.observe(maillog.Event{Kind: maillog.UnknownRecipient, Source: netip.AddrFrom4([4]byte{11, byte(i >> 8), byte(i), 1})})
	}
	m.save(x.Scorer)
	if keys := m.legacySourceKeys(); len(keys) > 0 {
		t.Errorf("old records remain: %x", keys)
	}
}

func TestSaveChangesWritesOnlyDirtyRecords(t *testing.T) {
	x := newServer()
	n := 0
	count := func(_, _ []byte) { n++ }
	for i := range 100 {
		x.observe(maillog.Event{Kind: maillog.UnknownRecipient, Source: hostIn24(i)})
	}
	x.SaveChanges(math.MaxInt, count, count)
	if n != 201 { // 100 sources, their details and their network
		t.Errorf("%d records saved for 100 sources, want 201", n)
	}
	n = 0
	x.SaveChanges(math.MaxInt, count, count)
	x.observe(maillog.Event{Kind: maillog.Connect, Source: hostIn24(1)})
	x.SaveChanges(math.MaxInt, count, count)
	if n != 0 || x.Unsaved() != 0 {
		t.Errorf("%d records without a change", n)
	}
	x.observe(maillog.Event{Kind: maillog.SpamReject, Source: hostIn24(1)})
	if x.Unsaved() != 1 {
		t.Errorf("%d unsaved sources, want 1", x.Unsaved())
	}
}

// TestEvictionKeepsRegularSender checks that the table stays bounded, that evicted sources are deleted from the state
// file, and that a regular sender survives a flood of unknown clients.
func TestEvictionKeepsRegularSender(t *testing.T) {
	x := newServer()
	m := newMemStore()
	cfg := x.cfg
	cfg.MaxSources = 500
	x.configure(cfg)
	good := netip.MustParseAddr("192.0.2.1")
	for i := range 20000 {
		a := netip.AddrFrom4([4]byte{198, 18 + byte(i>>16), byte(i), byte(i >> 8)}) // spread out, so that no /24 is blocked
		x.observe(maillog.Event{Kind: maillog.UnknownRecipient, Source: a})
		if i%400 == 0 {
			x.deliver(good, i+1)
			m.save(x.Scorer)
		}
		if _, ok := x.Lookup(a, x.now); !ok || x.Len() > 500 {
			t.Fatalf("after %d: %v, %d sources", i, ok, x.Len())
		}
		if i%3000 == 2999 {
			x.Scorer = m.load(t, x.cfg)
		}
	}
	m.save(x.Scorer)
	if a, ok := x.Lookup(good, x.now); !ok || a.Evidence.Accepted != 50 {
		t.Errorf("the sender: %v %+v", ok, a.Evidence)
	}
	sources := 0
	for k := range m.current {
		if k[0] == auxKeyPrefix {
			continue
		}
		sources++
		if key, err := x.keys.parseKey([]byte(k)); err != nil {
			t.Error(err)
		} else if _, ok := x.sources.lookup(key); !ok {
			t.Errorf("%x is in the store but not in the table", k)
		}
	}
	if sources != 500 {
		t.Errorf("%d sources in the store", sources)
	}
}

// FuzzLoad checks that loading an arbitrary record terminates and leaves the scorer usable.
func FuzzLoad(f *testing.F) {
	x := newServer()
	rnd := rand.New(rand.NewPCG(1, 1))
	for range 300 {
		x.observe(randomEvent(rnd, x.now))
	}
	x.offendFromEach(maillog.UnknownRecipient, 0, 5, hostIn24)
	x.SaveChanges(math.MaxInt, func(k, v []byte) { f.Add(false, k, v) }, func(k, v []byte) { f.Add(true, k, v) })
	for k, v := range readLegacyRecords(f).legacy {
		f.Add(true, []byte(k), []byte(v))
	}
	cfg := DefaultConfig()
	cfg.MaxSources = 64
	f.Fuzz(func(t *testing.T, old bool, k, v []byte) {
		s := New(cfg)
		load := s.Load
		if old {
			load = s.LoadLegacy
		}
		if err := load(k, v); err != nil && s.Len() > 0 {
			t.Errorf("loading failed with %v, but added a source", err)
		}
		if old {
			offender := newServer()
			offender.configure(cfg)
			offender.login(1, false)
			offender.LoadDetails(k, v) // any value must leave the source usable
			offender.login(1, false)
		}
		now := t0
		source := src
		if s.Len() > 0 {
			source = s.keys.prefix(s.sources.keyAt(0)).Addr()
		}
		for kind := range maillog.NumKinds {
			v, ok := s.Observe(&maillog.Event{Kind: kind, Source: source, Count: 3, User: 7, OrigRecipient: 9}, now)
			if ok && (!v.Until.After(now) || v.Until.Sub(now) > cfg.MaxBlockDuration) {
				t.Errorf("blocked until %v", v.Until)
			}
		}
		if a, ok := s.Lookup(source, now); !ok || !(a.Evidence.Score >= 0) || a.Evidence.Score > 1e7 {
			t.Errorf("%v %+v", ok, a)
		}
		s.Notices(now)
		s.Exemptions(now)
		again := New(cfg)
		s.SaveChanges(math.MaxInt, func(k, v []byte) {
			if err := again.Load(k, v); v != nil && err != nil {
				t.Errorf("%x: %v", k, err)
			}
		}, func(k, v []byte) {
			if err := again.LoadLegacy(k, v); v != nil && err != nil {
				t.Errorf("%x: %v", k, err)
			}
		})
		s.Reset(netip.PrefixFrom(source, source.BitLen()))
	})
}
