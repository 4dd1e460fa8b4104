package bpf

import (
	"encoding/binary"
	"errors"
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
	rule := Rule{Scope: uint8(r.IntN(4)), Until: time.Now().Add(time.Duration(1+r.IntN(100)) * time.Hour)}
	if r.IntN(4) == 0 {
		rule.Until = time.Time{}
	}

	v4 := [4]byte{198, 18, 0, 0}
	v6 := [16]byte{0x20, 1, 0xd, 0xb8}
	binary.BigEndian.PutUint16(v4[2:], uint16(r.IntN(1<<11)))
	v6[7], v6[15] = byte(r.IntN(64)), byte(r.IntN(4))

	switch percent := r.IntN(100); {
	case percent < 1:
		rule.Prefix = netip.Prefix{}
	case percent < 2:
		rule.Prefix = netip.PrefixFrom(netip.AddrFrom4(v4), 31) // may have host bits set, which is invalid
	case percent < 3:
		rule.Prefix = sourcePrefix(r.Uint32())
		rule.Scope = 4
	case percent < 50:
		rule.Prefix = netip.PrefixFrom(netip.AddrFrom4(v4), 32)
	case percent < 60:
		rule.Prefix = netip.PrefixFrom(netip.AddrFrom4(v4), 24+r.IntN(8)).Masked()
	case percent < 70:
		rule.Prefix = netip.PrefixFrom(netip.AddrFrom16(v6), 128)
	default:
		rule.Prefix = netip.PrefixFrom(netip.AddrFrom16(v6), 64).Masked()
	}
	return rule
}

// SetMany produces the same tables and errors as Set, including for growth, moves between tables, a full table and
// invalid entries.
func TestSetManyMatchesSet(t *testing.T) {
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
		many.SetMany(r.IntN(2)*len(all), func(yield func(netip.Prefix, uint8, time.Time) bool) {
			for _, e := range all {
				yield(e.Prefix, e.Scope, e.Until)
			}
		}, func(_ netip.Prefix, err error) { got = append(got, err.Error()) })
		if diff := cmp.Diff(want, got); diff != "" {
			t.Fatalf("errors mismatch (-Set +SetMany):\n%s", diff)
		}
	}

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
	s := openTestShield(t, Options{MaxExact: 1 << 20})
	gen := s.tables.gen.number
	n := 3 * initialCapacity

	entries := func(yield func(netip.Prefix, uint8, time.Time) bool) {
		for i := range n {
			yield(sourcePrefix(uint32(i)), ScopeAll, time.Time{})
		}
	}
	s.SetMany(n, entries, func(_ netip.Prefix, err error) { t.Fatal(err) })

	if got := s.tables.gen.number - gen; got != 1 || s.tables.gen.v4.entryCount != n {
		t.Errorf("%d new generations for %d entries (%d stored), want 1", got, n, s.tables.gen.v4.entryCount)
	}
	want := map[uint64]uint32{}
	for i := range n {
		want[uint64(benchSource(uint32(i)))] = timeNoExpiry<<timeShift | uint32(ScopeAll)
	}
	s.tables.gen.v4.check(t, want)

	s.Close()
	n = 300
	rejected := 0
	s.SetMany(n, entries, func(_ netip.Prefix, err error) {
		if errors.Is(err, os.ErrClosed) {
			rejected++
		}
	})
	if rejected != n {
		t.Errorf("%d of %d entries were rejected after Close, want all", rejected, n)
	}
}
