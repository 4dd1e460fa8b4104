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
)

// A shelf is a store: what all calls of Changed left, in the form of this release and in that of 0.1.0.
type shelf struct{ now, old map[string]string }

func newShelf() shelf { return shelf{map[string]string{}, map[string]string{}} }

func (m shelf) save(s *Scorer) {
	put := func(to map[string]string) func(k, v []byte) {
		return func(k, v []byte) {
			if v == nil {
				delete(to, string(k))
			} else {
				to[string(k)] = string(v)
			}
		}
	}
	s.Changed(put(m.now), put(m.old))
}

// load fills a new scorer, as the agent does it: first with what 0.1.0 may have left.
func (m shelf) load(t interface{ Fatalf(string, ...any) }, cfg Config) *Scorer {
	s := New(cfg)
	for k, v := range m.old {
		if err := s.LoadOld([]byte(k), []byte(v)); err != nil {
			t.Fatalf("old: %x: %v", k, err)
		}
	}
	for k, v := range m.now {
		if err := s.Load([]byte(k), []byte(v)); err != nil {
			t.Fatalf("%x: %v", k, err)
		}
	}
	return s
}

// restart saves the score and loads it again.
func (x *server) restart(t testing.TB) {
	m := newShelf()
	m.save(x.Scorer)
	x.Scorer = m.load(t, x.cfg)
}

// randomEvent is one of a few sources, at a time a little before now.
func randomEvent(rnd *rand.Rand, now time.Time) maillog.Event {
	pick := func(n ...int) int { return n[rnd.IntN(len(n))] }
	e := maillog.Event{
		Kind:   maillog.Kind(1 + rnd.IntN(int(maillog.NumKinds)-1)),
		Source: netip.AddrFrom4([4]byte{198, 51, 100, byte(rnd.IntN(5))}),
		Count:  pick(1, 1, 1, 1, 3, 50),
		User:   name(rnd.IntN(20)), Asked: at(ownDomain, rnd.IntN(20)),
		Time:      now.Add(-time.Duration(pick(0, 0, 0, 0, 1, 100, 9000)) * time.Second),
		Automatic: rnd.IntN(5) == 0, Midway: rnd.IntN(5) == 0, Undone: rnd.IntN(9) == 0, Temporary: rnd.IntN(5) == 0, Untried: rnd.IntN(5) == 0,
		Submission: rnd.IntN(2) == 0,
	}
	if rnd.IntN(2) == 0 {
		e.Kind = maillog.Kind(pick(int(maillog.UnknownRecipient), int(maillog.AuthFailure), int(maillog.Delivered), int(maillog.Recipient), int(maillog.AuthSuccess)))
	}
	if rnd.IntN(5) == 0 {
		e.Source = netip.AddrFrom16([16]byte{0x20, 1, 0xd, 0xb8, 7: byte(rnd.IntN(9))})
	}
	return e
}

// TestSaveLoad: a scorer that is saved and loaded now and then gives the same verdicts as one that runs through, and so does one with
// another seed.
func TestSaveLoad(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped in short mode: slow")
	}
	t.Parallel()
	rnd, verdicts := rand.New(rand.NewPCG(seeds.Of(t), 2)), 0
	for run := range 300 {
		straight, broken, seeded, m := newServer(), newServer(), newServer(), newShelf()
		cfg := seeded.cfg
		cfg.Seed = 99
		seeded.use(cfg)
		for i := range 1 + rnd.IntN(400) {
			e := randomEvent(rnd, straight.now)
			for _, x := range []*server{straight, broken, seeded} {
				if v, ok := x.Observe(&e, x.now); ok {
					x.judged(v)
				}
			}
			n := len(straight.blocks)
			for what, x := range map[string]*server{"loaded": broken, "seeded": seeded} {
				if len(x.blocks) != n || n > 0 && !reflect.DeepEqual(x.blocks[n-1], straight.blocks[n-1]) {
					t.Fatalf("run %d, event %d: %+v\nstraight %+v\n%s   %+v", run, i, e, straight.blocks[max(0, n-1):], what, x.blocks[max(0, n-1):])
				}
			}
			if rnd.IntN(10) == 0 {
				if m.save(broken.Scorer); rnd.IntN(2) == 0 {
					broken.Scorer = m.load(t, broken.cfg)
				}
			}
			d := time.Duration([]int{0, 0, 1, 1, 30, 300, 3600, 300_000}[rnd.IntN(8)]) * time.Second
			straight.wait(d)
			broken.wait(d)
			seeded.wait(d)
		}
		verdicts += len(straight.blocks)
	}
	if t.Logf("%d verdicts", verdicts); verdicts < 100 {
		t.Error("too few")
	}
}

