package bpf

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/mxshield/mxshield/scripts/seeds"
)

// randomRule returns a random valid or invalid rule, from an address range so small that rules often overlap.
func randomRule(r *rand.Rand) Rule {
	lifetime := time.Duration(1+r.IntN(100)) * time.Hour
	rule := Rule{Scope: randomScope(r), Until: time.Now().Add(lifetime)}
	if r.IntN(4) == 0 {
		rule.Until = noExpiry
	}

	v4 := nthAddr("198.18.0.0", r.IntN(2048))
	v6 := netip.MustParseAddr(fmt.Sprintf("2001:db8:0:%x::%x", r.IntN(64), r.IntN(4)))

	switch percent := r.IntN(100); {
	case percent < 1:
		rule.Prefix = netip.Prefix{}
	case percent < 2:
		rule.Prefix = netip.PrefixFrom(v4, 31) // may have host bits set, which is invalid
	case percent < 3:
		rule.Prefix = generatedPrefix(r.Uint32())
		rule.Scope = ScopeAll + 1 // invalid
	case percent < 50:
		rule.Prefix = netip.PrefixFrom(v4, 32)
	case percent < 60:
		rule.Prefix = netip.PrefixFrom(v4, 24+r.IntN(8)).Masked()
	case percent < 70:
		rule.Prefix = netip.PrefixFrom(v6, 128)
	default:
		rule.Prefix = netip.PrefixFrom(v6, 64).Masked()
	}
	return rule
}

// randomScope returns the scope of a block or of an exception.
func randomScope(r *rand.Rand) uint8 {
	return pick(r, scopeException, ScopeMX, ScopeSubmission, ScopeAll)
}

// entriesOf returns rules in the form that SetMany takes.
func entriesOf(rules []Rule) func(yield func(netip.Prefix, uint8, time.Time) bool) {
	return func(yield func(netip.Prefix, uint8, time.Time) bool) {
		for _, r := range rules {
			yield(r.Prefix, r.Scope, r.Until)
		}
	}
}

// SetMany produces the same tables and errors as Set, including for growth, moves between tables, a full table and
// invalid entries.
func TestSetManyMatchesSet(t *testing.T) {
	t.Parallel()
	r := rand.New(rand.NewPCG(seeds.ForTest(t), 0))
	one := openTestShield(t, Options{MaxExact: 1500})
	many := openTestShield(t, Options{MaxExact: 1500})

	for range 6 {
		all := make([]Rule, r.IntN(3000))
		for i := range all {
			all[i] = randomRule(r)
		}

		var want, got []string
		for _, e := range all {
			if err := one.Set(e.Prefix, e.Scope, e.Until); err != nil {
				want = append(want, err.Error())
			}
		}
		sizeHint := pick(r, 0, len(all)) // 0 means unknown
		many.SetMany(sizeHint, entriesOf(all), func(_ netip.Prefix, err error) { got = append(got, err.Error()) })
		if diff := cmp.Diff(want, got); diff != "" {
			t.Fatalf("errors mismatch (-Set +SetMany):\n%s", diff)
		}
	}

	// Each shield rounds expiry times to its own clock, so they may differ a little.
	want, got := collectRules(t, one), collectRules(t, many)
	if len(got) != len(want) {
		t.Errorf("SetMany stored %d rules, want %d as Set did", len(got), len(want))
	}
	for p, wantRule := range want {
		gotRule := got[p]
		if gotRule.Scope != wantRule.Scope || gotRule.Until.Sub(wantRule.Until).Abs() > 3*time.Second {
			t.Errorf("SetMany stored %v for %s, want %v as Set did", gotRule, p, wantRule)
		}
	}
}

// A large batch grows the table only once, and a closed shield rejects every entry.
func TestSetManyGrowsTableOnce(t *testing.T) {
	t.Parallel()
	s := openTestShield(t, Options{MaxExact: 1 << 20})
	gen := s.tables.gen.number
	rules := make([]Rule, 3*initialCapacity)
	want := map[uint64]uint32{}
	for i := range rules {
		rules[i] = Rule{Prefix: generatedPrefix(uint32(i)), Scope: ScopeAll}
		want[generatedKey(i)] = permanentBlock
	}

	s.SetMany(len(rules), entriesOf(rules), func(_ netip.Prefix, err error) { t.Fatal(err) })

	if got := s.tables.gen.number - gen; got != 1 {
		t.Errorf("%d new generations for %d entries, want 1", got, len(rules))
	}
	s.tables.gen.exact[familyV4].wantContents(t, want)

	s.Close()
	late := rules[:300]
	rejected := 0
	s.SetMany(len(late), entriesOf(late), func(_ netip.Prefix, err error) {
		if errors.Is(err, os.ErrClosed) {
			rejected++
		}
	})
	if rejected != len(late) {
		t.Errorf("%d of %d entries were rejected after Close, want all", rejected, len(late))
	}
}
