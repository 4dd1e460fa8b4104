package score

import (
	"encoding/json"
	"fmt"
	"math"
	"math/rand/v2"
	"net/netip"
	"reflect"
	"strings"
	"testing"
	"time"
	"unsafe"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
	"github.com/mxshield/mxshield/scripts/seeds"
)

// TestRepeat: each block lasts twice as long as the one before, up to a week. An unblock makes the next one the first, and leaves the
// credit.
func TestRepeat(t *testing.T) {
	x := newServer()
	x.others(300)
	for i, want := range []time.Duration{72 * time.Hour, 144 * time.Hour, 168 * time.Hour, 168 * time.Hour} {
		x.do(maillog.UnknownRecipient, 50, 0)
		if len(x.blocks) != i+1 || x.blocks[i].Until.Sub(x.blocks[i].Since) != want || x.blocks[i].Repeat != i {
			t.Fatalf("round %d: %+v", i, x.blocks)
		}
		x.now = x.blocks[i].Until
	}
	for i := range 10 {
		x.mail(src, i+1)
	}
	for range 2 {
		before, _ := x.Lookup(src, x.now)
		x.Reset(netip.MustParsePrefix("198.51.100.0/24"))
		if after, _ := x.Lookup(src, x.now); after.Evidence.Accepted != before.Evidence.Accepted || after.Repeat != 0 || after.Evidence.Score != 0 {
			t.Errorf("before %+v, after a reset %+v", before, after)
		}
	}
	x.blocks = nil
	if n := x.tries(func() { x.do(maillog.UnknownRecipient, 1, 0) }); n < 10 || n > 60 || x.blocks[0].Repeat != 0 {
		t.Errorf("after a reset: %d tries, %+v", n, x.blocks)
	}
}

// TestWidening: who is blocked on port 25 and goes on to guess passwords is blocked on all ports.
func TestWidening(t *testing.T) {
	x := newServer()
	x.do(maillog.UnknownRecipient, 20, time.Second)
	x.do(maillog.AuthFailure, 20, time.Second)
	if len(x.blocks) != 2 || x.blocks[0].Scope != block.ScopeMX || x.blocks[1].Scope != block.ScopeAll || x.blocks[1].Cause != block.AuthBrute {
		t.Errorf("%+v", x.blocks)
	}
}

// TestTimes: old lines count for what they are worth now, and wrong clocks do no lasting harm.
func TestTimes(t *testing.T) {
	half := DefaultConfig().HalfLife
	for _, c := range []struct {
		name   string
		at     []time.Duration // of four unknown recipients each, from now
		clock  time.Duration   // by how much the clock is ahead meanwhile
		points float64         // now
	}{
		{"now", []time.Duration{0}, 0, 40},
		{"two half-lives ago", []time.Duration{-2 * half}, 0, 10},
		{"a line that comes late", []time.Duration{0, -half}, 0, 60},
		{"the log is of next year", []time.Duration{365 * 24 * time.Hour}, 0, 40},
		{"the clock is four years ahead", []time.Duration{0}, 4 * 365 * 24 * time.Hour, 40},
	} {
		x, next := newServer(), 0
		for _, at := range c.at {
			for range 4 {
				next++
				now := t0.Add(c.clock)
				x.Observe(&maillog.Event{Kind: maillog.UnknownRecipient, Source: src, Time: now.Add(at), User: name(next)}, now)
			}
		}
		if a, _ := x.Lookup(src, t0); math.Abs(a.Evidence.Score-c.points) > 0.1 {
			t.Errorf("%s: %v points, want %v", c.name, a.Evidence.Score, c.points)
		}
		if n := x.tries(func() { x.do(maillog.UnknownRecipient, 1, 0) }); n > 11 {
			t.Errorf("%s: %d tries", c.name, n)
		}
	}
	x := newServer()
	if _, ok := x.Observe(&maillog.Event{Kind: maillog.UnknownRecipient, Source: src, Time: t0.Add(-4 * half), Count: 5000}, t0); ok {
		t.Error("blocked for what is history")
	}
}

// TestPrefixes: the addresses of an IPv6 network of the configured length are one source.
func TestPrefixes(t *testing.T) {
	for bits, want := range map[int]int{64: 1, 128: 3000} {
		x := newServer()
		cfg := x.cfg
		cfg.IPv6Prefix = bits
		x.use(cfg)
		for i := range 3000 {
			x.see(maillog.Event{Kind: maillog.UnknownRecipient, Source: netip.AddrFrom16([16]byte{0x20, 1, 0xd, 0xb8, 14: byte(i >> 8), 15: byte(i)})})
		}
		if x.Len() != want || x.Reset(netip.MustParsePrefix("2001:db8::/64")) != want {
			t.Errorf("/%d: %d sources, want %d", bits, x.Len(), want)
		}
	}
}

