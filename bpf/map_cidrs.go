package bpf

import (
	"encoding/binary"
	"math"
	"net/netip"
)

// cidrSet is the bookkeeping of the CIDR tables: a trie can neither be counted nor asked for exactly one prefix.
type cidrSet struct {
	all    map[netip.Prefix]struct{}
	v4     int                  // how many of them are IPv4
	longer map[netip.Prefix]int // by /64: how many of them are longer than that and inside
	gone   int                  // how many were deleted since cidr_near was made
}

func newCIDRSet() cidrSet {
	return cidrSet{all: map[netip.Prefix]struct{}{}, longer: map[netip.Prefix]int{}}
}

func (c *cidrSet) has(p netip.Prefix) bool {
	_, ok := c.all[p]
	return ok
}

// count returns how many there are of a family.
func (c *cidrSet) count(v4 bool) int {
	if v4 {
		return c.v4
	}
	return len(c.all) - c.v4
}

// add notes a prefix that is not there.
func (c *cidrSet) add(p netip.Prefix) {
	c.all[p] = struct{}{}
	if p.Addr().Is4() {
		c.v4++
	}
	if isLonger(p) {
		c.longer[net64(p)]++
	}
}

// remove forgets a prefix that is there.
func (c *cidrSet) remove(p netip.Prefix) {
	delete(c.all, p)
	c.gone++
	if p.Addr().Is4() {
		c.v4--
	}
	if isLonger(p) {
		if c.longer[net64(p)]--; c.longer[net64(p)] == 0 {
			delete(c.longer, net64(p))
		}
	}
}

// The bitmap cidr_near stands in front of the tries: a packet whose bit is not set is in no CIDR. See c/maps.h.

const (
	nearV4Words = 1 << 18 // NEAR_V4_WORDS
	nearV6Words = 1 << 14 // NEAR_V6_WORDS
)

// eachNear calls f with the words of cidr_near, and the bits in them, that belong to p.
func eachNear(p netip.Prefix, f func(word int, mask uint64)) {
	if p.Addr().Is6() {
		if p.Bits() < 32 {
			for w := range nearV6Words {
				f(nearV4Words+w, math.MaxUint64)
			}
			return
		}
		a := p.Addr().As16()
		bit := binary.NativeEndian.Uint32(a[:4]) * 0x9e3779b1 >> 12
		f(nearV4Words+int(bit>>6), 1<<(bit&63))
		return
	}
	a := p.Addr().As4()
	first := int(binary.BigEndian.Uint32(a[:]) >> 8)
	n := 1 << max(0, 24-p.Bits()) // a power of two, and first is a multiple of it
	if n < 64 {
		f(first>>6, (1<<n-1)<<(first&63))
		return
	}
	for w := first >> 6; w < (first+n)>>6; w++ {
		f(w, math.MaxUint64)
	}
}
