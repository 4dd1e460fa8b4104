package block

import (
	"cmp"
	"encoding/binary"
	"math/bits"
	"net/netip"
)

// prefixKey is a prefix stored as a 128-bit address, with IPv4 mapped to ::ffff:a.b.c.d, and a length in that space.
// Unlike netip.Prefix it contains no pointer, so the garbage collector does not have to scan a million of them.
type prefixKey struct {
	hi, lo uint64
	bits   uint8
}

const v4MappedBits = 96 // length of ::ffff:0:0/96, the IPv4-mapped range

func newPrefixKey(p netip.Prefix) prefixKey {
	b := p.Addr().As16()
	bits := p.Bits()
	if p.Addr().Is4() {
		bits += v4MappedBits
	}
	return prefixKey{binary.BigEndian.Uint64(b[:8]), binary.BigEndian.Uint64(b[8:]), uint8(bits)}.masked(uint8(bits))
}

func (k prefixKey) masked(bits uint8) prefixKey {
	switch {
	case bits == 0:
		return prefixKey{0, 0, 0}
	case bits <= 64:
		return prefixKey{k.hi &^ (1<<(64-bits) - 1), 0, bits}
	case bits >= 128:
		return prefixKey{k.hi, k.lo, 128}
	default:
		return prefixKey{k.hi, k.lo &^ (1<<(128-bits) - 1), bits}
	}
}

func (k prefixKey) is4() bool { return k.hi == 0 && k.lo>>32 == 0xffff && k.bits >= v4MappedBits }

// child returns the j-th subnet of k that has the given prefix length.
func (k prefixKey) child(bits uint8, j uint64) prefixKey {
	if bits <= 64 {
		return prefixKey{k.hi | j<<(64-bits), 0, bits}
	}
	return prefixKey{k.hi, k.lo | j<<(128-bits), bits}
}

func (k prefixKey) prefix() netip.Prefix {
	var b [16]byte
	binary.BigEndian.PutUint64(b[:8], k.hi)
	binary.BigEndian.PutUint64(b[8:], k.lo)
	a := netip.AddrFrom16(b)
	if k.is4() {
		return netip.PrefixFrom(a.Unmap(), int(k.bits)-v4MappedBits)
	}
	return netip.PrefixFrom(a, int(k.bits))
}

// covers reports whether every address of o is in k. The address families are separate: ::/32 does not cover IPv4.
func (k prefixKey) covers(o prefixKey) bool {
	return k.bits <= o.bits && k.is4() == o.is4() && o.masked(k.bits) == k
}

// comparePrefixKeys orders prefixes by address. Of two prefixes with the same address, the wider one comes first.
func comparePrefixKeys(a, b prefixKey) int {
	// Compare field by field and return early. This is a hot path, because every decision searches the never-block
	// rules.
	if c := cmp.Compare(a.hi, b.hi); c != 0 {
		return c
	}
	if c := cmp.Compare(a.lo, b.lo); c != 0 {
		return c
	}
	return cmp.Compare(a.bits, b.bits)
}

// familyIndex returns 0 for IPv4 and 1 for IPv6, for indexing arrays with one element per address family.
func familyIndex(k prefixKey) int {
	if k.is4() {
		return 0
	}
	return 1
}

// prefixLengthCounts counts the prefixes of one address family by length. A search for the prefixes that cover an
// address has to try only the lengths in use, typically two or three and rarely more than ten.
type prefixLengthCounts struct {
	count      [129]uint32
	usedBitmap [3]uint64 // bitmap of the prefix lengths in use
}

func (l *prefixLengthCounts) add(bits uint8, by int) {
	l.count[bits] += uint32(by)
	if bit := uint64(1) << (bits % 64); l.count[bits] > 0 {
		l.usedBitmap[bits/64] |= bit
	} else {
		l.usedBitmap[bits/64] &^= bit
	}
}

// eachCovering calls visit for each prefix that covers k and has one of the lengths in use, widest first.
func (l *prefixLengthCounts) eachCovering(k prefixKey, visit func(prefixKey)) {
	for i, used := range l.usedBitmap {
		for ; used != 0; used &= used - 1 {
			n := uint8(i*64 + bits.TrailingZeros64(used))
			if n > k.bits {
				return
			}
			visit(k.masked(n))
		}
	}
}
