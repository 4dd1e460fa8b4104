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

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config/rules"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/parse/maillog"
	"github.com/mxshield/mxshield/scripts/seeds"
)

// TestRepeatedBlocksDoubleInDuration checks that each block lasts twice as long as the previous one, up to a week. An
// unblock resets the duration and keeps the credit.
func TestRepeatedBlocksDoubleInDuration(t *testing.T) {
	srv := newServerWithOtherSenders()

	for i, want := range []time.Duration{72 * time.Hour, 144 * time.Hour, 168 * time.Hour, 168 * time.Hour} {
		srv.emit(maillog.UnknownRecipient, 50, noPause)
		srv.wantBlocks(t, fmt.Sprintf("after attack %d", i+1), i+1)
		wantEqual(t, fmt.Sprintf("duration of block %d", i+1), srv.blocks[i].Until.Sub(srv.blocks[i].Since), want)
		wantEqual(t, fmt.Sprintf("prior blocks of block %d", i+1), srv.blocks[i].PriorBlocks, i)
		srv.now = srv.blocks[i].Until
	}

	// The source earns credit, and is unblocked twice.
	for i := range 10 {
		srv.deliverToMailbox(src, i+1)
	}
	for range 2 {
		before := srv.status()
		srv.Reset(netip.MustParsePrefix("198.51.100.0/24"))

		after := srv.status()
		wantEqual(t, "accepted messages after a reset", after.Evidence.Accepted, before.Evidence.Accepted)
		wantEqual(t, "prior blocks after a reset", after.PriorBlocks, 0)
		wantEqual(t, "score after a reset", after.Evidence.Score, 0)
	}

	// It takes ten unknown recipients to reach the threshold, and more to use up the credit.
	srv.blocks = nil
	attempts := srv.attemptsUntilBlocked(func() { srv.offend(maillog.UnknownRecipient, src) })
	if attempts < 10 || attempts > 60 {
		t.Fatalf("after a reset, the source is blocked after %d attempts, want 10 to 60", attempts)
	}
	wantEqual(t, "prior blocks of the next block", srv.blocks[0].PriorBlocks, 0)
}

// TestBruteForceWidensBlockToAllPorts checks that a source that is blocked on port 25 and then guesses passwords is
// blocked on all ports.
func TestBruteForceWidensBlockToAllPorts(t *testing.T) {
	srv := newServer()
	srv.emit(maillog.UnknownRecipient, 20, time.Second)
	srv.emit(maillog.AuthFailure, 20, time.Second)

	srv.wantBlocks(t, "after a dictionary attack and brute force", 2)
	wantEqual(t, "scope of the first block", srv.blocks[0].Scope, block.ScopeMX)
	wantEqual(t, "scope of the second block", srv.blocks[1].Scope, block.ScopeAll)
	wantEqual(t, "cause of the second block", srv.blocks[1].Cause, block.AuthBrute)
}

// TestEventTimestampsAffectDecay checks that old log lines count with their decayed value, and that a wrong clock has
// no lasting effect.
func TestEventTimestampsAffectDecay(t *testing.T) {
	half := DefaultConfig().HalfLife
	for _, tt := range []struct {
		name       string
		offsets    []time.Duration // from now; each has four unknown recipients, which add 40 points
		clockError time.Duration   // how far the clock is ahead during the events
		points     float64         // expected score once the clock is correct
	}{
		{name: "now", offsets: []time.Duration{0}, points: 40},
		{name: "two half-lives ago", offsets: []time.Duration{-2 * half}, points: 10},
		{name: "a line that comes late", offsets: []time.Duration{0, -half}, points: 40 + 20},
		{name: "the log is of next year", offsets: []time.Duration{365 * day}, points: 40},
		{name: "the clock is four years ahead", offsets: []time.Duration{0}, clockError: 4 * 365 * day, points: 40},
	} {
		srv := newServer()
		now := t0.Add(tt.clockError)
		for _, offset := range tt.offsets {
			at := now.Add(offset)
			for range 4 {
				e := maillog.Event{Kind: maillog.UnknownRecipient, Source: src, Time: at, User: srv.newName()}
				srv.Observe(&e, now)
			}
		}

		if score := srv.status().Evidence.Score; math.Abs(score-tt.points) > 0.1 {
			t.Errorf("%s: the score is %v, want %v", tt.name, score, tt.points)
		}

		// The source must be blocked no later than a new one, which takes ten or eleven attempts.
		attempts := srv.attemptsUntilBlocked(func() { srv.offend(maillog.UnknownRecipient, src) })
		if attempts > 11 {
			t.Errorf("%s: blocked after %d further attempts, want at most 11", tt.name, attempts)
		}
	}
}

