// Package netkey converts IP addresses to map keys, and finds the prefixes that cover them.
//
// A key is a uint64 that identifies a client. An IPv6 client can choose any address in its /64, so its key is that
// network:
//
//	192.0.2.1        0x0000ffff_c0000201
//	2001:db8:1:2::7  0x20010db8_00010002
package netkey

import (
	"encoding/binary"
	"net/netip"
)

// IPv4Tag is the upper half of the key of an IPv4 address. No IPv6 network starts with these bits.
const IPv4Tag = 0xffff << 32

// Of returns the key of an IPv4 address, of its NAT64 form, or of the /64 of any other IPv6 address. It treats an
// IPv4-mapped address as IPv4. The state file contains these keys, so the encoding must not change.
func Of(a netip.Addr) uint64 {
	a = a.Unmap()
	if a.Is4() {
		b := a.As4()
		return IPv4Tag | uint64(binary.BigEndian.Uint32(b[:]))
	}

	if key, ok := translatedKey(a); ok {
		return key
	}
	b := a.As16()
	return binary.BigEndian.Uint64(b[:])
}

// Is4 reports whether key is that of an IPv4 address.
func Is4(key uint64) bool { return key>>32 == IPv4Tag>>32 }

// Addr returns the IPv4 or NAT64 address of a key, or the first address of its /64.
func Addr(key uint64) netip.Addr {
	if IsTranslatedKey(key) {
		return translatedAddr(key)
	}

	var b [16]byte
	binary.BigEndian.PutUint64(b[:], key)
	if Is4(key) {
		return netip.AddrFrom4([4]byte(b[4:8]))
	}
	return netip.AddrFrom16(b)
}
