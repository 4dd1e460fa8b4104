package block

import "net/netip"

// A Region approximates the addresses of a prefix in 8 bytes. An entry can affect the decisions within a prefix only if
// their regions overlap, so a table that has just those entries decides there like the whole table. The exceptions are
// the limits on the number of blocks; see [Budget.AdmitsAll] and [HasRoomFor].
//
// The upper 56 bits are the start of an IPv6 address, and the lower 8 bits are the prefix length, which is at most 56.
// IPv4 takes the place of ::/24.
type Region uint64

// Everywhere is the Region that overlaps all others.
const Everywhere Region = 0

const (
	regionAddrBits = 56
	regionIPv4Bits = regionAddrBits - 32 // length of the prefix that stands for all of IPv4
)

// RegionOf returns the region of p. That of the zero Prefix, which an OriginClear entry has, is Everywhere.
func RegionOf(p netip.Prefix) Region {
	if !p.IsValid() {
		return Everywhere
	}

	k := newPrefixKey(p)
	if ipv4, isTranslated := k.untranslate(); isTranslated {
		k = ipv4
	} else if nat64Range.overlaps(k) {
		return Everywhere // it may contain the translated form of any IPv4 address
	}

	if k.is4() {
		return Region(uint32(k.lo))<<8 | Region(k.bits-v4MappedBits+regionIPv4Bits)
	}
	return Region(k.hi)&^0xff | Region(min(k.bits, regionAddrBits))
}

// Overlaps reports whether one of the two regions contains the other.
func (r Region) Overlaps(other Region) bool {
	bits := min(uint8(r), uint8(other))
	return (r^other)>>(64-bits) == 0
}
