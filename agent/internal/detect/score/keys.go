package score

import (
	"encoding/binary"
	"fmt"
	"math"
	"math/bits"
	"net/netip"
)

// A key is a masked prefix. hi has the first 64 bits of an IPv6 address, or an IPv4 address behind bits that no IPv6 network
// begins with. lo has the other 64 bits, and is used only if IPv6Prefix is longer than 64.
type key struct{ hi, lo uint64 }

const v4mark = 0x0000ffff_00000000

// keys turns addresses into keys, and keys into prefixes.
type keys struct {
	seed  uint64 // of the hash, secret
	bits6 int    // Config.IPv6Prefix
}

// of returns the key of the source that an address belongs to.
func (x keys) of(a netip.Addr) key {
	if a = a.Unmap(); a.Is4() {
		b := a.As4()
		return key{hi: v4mark | uint64(b[0])<<24 | uint64(b[1])<<16 | uint64(b[2])<<8 | uint64(b[3])}
	}
	k := addressKey(a)
	if x.bits6 <= 64 {
		return key{hi: k.hi &^ (math.MaxUint64 >> x.bits6)}
	}
	k.lo &^= math.MaxUint64 >> (x.bits6 - 64)
	return k
}

// addressKey returns all 128 bits of an IPv6 address.
func addressKey(a netip.Addr) key {
	b := a.As16()
	return key{binary.BigEndian.Uint64(b[:]), binary.BigEndian.Uint64(b[8:])}
}

// coversMany reports whether a source has more than one address.
func (x keys) coversMany(k key) bool { return k.hi>>32 != v4mark>>32 && x.bits6 < 128 }

func (x keys) prefix(k key) netip.Prefix {
	if k.hi>>32 == v4mark>>32 {
		return netip.PrefixFrom(netip.AddrFrom4([4]byte{byte(k.hi >> 24), byte(k.hi >> 16), byte(k.hi >> 8), byte(k.hi)}), 32)
	}
	var b [16]byte
	for i := range 8 {
		b[i], b[i+8] = byte(k.hi>>(56-8*i)), byte(k.lo>>(56-8*i))
	}
	return netip.PrefixFrom(netip.AddrFrom16(b), x.bits6)
}

// hash mixes a key with the secret seed by two wide multiplications.
func (x keys) hash(k key) uint64 {
	hi, lo := bits.Mul64(k.hi^x.seed^0x9e6c63d0676a9a99, k.lo^bits.RotateLeft64(x.seed, 29)^0xa0b428db3b1f5c2d)
	hi, lo = bits.Mul64(hi^lo^x.seed, 0xd1342543de82ef95^k.hi)
	return hi ^ lo
}

// bucket maps a hash to one of n places.
func bucket(h uint64, n int) int {
	hi, _ := bits.Mul64(h, uint64(n))
	return int(hi)
}

// width is how many bits the prefix of a source has, in the address family of p.
func (x keys) width(p netip.Prefix) int {
	if p.Addr().Is4() {
		return 32
	}
	return x.bits6
}

// append appends the key under which a source is stored.
func (x keys) append(b []byte, k key) []byte {
	p := x.prefix(k)
	b = append(b, byte(p.Bits()))
	if p.Addr().Is4() {
		a := p.Addr().As4()
		return append(b, a[:]...)
	}
	a := p.Addr().As16()
	return append(b, a[:]...)
}

// parse reads what append wrote.
func (x keys) parse(b []byte) (key, error) {
	var p netip.Prefix
	switch len(b) {
	case 5:
		p = netip.PrefixFrom(netip.AddrFrom4([4]byte(b[1:])), int(b[0]))
		if b[0] != 32 {
			return key{}, fmt.Errorf("%w: IPv4 prefix of %d bits", errRecord, b[0])
		}
	case 17:
		p = netip.PrefixFrom(netip.AddrFrom16([16]byte(b[1:])), int(b[0]))
		if int(b[0]) != x.bits6 {
			return key{}, fmt.Errorf("%w: IPv6 prefix of %d bits, configured are %d", errRecord, b[0], x.bits6)
		}
	default:
		return key{}, fmt.Errorf("%w: key of %d bytes", errRecord, len(b))
	}
	k := x.of(p.Addr())
	if x.prefix(k) != p {
		return key{}, fmt.Errorf("%w: %v is not a source", errRecord, p)
	}
	return k, nil
}

// has says whether k can be the key of a source.
func (x keys) has(k key) bool { return x.of(x.prefix(k).Addr()) == k }
