package score

import (
	"encoding/json"
	"fmt"
	"math"
	"math/rand/v2"
	"net/netip"
	"reflect"
	"testing"
	"time"
	"unsafe"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/config/rules"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
	"github.com/mxshield/mxshield/scripts/seeds"
)

// TestRepeatedBlocksDoubleInDuration checks that each block lasts twice as long as the previous one, up to a week. An
// unblock resets the duration and keeps the credit.
func TestRepeatedBlocksDoubleInDuration(t *testing.T) {
	x := newServer()
	x.addBackgroundMail(300)
	for i, want := range []time.Duration{72 * time.Hour, 144 * time.Hour, 168 * time.Hour, 168 * time.Hour} {
		x.emit(maillog.UnknownRecipient, 50, 0)
		if len(x.blocks) != i+1 || x.blocks[i].Until.Sub(x.blocks[i].Since) != want || x.blocks[i].PriorBlocks != i {
			t.Fatalf("round %d: %+v", i, x.blocks)
		}
		x.now = x.blocks[i].Until
	}
	for i := range 10 {
		x.deliver(src, i+1)
	}
	for range 2 {
		before, _ := x.Lookup(src, x.now)
		x.Reset(netip.MustParsePrefix("198.51.100.0/24"))
		if after, _ := x.Lookup(src, x.now); after.Evidence.Accepted != before.Evidence.Accepted || after.PriorBlocks != 0 || after.Evidence.Score != 0 {
			t.Errorf("before %+v, after a reset %+v", before, after)
		}
	}
	x.blocks = nil
	if n := x.attemptsUntilBlocked(func() { x.emit(maillog.UnknownRecipient, 1, 0) }); n < 10 || n > 60 || x.blocks[0].PriorBlocks != 0 {
		t.Errorf("after a reset: %d attempts, %+v", n, x.blocks)
	}
}

// TestBruteForceWidensBlockToAllPorts checks that a source that is blocked on port 25 and then guesses passwords is
// blocked on all ports.
func TestBruteForceWidensBlockToAllPorts(t *testing.T) {
	x := newServer()
	x.emit(maillog.UnknownRecipient, 20, time.Second)
	x.emit(maillog.AuthFailure, 20, time.Second)
	if len(x.blocks) != 2 || x.blocks[0].Scope != block.ScopeMX || x.blocks[1].Scope != block.ScopeAll || x.blocks[1].Cause != block.AuthBrute {
		t.Errorf("%+v", x.blocks)
	}
}

// TestEventTimestampsAffectDecay checks that old log lines count with their decayed value, and that a wrong clock has
// no lasting effect.
func TestEventTimestampsAffectDecay(t *testing.T) {
	half := DefaultConfig().HalfLife
	for _, c := range []struct {
		name   string
		at     []time.Duration // offsets from now, each with four unknown recipients
		clock  time.Duration   // how far the clock is ahead during the events
		points float64         // expected score once the clock is correct
	}{
		{"now", []time.Duration{0}, 0, 40},
		{"two half-lives ago", []time.Duration{-2 * half}, 0, 10},
		{"a line that comes late", []time.Duration{0, -half}, 0, 60},
		{"the log is of next year", []time.Duration{365 * 24 * time.Hour}, 0, 40},
		{"the clock is four years ahead", []time.Duration{0}, 4 * 365 * 24 * time.Hour, 40},
	} {
		x := newServer()
		next := 0
		for _, at := range c.at {
			for range 4 {
				next++
				now := t0.Add(c.clock)
				x.Observe(&maillog.Event{Kind: maillog.UnknownRecipient, Source: src, Time: now.Add(at), User: nameHash(next)}, now)
			}
		}
		if a, _ := x.Lookup(src, t0); math.Abs(a.Evidence.Score-c.points) > 0.1 {
			t.Errorf("%s: %v points, want %v", c.name, a.Evidence.Score, c.points)
		}
		if n := x.attemptsUntilBlocked(func() { x.emit(maillog.UnknownRecipient, 1, 0) }); n > 11 {
			t.Errorf("%s: blocked only after %d attempts", c.name, n)
		}
	}
	x := newServer()
	if _, ok := x.Observe(&maillog.Event{Kind: maillog.UnknownRecipient, Source: src, Time: t0.Add(-4 * half), Count: 5000}, t0); ok {
		t.Error("an old event caused a verdict")
	}
}

func TestIPv6PrefixCountsAsOneSource(t *testing.T) {
	for bits, want := range map[int]int{64: 1, 128: 3000} {
		x := newServer()
		cfg := x.cfg
		cfg.IPv6Prefix = bits
		x.configure(cfg)
		for i := range 3000 {
			x.observe(maillog.Event{Kind: maillog.UnknownRecipient, Source: netip.AddrFrom16([16]byte{0x20, 1, 0xd, 0xb8, 14: byte(i >> 8), 15: byte(i)})})
		}
		if x.Len() != want || x.Reset(netip.MustParsePrefix("2001:db8::/64")) != want {
			t.Errorf("/%d: %d sources, want %d", bits, x.Len(), want)
		}
	}
}

