package replay

import (
	"encoding/binary"
	"net/netip"
)

// filterBits is the length of a hash in bits. A networkFilter has one bit for each hash value, which takes 32 KiB.
const filterBits = 18

// A networkFilter is a Bloom filter with one hash function. It holds the widest networks that can be blocked: the /24
// of an IPv4 address and the /48 of an IPv6 address. Its size does not grow with the logs.
//
// A replay adds each offender, and skips the routine events of clients in other networks. A false positive only means
// that an event is scored needlessly.
type networkFilter [1 << filterBits / 64]uint64

// add adds the network of a.
func (f *networkFilter) add(a netip.Addr) {
	bit := hashNetwork(a)
	f[bit/64] |= 1 << (bit % 64)
}

// mayContain reports whether the network of a may have been added.
func (f *networkFilter) mayContain(a netip.Addr) bool {
	bit := hashNetwork(a)
	return f[bit/64]&(1<<(bit%64)) != 0
}

// hashNetwork returns the filter's bit for the /24 or /48 that contains a.
func hashNetwork(a netip.Addr) uint64 {
	b := a.As16()
	network := binary.BigEndian.Uint64(b[:]) >> 16 // the first 48 bits
	if a.Is4() {
		network = uint64(binary.BigEndian.Uint32(b[12:]) &^ 0xff) // the IPv4 address without its last byte
	}

	const goldenRatio = 0x9e3779b97f4a7c15 // the multiplier of Fibonacci hashing
	return network * goldenRatio >> (64 - filterBits)
}