// records reads the file of what release 0.1.0 kept.
func records(t testing.TB) shelf {
	b, err := os.ReadFile("testdata/release-0.1.0.txt")
	if err != nil {
		t.Fatal(err)
	}
	m := newShelf()
	for line := range strings.Lines(string(b)) {
		var k, v []byte
		if _, err := fmt.Sscanf(line, "%x %x", &k, &v); line[0] != '#' {
			if m.old[string(k)] = string(v); err != nil {
				t.Fatalf("%q: %v", line, err)
			}
		}
	}
	return m
}

// TestRelease: what 0.1.0 knew of its senders and attackers is taken over.
func TestRelease(t *testing.T) {
	x := newServer()
	x.now = time.Date(2026, 3, 9, 22, 40, 40, 0, time.UTC)
	x.Scorer = records(t).load(t, x.cfg)
	for a, want := range map[string]struct {
		accepted, logins uint32
		repeat           int
		points           float64
		spared           string // from a block of all ports
	}{
		"198.51.100.1": {repeat: 2},
		"198.51.100.2": {points: 70},
		"198.51.100.3": {points: 30},
		"192.0.2.1":    {accepted: 237, spared: "it brought 85% or more"},
		"192.0.2.2":    {accepted: 4},
		"192.0.2.3":    {logins: 39, spared: "5 or more people logged in"},
		"2001:db8::1":  {accepted: 39, spared: "it brought 10% or more"},
	} {
		acc, ok := x.Lookup(netip.MustParseAddr(a), x.now)
		e := acc.Evidence
		if !ok || e.Accepted != want.accepted || e.Logins != want.logins || acc.Repeat != want.repeat || math.Round(e.Score) != want.points {
			t.Errorf("%s: %+v", a, acc)
		}
		if why := x.Hurts(acc.Prefix, block.ScopeAll, x.now); !strings.Contains(why, want.spared) || (why == "") != (want.spared == "") {
			t.Errorf("%s: spared %q", a, why)
		}
	}
	x.wait(48 * time.Hour)
	x.offend(maillog.UnknownRecipient, 0, 5, func(int) netip.Addr { return netip.MustParseAddr("198.51.100.1") })
	x.offend(maillog.UnknownRecipient, 0, 20, func(i int) netip.Addr { return netip.AddrFrom4([4]byte{203, 0, 113, byte(i)}) })
	if len(x.blocks) != 2 || x.blocks[0].Repeat != 2 || x.blocks[1].Repeat != 1 || x.blocks[1].Prefix.String() != "203.0.113.0/24" {
		t.Errorf("%+v", x.blocks)
	}
}

// oldSourceKeys returns the keys of the sources and networks that are stored in the format of 0.1.0.
func (m shelf) oldSourceKeys() (keys []string) {
	for k := range m.old {
		if k[0] != special || k[1] == oldNetworkName {
			keys = append(keys, k)
		}
	}
	return keys
}

// TestOldFormatIsNotWritten checks that credit and blocks are saved in the current format only.
func TestOldFormatIsNotWritten(t *testing.T) {
	x := newServer()
	x.others(300)
	x.each(2, 73*time.Hour, func(int) { x.do(maillog.UnknownRecipient, 20, 0) })
	m := newShelf()
	m.save(x.Scorer)
	if keys := m.oldSourceKeys(); len(keys) > 0 || len(m.now) == 0 {
		t.Errorf("%d records in the current format; in the old format: %x", len(m.now), keys)
	}
}

// TestOldRecordIsReplaced checks that an old record stays until its source changes, and cannot undo that change.
func TestOldRecordIsReplaced(t *testing.T) {
	x, m := newServer(), records(t)
	x.now = time.Date(2026, 3, 9, 22, 40, 40, 0, time.UTC)
	x.Scorer = m.load(t, x.cfg)
	before := len(m.oldSourceKeys())
	unblocked := netip.MustParsePrefix("198.51.100.1/32")
	x.Reset(unblocked)
	m.save(x.Scorer)
	if _, ok := m.old[string(x.keys.append(nil, x.keys.of(unblocked.Addr())))]; ok || len(m.oldSourceKeys()) != before-1 {
		t.Errorf("old record kept: %v; %d old records, want %d", ok, len(m.oldSourceKeys()), before-1)
	}
	x.Scorer = m.load(t, x.cfg)
	if a, ok := x.Lookup(unblocked.Addr(), x.now); !ok || a.Repeat != 0 {
		t.Errorf("the source that was reset: %v, %+v", ok, a)
	}
	if a, ok := x.Lookup(netip.MustParseAddr("192.0.2.1"), x.now); !ok || a.Evidence.Accepted != 237 {
		t.Errorf("an unchanged source: %v, %+v", ok, a)
	}
}

