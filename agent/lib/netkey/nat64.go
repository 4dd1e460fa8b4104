package netkey

import (
	"encoding/binary"
	"net/netip"
)

// A NAT64 translator lets IPv4 clients reach an IPv6-only host, by mapping all of them into one /64. IPv6 clients are
// normally keyed by their /64, which would make all these clients one. Each translated address therefore has a key of
// its own, if it is in the well-known prefix 64:ff9b::/96 (RFC 6052) or in a local-use prefix 64:ff9b:1:N::/96
// (RFC 8215).
//
// The key has the IPv4 address in the lower half. The upper half is a tag with which no IPv6 network starts:
//
//	64:ff9b::192.0.2.1      0x0000fffe_c0000201
//	64:ff9b:1:5::192.0.2.1  0x00010005_c0000201
const (
	wellKnownNetwork = 0x0064_ff9b_0000_0000
	localUseNetwork  = 0x0064_ff9b_0001_0000
	wellKnownTag     = 0x0000_fffe
	localUseTag      = 0x0001_0000
	subnetMask       = 0xffff // the bits of N in a local-use network or tag
)

// TranslatedNetworkBits is the length of the prefix into which a translator maps an IPv4 /24.
const TranslatedNetworkBits = 120

// translatedKey returns the key of a translated address, or false for any other address.
func translatedKey(a netip.Addr) (key uint64, ok bool) {
	b := a.As16()
	network := binary.BigEndian.Uint64(b[:])
	host := binary.BigEndian.Uint64(b[8:])

	// Zeros in the last three bytes indicate a translator with a shorter prefix, or the address of a network.
	fitsIPv4 := host>>32 == 0
	endsInZeros := host&0xffffff == 0
	if !fitsIPv4 || endsInZeros {
		return 0, false
	}

	switch {
	case network == wellKnownNetwork:
		return wellKnownTag<<32 | host, true
	case network&^subnetMask == localUseNetwork:
		return (localUseTag|network&subnetMask)<<32 | host, true
	}
	return 0, false
}

// IsTranslatedKey reports whether key is that of an IPv4 client behind NAT64.
func IsTranslatedKey(key uint64) bool {
	tag := key >> 32
	return tag == wellKnownTag || tag&^subnetMask == localUseTag
}

// translatedAddr reverses translatedKey.
func translatedAddr(key uint64) netip.Addr {
	network := uint64(wellKnownNetwork)
	if tag := key >> 32; tag != wellKnownTag {
		network = localUseNetwork | tag&subnetMask
	}

	var b [16]byte
	binary.BigEndian.PutUint64(b[:], network)
	binary.BigEndian.PutUint32(b[12:], uint32(key))
	return netip.AddrFrom16(b)
}

// IsTranslated reports whether a is the NAT64 form of an IPv4 address.
func IsTranslated(a netip.Addr) bool {
	_, ok := translatedKey(a)
	return ok
}

// Untranslate returns the IPv4 address of a NAT64 or IPv4-mapped address. It returns any other address unchanged.
func Untranslate(a netip.Addr) netip.Addr {
	if !IsTranslated(a) {
		return a.Unmap()
	}
	b := a.As16()
	return netip.AddrFrom4([4]byte(b[12:]))
}
