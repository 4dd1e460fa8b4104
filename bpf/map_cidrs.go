package bpf

import (
	"encoding/binary"
	"math"
	"net/netip"
)

// cidrSet mirrors the contents of the CIDR tables, because an LPM trie supports neither counting nor exact lookups.
type cidrSet struct {
	prefixes            map[netip.Prefix]struct{}
	countV4             int                  // number of IPv4 prefixes
	countInside64       map[netip.Prefix]int // for each IPv6 /64, the number of longer prefixes inside it
	deletedSinceRebuild int                  // number of prefixes deleted since the cidr_near bitmap was rebuilt
}

func newCIDRSet() cidrSet {
	return cidrSet{prefixes: map[netip.Prefix]struct{}{}, countInside64: map[netip.Prefix]int{}}
}

func (c *cidrSet) has(p netip.Prefix) bool {
	_, ok := c.prefixes[p]
	return ok
}

// count returns the number of prefixes of one address family.
func (c *cidrSet) count(v4 bool) int {
	if v4 {
		return c.countV4
	}
	return len(c.prefixes) - c.countV4
}

// add records a prefix that is not yet in the set.
func (c *cidrSet) add(p netip.Prefix) {
	c.prefixes[p] = struct{}{}
	if p.Addr().Is4() {
		c.countV4++
	}
	if isLongerThan64(p) {
		c.countInside64[enclosing64(p)]++
	}
}

// remove deletes a prefix that is in the set.
func (c *cidrSet) remove(p netip.Prefix) {
	delete(c.prefixes, p)
	c.deletedSinceRebuild++
	if p.Addr().Is4() {
		c.countV4--
	}
	if isLongerThan64(p) {
		if c.countInside64[enclosing64(p)]--; c.countInside64[enclosing64(p)] == 0 {
			delete(c.countInside64, enclosing64(p))
		}
	}
}

// The BPF programs check the bitmap cidr_near before they search the LPM tries. If the bit for an address is clear, no
// CIDR entry contains that address. See c/maps.h.

const (
	bitmapV4Words = 1 << 18 // size of the bitmap's IPv4 part; CIDR_BITMAP_V4_WORDS in c/maps.h
	bitmapV6Words = 1 << 14 // size of the bitmap's IPv6 part; CIDR_BITMAP_V6_WORDS in c/maps.h
)

// forEachBitmapWord calls f for each 64-bit word of the CIDR bitmap that has bits for prefix p. It passes the index of
// the word and the mask of those bits.
func forEachBitmapWord(p netip.Prefix, f func(word int, mask uint64)) {
	if p.Addr().Is6() {
		if p.Bits() < 32 {
			for w := range bitmapV6Words {
				f(bitmapV4Words+w, math.MaxUint64)
			}
			return
		}
		a := p.Addr().As16()
		bit := binary.NativeEndian.Uint32(a[:4]) * 0x9e3779b1 >> 12
		f(bitmapV4Words+int(bit>>6), 1<<(bit&63))
		return
	}
	a := p.Addr().As4()
	first := int(binary.BigEndian.Uint32(a[:]) >> 8)
	// Each /24 in p has one bit in the bitmap. The n bits are contiguous, and n is a power of two to which they are
	// aligned.
	n := 1 << max(0, 24-p.Bits())
	if n < 64 {
		f(first>>6, (1<<n-1)<<(first&63))
		return
	}
	for w := first >> 6; w < (first+n)>>6; w++ {
		f(w, math.MaxUint64)
	}
}