func TestOldEventCausesNoVerdict(t *testing.T) {
	half := DefaultConfig().HalfLife
	old := maillog.Event{Kind: maillog.UnknownRecipient, Source: src, Time: t0.Add(-4 * half), Count: 5000}

	_, ok := newServer().Observe(&old, t0)
	if ok {
		t.Error("an event from four half-lives ago caused a verdict, want none")
	}
}

// The 3,000 addresses are in one /64, so the configured prefix length makes them one source or 3,000.
func TestIPv6PrefixCountsAsOneSource(t *testing.T) {
	for bits, want := range map[int]int{64: 1, 128: 3000} {
		srv := newServer()
		cfg := srv.cfg
		cfg.IPv6Prefix = bits
		srv.configure(cfg)

		for i := range 3000 {
			a := netip.MustParseAddr(fmt.Sprintf("2001:db8::%x", i))
			srv.observe(maillog.Event{Kind: maillog.UnknownRecipient, Source: a})
		}

		wantEqual(t, fmt.Sprintf("/%d: Len()", bits), srv.Len(), want)

		before := srv.countOffenders()
		srv.Reset(netip.MustParsePrefix("2001:db8::/64"))
		cleared := before - srv.countOffenders()
		wantEqual(t, fmt.Sprintf("/%d: sources cleared by a reset", bits), cleared, want)
	}
}

func TestResetManyMatchesIndividualResets(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped in short mode: slow")
	}

	rnd := rand.New(rand.NewPCG(seeds.ForTest(t), 0))

	// address returns a random address of a few neighboring networks.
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
			half := a.BitLen() / 2
			bits := half + rnd.IntN(half+1) // from /16 to /32, or from /64 to /128
			p, _ := a.Prefix(bits)
			list = append(list, p)
		}

		for _, p := range list {
			one.Reset(p)
		}
		many.ResetMany(list)
		if got, want := many.countOffenders(), one.countOffenders(); got != want {
			t.Fatalf("ResetMany(%v) left %d offenders, want %d, as for individual resets", list, got, want)
		}

		for slot := range one.sources.usedSlots {
			a := one.keys.prefix(one.sources.keyAt(slot)).Addr()
			want, _ := one.Lookup(a, t0)
			if got, _ := many.Lookup(a, t0); !reflect.DeepEqual(got, want) {
				t.Fatalf("after ResetMany(%v), Lookup(%s) = %+v, want %+v", list, a, got, want)
			}
		}
	}
}

// TestConfigOverridesRulePoints checks that a non-default weight scales the rules for its event kind, and that
// configured points replace those of a rule.
func TestConfigOverridesRulePoints(t *testing.T) {
	weights := rules.DefaultWeights()
	weights[maillog.UnknownRecipient] *= 2
	defs := rules.Configure(weights, map[string]float64{"spam": 33, "accepted": 7, "no such rule": 5})

	for rule, want := range map[rules.Rule][rules.NumCategories]float32{
		rules.UnknownRecipient: {rules.CategoryDictionary: 2 * 10},
		rules.BounceToUnknown:  {rules.CategoryDictionary: 2 * 0.5},
		rules.Spam:             {rules.CategorySpam: 33},
		rules.MessageAccepted:  {-7, -7, -7},                 // credit in all three categories
		rules.RelayAttempt:     {rules.CategoryProtocol: 15}, // the default
	} {
		wantEqual(t, "points of "+rule.String(), defs[rule].Points, want)
	}
}