// TestEvictionDeletesOldRecords checks that evicted sources and networks do not return from old records after a restart.
func TestEvictionDeletesOldRecords(t *testing.T) {
	x, m := newServer(), records(t)
	x.now = time.Date(2026, 6, 1, 0, 0, 0, 0, time.UTC)
	cfg := x.cfg
	cfg.Sources = 64
	x.use(cfg)
	delete(m.old, "\xffw\x18\x00\x00\xff\xff\xc6\x33\x64\x00") // 198.51.100.0/24 was never blocked, so LoadOld ignores it
	x.Scorer = m.load(t, x.cfg)
	for i := range 1 << 16 { // each in another /24
		x.see(maillog.Event{Kind: maillog.UnknownRecipient, Source: netip.AddrFrom4([4]byte{11, byte(i >> 8), byte(i), 1})})
	}
	m.save(x.Scorer)
	if keys := m.oldSourceKeys(); len(keys) > 0 {
		t.Errorf("old records remain: %x", keys)
	}
}

// TestChanged: only what changed is written.
func TestChanged(t *testing.T) {
	x, n := newServer(), 0
	count := func(_, _ []byte) { n++ }
	for i := range 100 {
		x.see(maillog.Event{Kind: maillog.UnknownRecipient, Source: host24(i)})
	}
	if x.Changed(count, count); n != 101 { // and their network
		t.Errorf("%d records of a hundred sources", n)
	}
	n = 0
	x.Changed(count, count)
	x.see(maillog.Event{Kind: maillog.Connect, Source: host24(1)})
	if x.Changed(count, count); n != 0 || x.Unsaved() != 0 {
		t.Errorf("%d records without a change", n)
	}
	x.see(maillog.Event{Kind: maillog.SpamReject, Source: host24(1)})
	if x.Unsaved() != 1 {
		t.Errorf("%d changed", x.Unsaved())
	}
}

// TestEviction: the table stays bounded, the store learns who is forgotten, and a sender outlives a flood of strangers.
func TestEviction(t *testing.T) {
	x, m := newServer(), newShelf()
	cfg := x.cfg
	cfg.Sources = 500
	x.use(cfg)
	good := netip.MustParseAddr("192.0.2.1")
	for i := range 20000 {
		a := netip.AddrFrom4([4]byte{198, 18 + byte(i>>16), byte(i), byte(i >> 8)}) // no /24 offends as a whole
		x.see(maillog.Event{Kind: maillog.UnknownRecipient, Source: a})
		if i%400 == 0 {
			x.mail(good, i+1)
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
	for k := range m.now {
		if k[0] == special {
			continue
		}
		sources++
		if key, err := x.keys.parse([]byte(k)); err != nil {
			t.Error(err)
		} else if _, ok := x.sources.lookup(key); !ok {
			t.Errorf("%x is in the store but not in the table", k)
		}
	}
	if sources != 500 {
		t.Errorf("%d sources in the store", sources)
	}
}

// FuzzLoad: whatever the store has, loading it ends, and the score works on with it.
func FuzzLoad(f *testing.F) {
	x, rnd := newServer(), rand.New(rand.NewPCG(1, 1))
	for range 300 {
		x.see(randomEvent(rnd, x.now))
	}
	x.offend(maillog.UnknownRecipient, 0, 5, host24)
	x.Changed(func(k, v []byte) { f.Add(false, k, v) }, func(k, v []byte) { f.Add(true, k, v) })
	for k, v := range records(f).old {
		f.Add(true, []byte(k), []byte(v))
	}
	cfg := DefaultConfig()
	cfg.Sources = 64
	f.Fuzz(func(t *testing.T, old bool, k, v []byte) {
		s := New(cfg)
		load := s.Load
		if old {
			load = s.LoadOld
		}
		if err := load(k, v); err != nil && s.Len() > 0 {
			t.Errorf("%v, but it left a source behind", err)
		}
		now, source := t0, src
		if s.Len() > 0 {
			source = s.keys.prefix(s.sources.keyAt(0)).Addr()
		}
		for kind := range maillog.NumKinds {
			v, ok := s.Observe(&maillog.Event{Kind: kind, Source: source, Count: 3, User: 7, Asked: 9}, now)
			if ok && (!v.Until.After(now) || v.Until.Sub(now) > cfg.Max) {
				t.Errorf("blocked until %v", v.Until)
			}
		}
		if a, ok := s.Lookup(source, now); !ok || !(a.Evidence.Score >= 0) || a.Evidence.Score > 1e7 {
			t.Errorf("%v %+v", ok, a)
		}
		s.Notices(now)
		s.Spared(now)
		again := New(cfg)
		s.Changed(func(k, v []byte) {
			if err := again.Load(k, v); v != nil && err != nil {
				t.Errorf("%x: %v", k, err)
			}
		}, func(k, v []byte) {
			if err := again.LoadOld(k, v); v != nil && err != nil {
				t.Errorf("%x: %v", k, err)
			}
		})
		s.Reset(netip.PrefixFrom(source, source.BitLen()))
	})
}
