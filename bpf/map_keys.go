package bpf

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
)

// This file converts between prefixes and the keys of the block tables. IPv4 /32s and IPv6 /64s are stored in
// exact-match tables, and other prefixes in CIDR tables.
//
// A key has the bytes of the address in network order, as in the packet, so that the programs need not convert them.
// That is why the conversions use binary.NativeEndian, which leaves the bytes in place.

// An addrFamily is familyV4 or familyV6. It is the index of the arrays that have an element for each address family.
type addrFamily = int

const (
	familyV4 addrFamily = iota
	familyV6
	familyCount
)

// families holds the maps and the layout of the block tables of each address family.
var families = [familyCount]struct {
	exactMap, bloomMap, cidrMap string
	slotsPerLine                int // of the exact-match table
	bitmapStart, classesStart   int // positions in cidrRegions
}{
	familyV4: {shieldMapExactV4, shieldMapBloomV4, shieldMapCidrV4, slotsV4, bitmapV4Start, classesV4Start},
	familyV6: {shieldMapExactV6, shieldMapBloomV6, shieldMapCidrV6, slotsV6, bitmapV6Start, classesV6Start},
}

func familyOf(p netip.Prefix) addrFamily {
	if p.Addr().Is4() {
		return familyV4
	}
	return familyV6
}

// isExactSize reports whether p is an IPv4 /32 or an IPv6 /64, the prefix lengths that the exact-match tables hold.
func isExactSize(p netip.Prefix) bool {
	if p.Addr().Is4() {
		return p.Bits() == 32
	}
	return p.Bits() == 64
}

// isLongerThan64 reports whether p is an IPv6 prefix longer than /64.
func isLongerThan64(p netip.Prefix) bool { return p.Addr().Is6() && p.Bits() > 64 }

func enclosing64(p netip.Prefix) netip.Prefix { return netip.PrefixFrom(p.Addr(), 64).Masked() }

// checkPrefix returns an error if p is not in canonical form.
func checkPrefix(p netip.Prefix) error {
	switch {
	case !p.IsValid():
		return withHint(errors.New("invalid prefix"),
			"use an IP address and a prefix length, such as 192.0.2.7/32 or 2001:db8::/64")
	case p.Addr().Is4In6():
		return withHint(fmt.Errorf("prefix %s is an IPv4-mapped IPv6 prefix", p), "use the plain IPv4 form")
	case p.Masked() != p:
		return withHint(fmt.Errorf("prefix %s has host bits set", p), fmt.Sprintf("did you mean %s?", p.Masked()))
	}
	return nil
}

// exactKey returns the key of an IPv4 /32 or IPv6 /64 in the exact-match table.
func exactKey(p netip.Prefix) uint64 {
	if p.Addr().Is4() {
		a := p.Addr().As4()
		return uint64(binary.NativeEndian.Uint32(a[:]))
	}
	a := p.Addr().As16()
	return binary.NativeEndian.Uint64(a[:8])
}

func exactV4Prefix(key uint32) netip.Prefix {
	var a [4]byte
	binary.NativeEndian.PutUint32(a[:], key)
	return netip.PrefixFrom(netip.AddrFrom4(a), 32)
}

func exactV6Prefix(key uint64) netip.Prefix {
	var a [16]byte
	binary.NativeEndian.PutUint64(a[:8], key)
	return netip.PrefixFrom(netip.AddrFrom16(a), 64)
}

func cidrV4Key(p netip.Prefix) *shieldCidrV4Key {
	a := p.Addr().As4()
	return &shieldCidrV4Key{Bits: uint32(p.Bits()), Addr: binary.NativeEndian.Uint32(a[:])}
}

func cidrV6Key(p netip.Prefix) *shieldCidrV6Key {
	a := p.Addr().As16()
	return &shieldCidrV6Key{Bits: uint32(p.Bits()), Addr: networkOrderWords(a[:])}
}

func cidrV4Prefix(k shieldCidrV4Key) netip.Prefix {
	return netip.PrefixFrom(exactV4Prefix(k.Addr).Addr(), int(k.Bits))
}

func cidrV6Prefix(k shieldCidrV6Key) netip.Prefix {
	var a [16]byte
	for i, w := range k.Addr {
		binary.NativeEndian.PutUint32(a[4*i:], w)
	}
	return netip.PrefixFrom(netip.AddrFrom16(a), int(k.Bits))
}

// exactPrefix is the inverse of exactKey.
func exactPrefix(family addrFamily, key uint64) netip.Prefix {
	if family == familyV6 {
		return exactV6Prefix(key)
	}
	return exactV4Prefix(uint32(key))
}

// networkOrderWords converts an address or netmask to words without changing the order of its bytes.
func networkOrderWords(b []byte) (words [4]uint32) {
	for i := range len(b) / 4 {
		words[i] = binary.NativeEndian.Uint32(b[4*i:])
	}
	return words
}