func TestResetManyMatchesIndividualResets(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped in short mode: slow")
	}
	rnd := rand.New(rand.NewPCG(seeds.ForTest(t), 0))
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
			one.observe(e)
			many.observe(e)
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
			t.Fatalf("%v: ResetMany reset %d sources, Reset %d", list, got, n)
		}
		for slot := range one.sources.usedSlots {
			a := one.keys.prefix(one.sources.keyAt(slot)).Addr()
			x, _ := one.Lookup(a, t0)
			if y, _ := many.Lookup(a, t0); !reflect.DeepEqual(x, y) {
				t.Fatalf("%v: %s: ResetMany gives %+v, Reset gives %+v", list, a, y, x)
			}
		}
	}
}

// TestConfigOverridesRulePoints checks that a non-default weight scales the rules for its event kind, and that
// configured points replace those of a rule.
func TestConfigOverridesRulePoints(t *testing.T) {
	w := rules.DefaultWeights()
	w[maillog.UnknownRecipient] *= 2
	defs := rules.Configure(w, map[string]float64{"spam": 33, "accepted": 7, "no such rule": 5})
	for rule, want := range map[rules.Rule][rules.NumCategories]float32{
		rules.UnknownRecipient: {rules.CategoryDictionary: 20}, rules.BounceToUnknown: {rules.CategoryDictionary: 1}, rules.Spam: {rules.CategorySpam: 33}, rules.MessageAccepted: {-7, -7, -7}, rules.RelayAttempt: {rules.CategoryProtocol: 15},
	} {
		if defs[rule].Points != want {
			t.Errorf("%s: %v, want %v", rule, defs[rule].Points, want)
		}
	}
}

func TestEvidenceTextAndJSON(t *testing.T) {
	x := newServer()
	x.repeat(52, time.Second, func(i int) { x.tryRecipient(i/51 + 1) })
	x.login(9, false)
	x.deliver(src, 1)
	a, _ := x.Lookup(src, x.now)
	if got, want := a.Evidence.Describe(), "52 unknown recipients, 1 failed login (1 name), 1 message accepted, in 52 s"; got != want {
		t.Errorf("got  %q\nwant %q", got, want)
	}
	if got, want := a.Evidence.Breakdowns()[0].Describe(), "dictionary attack, 215 points: 2 unknown recipients [unknown-recipient] +20, 44 rapid retries of unknown recipients [hammers-recipient] +220, 6 repeats not counted, 1 message accepted [accepted] -24, decay -1"; got != want {
		t.Errorf("got  %q\nwant %q", got, want)
	}
	b, err := json.Marshal(a.Evidence)
	if err != nil {
		t.Fatal(err)
	}
	var e Evidence
	want := a.Evidence
	want.snapshot = scoreSnapshot{}
	if err := json.Unmarshal(b, &e); err != nil || !reflect.DeepEqual(e, want) {
		t.Errorf("%s: %+v, %v", b, e, err)
	}
}

// TestEveryCountedEventKindHasLabel checks that each counted event kind is described, in both singular and plural.
func TestEveryCountedEventKindHasLabel(t *testing.T) {
	for k := range maillog.NumKinds {
		label := k.Info().Label
		if (k.Has(maillog.Counted) || k == maillog.Complaint) != (label.Singular != "" && k != maillog.Connect) {
			t.Errorf("%s is counted but has no label, or the reverse", k)
		}
		for n, word := range map[uint32]string{1: label.Singular, 2: label.Plural} {
			e := Evidence{Accepted: 3, First: t0, Last: t0.Add(41 * time.Second)}
			e.Counts[k] = n
			if want := fmt.Sprintf("%d %s, 3 messages accepted, in 41 s", n, word); word != "" && e.Describe() != want {
				t.Errorf("%q, want %q", e.Describe(), want)
			}
		}
	}
}

func TestDescriptionsUseSingularForOne(t *testing.T) {
	e := Evidence{Accepted: 1, Logins: 1}
	if got, want := e.Describe(), "1 message accepted, 1 successful login"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	b := Breakdown{
		Category: rules.CategoryDictionary.String(),
		Points:   1,
		Initial:  1,
		Rules:    []BreakdownItem{{"again", 1, 0}, {"known", 1, 0}},
	}
	if got, want := b.Describe(), "dictionary attack, 1 point: earlier offences (details not kept) +1, 1 repeat not counted, 1 recently valid recipient not counted"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

// TestStoredConstantsAreStable checks the numbers of the kinds, rules and causes that the state file stores. If they
// change, storeVersion must change too.
func TestStoredConstantsAreStable(t *testing.T) {
	if maillog.Other != 19 || maillog.DNSListed != 22 || block.Manual != 10 || rules.Spamtrap != 7 || rules.MistypedPassword != 40 || rules.NumCategories != 4 {
		t.Errorf("the numbers of kinds, rules or causes have changed: %d %d %d %d %d %d", maillog.Other, maillog.DNSListed, block.Manual, rules.Spamtrap, rules.MistypedPassword, rules.NumCategories)
	}
	if n := unsafe.Sizeof(sourceRecord{}); n != 72 {
		t.Errorf("a record has %d bytes, want 72", n)
	}
}

func TestDecayTablesMatchExp2(t *testing.T) {
	for _, half := range []time.Duration{time.Second, time.Hour, 7 * 24 * time.Hour} {
		var h decayTable
		h.init(half)
		for _, s := range []uint32{0, 1, 255, 256, 257, 3600, 65535, 65536, 1 << 20, math.MaxUint32} {
			if got, want := h.factor(s), math.Exp2(-float64(s)/half.Seconds()); math.Abs(got-want) > 1e-12*want+1e-300 {
				t.Errorf("%v, %d s: %v, want %v", half, s, got, want)
			}
		}
	}
}