func TestEvidenceTextAndJSON(t *testing.T) {
	srv := newServer()
	srv.repeat(51, time.Second, func(int) { srv.tryRecipient(1) })
	srv.tryRecipient(2)
	srv.wait(time.Second)
	srv.failLoginAs(9)
	srv.deliverToMailbox(src, 1)

	evidence := srv.status().Evidence
	wantEqual(t, "evidence", evidence.Describe(),
		"52 unknown recipients, 1 failed login (1 name), 1 message accepted, in 52 s")
	wantEqual(t, "breakdown", evidence.Breakdowns()[0].Describe(),
		"dictionary attack, 215 points: 2 unknown recipients [unknown-recipient] +20, "+
			"44 rapid retries of unknown recipients [hammers-recipient] +220, "+
			"6 repeats or harmless events not counted, "+
			"1 message accepted [accepted] -24, decay -1")

	encoded, err := json.Marshal(evidence)
	if err != nil {
		t.Fatal(err)
	}
	var decoded Evidence
	if err := json.Unmarshal(encoded, &decoded); err != nil {
		t.Fatalf("Unmarshal(%s): %v", encoded, err)
	}
	if diff := cmp.Diff(evidence, decoded, cmpopts.IgnoreUnexported(Evidence{})); diff != "" {
		t.Errorf("Unmarshal(%s) mismatch (-want +got):\n%s", encoded, diff)
	}
}

// TestEveryCountedEventKindHasLabel checks that each counted event kind is described, in both singular and plural.
func TestEveryCountedEventKindHasLabel(t *testing.T) {
	for k := range maillog.NumKinds {
		label := k.Info().Label
		isCounted := k.Has(maillog.Counted) || k == maillog.Complaint
		hasLabel := label.Singular != "" && k != maillog.Connect
		if hasLabel != isCounted {
			t.Errorf("%s has a label: %t, want %t, because exactly the counted kinds need one", k, hasLabel, isCounted)
		}

		for n, word := range map[uint32]string{1: label.Singular, 2: label.Plural} {
			if word == "" {
				continue
			}
			e := Evidence{Accepted: 3, First: t0, Last: t0.Add(41 * time.Second)}
			e.Counts[k] = n
			wantEqual(t, "evidence", e.Describe(), fmt.Sprintf("%d %s, 3 messages accepted, in 41 s", n, word))
		}
	}
}

func TestDescriptionsUseSingularForOne(t *testing.T) {
	e := Evidence{Accepted: 1, Logins: 1}
	wantEqual(t, "evidence", e.Describe(), "1 message accepted, 1 successful login")

	b := Breakdown{
		Category: rules.CategoryDictionary.String(),
		Points:   1,
		Initial:  1,
		Rules:    []control.Rule{{Rule: "again", Times: 1}, {Rule: "known", Times: 1}},
	}
	wantEqual(t, "breakdown", b.Describe(), "dictionary attack, 1 point: earlier offences (details not kept) +1, "+
		"1 repeat or harmless event not counted, 1 recently valid recipient not counted")
}

// TestStoredConstantsAreStable checks the numbers of the kinds, rules and causes that the state file stores. If they
// change, storeVersion must change too.
func TestStoredConstantsAreStable(t *testing.T) {
	wantEqual(t, "maillog.Other", int(maillog.Other), 19)
	wantEqual(t, "maillog.DNSListed", int(maillog.DNSListed), 22)
	wantEqual(t, "block.Manual", int(block.Manual), 10)
	wantEqual(t, "rules.Spamtrap", int(rules.Spamtrap), 7)
	wantEqual(t, "rules.MistypedPassword", int(rules.MistypedPassword), 40)
	wantEqual(t, "rules.NumCategories", int(rules.NumCategories), 4)
	wantEqual(t, "size of a sourceRecord", unsafe.Sizeof(sourceRecord{}), 72)
}

func TestDecayTablesMatchExp2(t *testing.T) {
	for _, half := range []time.Duration{time.Second, time.Hour, 7 * day} {
		var table decayTable
		table.init(half)

		for _, seconds := range []uint32{0, 1, 255, 256, 257, 3600, 65535, 65536, 1 << 20, math.MaxUint32} {
			got := table.factor(seconds)
			want := math.Exp2(-float64(seconds) / half.Seconds())
			if math.Abs(got-want) > 1e-12*want+1e-300 {
				t.Errorf("half-life %v: factor(%d) = %v, want %v", half, seconds, got, want)
			}
		}
	}
}