// TestResetMany: one walk does what a walk for each does.
func TestResetMany(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped in short mode: slow")
	}
	rnd := rand.New(rand.NewPCG(seeds.Of(t), 0))
	address := func() netip.Addr {
		if rnd.IntN(3) == 0 {
			return netip.MustParseAddr(fmt.Sprintf("2001:db8:%x:%x::1", rnd.IntN(3), rnd.IntN(8)))
		}
		return netip.AddrFrom4([4]byte{198, 18, byte(rnd.IntN(4)), byte(rnd.IntN(256))})
	}
	for range 100 {
		one, many := newServer(), newServer()
		for range 100 {
			e := maillog.Event{Kind: maillog.UnknownRecipient, Source: address(), Count: 1 + rnd.IntN(20)}
			one.see(e)
			many.see(e)
		}
		var list []netip.Prefix
		for range rnd.IntN(6) {
			a := address()
			p, _ := a.Prefix(a.BitLen()/2 + rnd.IntN(a.BitLen()/2+1))
			list = append(list, p)
		}
		n := 0
		for _, p := range list {
			n += one.Reset(p)
		}
		if got := many.ResetMany(list); got != n {
			t.Fatalf("%v: %d reset, one by one %d", list, got, n)
		}
		for slot := range one.sources.used {
			a := one.keys.prefix(one.sources.keyAt(slot)).Addr()
			x, _ := one.Lookup(a, t0)
			if y, _ := many.Lookup(a, t0); !reflect.DeepEqual(x, y) {
				t.Fatalf("%v: %s: %+v, one by one %+v", list, a, y, x)
			}
		}
	}
}

// TestMinds: without the events that a scorer does not mind it says the same.
func TestMinds(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped in short mode: slow")
	}
	rnd, left := rand.New(rand.NewPCG(seeds.Of(t), 1)), 0
	for range 30 {
		cfg := DefaultConfig()
		cfg.Sources = 1000
		for k := range cfg.Weights {
			if rnd.IntN(8) == 0 {
				cfg.Weights[k] = float64(rnd.IntN(3) * 10)
			}
		}
		all, some, now := New(cfg), New(cfg), t0
		for range 3000 {
			now = now.Add(time.Duration(rnd.IntN(20)) * time.Second)
			e := maillog.Event{Kind: maillog.Kind(rnd.IntN(int(maillog.NumKinds) + 2)), Count: 1, User: rnd.Uint64(), Time: now.Add(-time.Duration(rnd.IntN(10)) * time.Second),
				Source: netip.AddrFrom4([4]byte{198, 18, byte(rnd.IntN(3)), byte(rnd.IntN(50))})}
			got, ok := all.Observe(&e, now)
			if !some.Minds(e.Kind) {
				if left++; ok {
					t.Fatalf("%v is minded: %+v", e.Kind, got)
				}
				continue
			}
			if want, is := some.Observe(&e, now); ok != is || !reflect.DeepEqual(got, want) {
				t.Fatalf("%v: %+v %v, want %+v %v", e.Kind, got, ok, want, is)
			}
		}
	}
	if left < 1000 {
		t.Errorf("only %d were left out", left)
	}
}

// TestNoAllocation: an event without a verdict costs no memory.
func TestNoAllocation(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped in short mode: counts allocations")
	}
	s, at := New(DefaultConfig()), t0
	var v Verdict
	for k := range maillog.NumKinds {
		e := maillog.Event{Kind: k, Count: 1, User: name(1), Asked: name(2), Submission: k == maillog.AuthFailure}
		n := 0
		if got := testing.AllocsPerRun(5000, func() {
			n++
			e.Source = netip.AddrFrom4([4]byte{20 + byte(k), byte(n >> 8), byte(n), 1})
			at = at.Add(time.Minute)
			if e.Time = at; k != maillog.Trap && s.ObserveInto(&e, at, &v) {
				t.Fatalf("%s: a verdict", k)
			}
		}); got > 0 {
			t.Errorf("%s: %v allocations", k, got)
		}
	}
}

// TestConfigured: a weight that differs from 0.1.0's default scales its rules, and the points of a rule are what the config says.
func TestConfigured(t *testing.T) {
	w := DefaultWeights()
	w[maillog.UnknownRecipient] *= 2
	rows := configured(w, map[string]float64{"spam": 33, "accepted": 7, "no such rule": 5})
	for rule, want := range map[Rule][numCharges]float32{
		unknownRecipient: {Guesses: 20}, unknownToBounce: {Guesses: 1}, spam: {Spams: 33}, accepted: {-7, -7, -7}, relay: {NoServer: 15},
	} {
		if rows[rule].points != want {
			t.Errorf("%s: %v, want %v", rule, rows[rule].points, want)
		}
	}
}

