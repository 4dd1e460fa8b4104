package netkey

import (
	"iter"
	"net/netip"

	"github.com/gaissmai/bart"
)

// This file is the only place where the programs use package bart. The compiler spends seconds on each instance of its
// generic table, and does so again in every package that can reach the table's type through a field, a method or an
// inlined function. The table therefore has one type of value, is stored as any, and is used only by functions that are
// not inlined.

// A PrefixMap maps prefixes to numbers, such as indexes into a slice. An IPv4-mapped prefix counts as IPv6. The zero
// value is an empty map. A PrefixMap must not be copied after first use.
type PrefixMap struct{ table any }

var emptyTable any = new(bart.Table[uint32])

// tableOf returns the table of m for reading.
func tableOf(m *PrefixMap) *bart.Table[uint32] {
	if m.table == nil {
		return emptyTable.(*bart.Table[uint32])
	}
	return m.table.(*bart.Table[uint32])
}

// Put sets the value of p. It ignores an invalid prefix.
//
//go:noinline
func (m *PrefixMap) Put(p netip.Prefix, value uint32) {
	if m.table == nil {
		m.table = new(bart.Table[uint32])
	}
	tableOf(m).Insert(p, value)
}

// Delete removes p.
//
//go:noinline
func (m *PrefixMap) Delete(p netip.Prefix) { tableOf(m).Delete(p) }

// Get returns the value of exactly p.
//
//go:noinline
func (m *PrefixMap) Get(p netip.Prefix) (uint32, bool) { return tableOf(m).Get(p) }

// Len returns the number of prefixes.
//
//go:noinline
func (m *PrefixMap) Len() int { return tableOf(m).Size() }

// Contains reports whether any prefix contains a.
//
//go:noinline
func (m *PrefixMap) Contains(a netip.Addr) bool { return tableOf(m).Contains(a) }

// Overlaps reports whether any prefix overlaps p.
//
//go:noinline
func (m *PrefixMap) Overlaps(p netip.Prefix) bool { return tableOf(m).OverlapsPrefix(p) }

// Covering returns the narrowest prefix that contains all of p.
//
//go:noinline
func (m *PrefixMap) Covering(p netip.Prefix) (netip.Prefix, bool) {
	covering, _, ok := tableOf(m).LookupPrefixLPM(p)
	return covering, ok
}

// All iterates over the prefixes in no particular order.
//
//go:noinline
func (m *PrefixMap) All(yield func(netip.Prefix, uint32) bool) { tableOf(m).All()(yield) }

// Sorted iterates over the prefixes by address, and wider ones first.
//
//go:noinline
func (m *PrefixMap) Sorted(yield func(netip.Prefix, uint32) bool) { tableOf(m).AllSorted()(yield) }

// Subnets iterates over the prefixes that p contains, including p, in the order of Sorted.
func (m *PrefixMap) Subnets(p netip.Prefix) iter.Seq2[netip.Prefix, uint32] {
	return func(yield func(netip.Prefix, uint32) bool) { m.eachSubnet(p, yield) }
}

// Supernets iterates over the prefixes that contain p, including p, narrowest first.
func (m *PrefixMap) Supernets(p netip.Prefix) iter.Seq2[netip.Prefix, uint32] {
	return func(yield func(netip.Prefix, uint32) bool) { m.eachSupernet(p, yield) }
}

//go:noinline
func (m *PrefixMap) eachSubnet(p netip.Prefix, yield func(netip.Prefix, uint32) bool) {
	tableOf(m).Subnets(p)(yield)
}

//go:noinline
func (m *PrefixMap) eachSupernet(p netip.Prefix, yield func(netip.Prefix, uint32) bool) {
	tableOf(m).Supernets(p)(yield)
}

// A PrefixSet is a PrefixMap without values.
type PrefixSet struct{ PrefixMap }

// Add adds p to the set and reports whether it is new. It ignores an invalid prefix.
func (s *PrefixSet) Add(p netip.Prefix) bool {
	before := s.Len()
	s.Put(p, 0)
	return s.Len() > before
}
