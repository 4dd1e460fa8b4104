package bpf

import (
	"encoding/binary"
	"errors"
	"math/rand/v2"
	"net/netip"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/mxshield/mxshield/scripts/seeds"
)

// randomRule returns a random valid or invalid rule, from an address range so small that rules often overlap.
func randomRule(r *rand.Rand) Rule {
	e := Rule{Scope: uint8(r.IntN(4)), Until: time.Now().Add(time.Duration(1+r.IntN(100)) * time.Hour)}
	if r.IntN(4) == 0 {
		e.Until = time.Time{}
	}
	v4 := [4]byte{198, 18, 0, 0}
	v6 := [16]byte{0x20, 1, 0xd, 0xb8}
	binary.BigEndian.PutUint16(v4[2:], uint16(r.IntN(1<<11)))
	v6[7], v6[15] = byte(r.IntN(64)), byte(r.IntN(4))
	switch k := r.IntN(100); {
	case k < 1:
		e.Prefix = netip.Prefix{}
	case k < 2:
		e.Prefix = netip.PrefixFrom(netip.AddrFrom4(v4), 31) // may have host bits set, which is invalid
	case k < 3:
		e.Prefix = sourcePrefix(r.Uint32())
		e.Scope = 4
	case k < 50:
		e.Prefix = netip.PrefixFrom(netip.AddrFrom4(v4), 32)
	case k < 60:
		e.Prefix = netip.PrefixFrom(netip.AddrFrom4(v4), 24+r.IntN(8)).Masked()
	case k < 70:
		e.Prefix = netip.PrefixFrom(netip.AddrFrom16(v6), 128)
	default:
		e.Prefix = netip.PrefixFrom(netip.AddrFrom16(v6), 64).Masked()
	}
	return e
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
		if !slices.Equal(want, got) {
			t.Fatalf("errors of Set:\n%q\nof SetMany:\n%q", want, got)
		}
	}
	rules := func(s *Shield) map[netip.Prefix]Rule {
		m := map[netip.Prefix]Rule{}
		must(t, s.Each(func(x Rule) bool {
			m[x.Prefix] = x
			return true
		}))
		return m
	}
	a, b := rules(one), rules(many)
	if len(a) != len(b) {
		t.Errorf("%d rules by Set, %d by SetMany", len(a), len(b))
	}
	for p, x := range a {
		if y := b[p]; x.Scope != y.Scope || x.Until.Sub(y.Until).Abs() > 3*time.Second {
			t.Errorf("%s: %v by Set, %v by SetMany", p, x, y)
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
	refused := 0
	s.SetMany(n, entries, func(_ netip.Prefix, err error) {
		if errors.Is(err, os.ErrClosed) {
			refused++
		}
	})
	if refused != n {
		t.Errorf("%d of %d entries were rejected after Close", refused, n)
	}
}