// TestWords: an account is said to people in words, and to programs in JSON.
func TestWords(t *testing.T) {
	x := newServer()
	x.each(52, time.Second, func(i int) { x.guess(i/51 + 1) })
	x.login(9, false)
	x.mail(src, 1)
	a, _ := x.Lookup(src, x.now)
	if got, want := a.Evidence.Words(), "52 unknown recipients, 1 failed login (1 name), 1 accepted, in 52 s"; got != want {
		t.Errorf("got  %q\nwant %q", got, want)
	}
	if got, want := a.Evidence.Charges()[0].Words(), "guesses recipients, 215 points: unknown-recipient 2x +20, hammers-recipient 44x +220, again 50x, accepted 1x -24, faded -1"; got != want {
		t.Errorf("got  %q\nwant %q", got, want)
	}
	b, err := json.Marshal(a.Evidence)
	if err != nil {
		t.Fatal(err)
	}
	var e Evidence
	want := a.Evidence
	want.sheet = sheet{}
	if err := json.Unmarshal(b, &e); err != nil || !reflect.DeepEqual(e, want) {
		t.Errorf("%s: %+v, %v", b, e, err)
	}
}

// TestWordsOfAllKinds: whatever is counted is said, in singular and plural.
func TestWordsOfAllKinds(t *testing.T) {
	for k := range maillog.NumKinds {
		if (countSlot[k] > 0 || k == maillog.Complaint) != (kindWords[k][0] != "" && k != maillog.Connect) {
			t.Errorf("%s is counted but has no words, or the other way round", k)
		}
		for n, word := range map[uint32]string{1: kindWords[k][0], 2: kindWords[k][1]} {
			e := Evidence{Accepted: 3, First: t0, Last: t0.Add(41 * time.Second)}
			e.Counts[k] = n
			if want := fmt.Sprintf("%d %s, 3 accepted, in 41 s", n, word); word != "" && e.Words() != want {
				t.Errorf("%q, want %q", e.Words(), want)
			}
		}
	}
}

// TestTable: the manual's table has each rule once, with its points.
func TestTable(t *testing.T) {
	table := rulesInMarkdown()
	for _, want := range []string{"| unknown-recipient | +10 guesses recipients | a recipient does not exist |\n", "| again | 0 | "} {
		if strings.Count(table, want) != 1 {
			t.Errorf("%q is missing in\n%s", want, table)
		}
	}
	if n := strings.Count(table, "\n"); n != 2+len(rows)-1 {
		t.Errorf("%d lines", n)
	}
}

// TestNumbers: the store has kinds, rules and causes as numbers. If this fails, storeVersion must change.
func TestNumbers(t *testing.T) {
	if maillog.Other != 19 || maillog.DNSListed != 22 || block.Manual != 10 || trap != 7 || mistyped != 40 || numCharges != 4 {
		t.Errorf("the numbers of kinds, rules or causes have changed: %d %d %d %d %d %d", maillog.Other, maillog.DNSListed, block.Manual, trap, mistyped, numCharges)
	}
	if n := unsafe.Sizeof(record{}); n != 64 {
		t.Errorf("a record has %d bytes, which is not one line of the processor's cache", n)
	}
}

// TestHalving: the tables give what math.Exp2 gives.
func TestHalving(t *testing.T) {
	for _, half := range []time.Duration{time.Second, time.Hour, 7 * 24 * time.Hour} {
		var h halfLife
		h.init(half)
		for _, s := range []uint32{0, 1, 255, 256, 257, 3600, 65535, 65536, 1 << 20, math.MaxUint32} {
			if got, want := h.left(s), math.Exp2(-float64(s)/half.Seconds()); math.Abs(got-want) > 1e-12*want+1e-300 {
				t.Errorf("%v, %d s: %v, want %v", half, s, got, want)
			}
		}
	}
}

// TestSamples: the first lines of a source are kept, and of a flood a few late ones.
func TestSamples(t *testing.T) {
	var s Samples
	p := netip.PrefixFrom(src, 32)
	for i := range 200 {
		s.Add(p, fmt.Appendf(nil, "%d to=<alice@example.org>", i))
	}
	if got := s.Get(p); len(got) != 5 || got[4] != "191 to=<a***@example.org>" || got[0] != "3 to=<a***@example.org>" {
		t.Errorf("got %q", got)
	}
	for i := range 5000 {
		s.Add(netip.PrefixFrom(netip.AddrFrom4([4]byte{198, 18, byte(i >> 8), byte(i)}), 32), []byte("x"))
	}
	if s.Get(p) != nil || len(s.by) != samplePrefixes || s.order.Len() != samplePrefixes {
		t.Errorf("%d prefixes", len(s.by))
	}
}
