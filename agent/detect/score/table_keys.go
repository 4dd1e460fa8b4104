package score

import (
	"encoding/binary"
	"math"
	"math/bits"
	"net/netip"

	"github.com/mxshield/mxshield/agent/lib/netkey"
)

// A sourceKey identifies a source, which is the unit that is scored: an IPv4 address, or an IPv6 network of the length
// Config.IPv6Prefix. For IPv6, hi holds the first 64 bits of the network, and lo holds the rest if the prefix is longer
// than 64 bits. For IPv4 and its NAT64 form, hi holds the result of netkey.Of, which is the address with a tag.
type sourceKey struct{ hi, lo uint64 }

// A keyCodec converts addresses to keys and keys to prefixes.
type keyCodec struct {
	seed     uint64 // secret hash seed
	ipv6Bits int    // prefix length of an IPv6 source, from Config.IPv6Prefix
}

// sourceKey returns the key of the source that contains a.
func (c keyCodec) sourceKey(a netip.Addr) sourceKey {
	if a.Unmap().Is4() || netkey.IsTranslated(a) {
		return sourceKey{hi: netkey.Of(a)}
	}

	// Clear the bits after the prefix.
	k := addressKey(a)
	if c.ipv6Bits <= 64 {
		return sourceKey{hi: k.hi &^ (math.MaxUint64 >> c.ipv6Bits)}
	}
	k.lo &^= math.MaxUint64 >> (c.ipv6Bits - 64)
	return k
}

// addressKey returns a key that holds all 128 bits of an IPv6 address.
func addressKey(a netip.Addr) sourceKey {
	b := a.As16()
	return sourceKey{binary.BigEndian.Uint64(b[:]), binary.BigEndian.Uint64(b[8:])}
}

// isMultiAddress reports whether the source with key k covers more than one address.
func (c keyCodec) isMultiAddress(k sourceKey) bool {
	return !netkey.Is4(k.hi) && !netkey.IsTranslatedKey(k.hi) && c.ipv6Bits < 128
}

// prefix returns the addresses of the source with key k, such as 192.0.2.1/32 or 2001:db8::/64.
func (c keyCodec) prefix(k sourceKey) netip.Prefix {
	if netkey.Is4(k.hi) || netkey.IsTranslatedKey(k.hi) {
		a := netkey.Addr(k.hi)
		return netip.PrefixFrom(a, a.BitLen())
	}

	var b [16]byte
	binary.BigEndian.PutUint64(b[:], k.hi)
	binary.BigEndian.PutUint64(b[8:], k.lo)
	return netip.PrefixFrom(netip.AddrFrom16(b), c.ipv6Bits)
}

// hash mixes a key with the secret seed, using two 128-bit multiplications. The constants only spread the bits.
func (c keyCodec) hash(k sourceKey) uint64 {
	hi, lo := bits.Mul64(k.hi^c.seed^0x9e6c63d0676a9a99, k.lo^bits.RotateLeft64(c.seed, 29)^0xa0b428db3b1f5c2d)
	hi, lo = bits.Mul64(hi^lo^c.seed, 0xd1342543de82ef95^k.hi)
	return hi ^ lo
}

// bucketIndex maps a hash to an index in [0, n). It computes h * n / 2^64, which is faster than h % n.
func bucketIndex(h uint64, n int) int {
	hi, _ := bits.Mul64(h, uint64(n))
	return int(hi)
}

// sourceBits returns the prefix length of a source in the address family of p.
func (c keyCodec) sourceBits(p netip.Prefix) int {
	if a := p.Addr(); a.Is4() || netkey.IsTranslated(a) {
		return a.BitLen()
	}
	return c.ipv6Bits
}

// The state file key of a source is its prefix length and its address.
const (
	ipv4KeySize = 1 + 4
	ipv6KeySize = 1 + 16
)

// appendKey appends the state file key of a source to b.
func (c keyCodec) appendKey(b []byte, k sourceKey) []byte {
	p := c.prefix(k)
	b = append(b, byte(p.Bits()))
	b, _ = p.Addr().AppendBinary(b) // it cannot fail
	return b
}

// parseKey decodes a state file key that appendKey produced.
func (c keyCodec) parseKey(b []byte) (sourceKey, error) {
	if len(b) != ipv4KeySize && len(b) != ipv6KeySize {
		return sourceKey{}, invalidRecordf("unexpected key length %d", len(b))
	}
	addr, _ := netip.AddrFromSlice(b[1:])
	prefixLen := int(b[0])
	p := netip.PrefixFrom(addr, prefixLen)

	if addr.Is4() && prefixLen != addr.BitLen() {
		return sourceKey{}, invalidRecordf("unexpected IPv4 prefix length /%d", prefixLen)
	}
	if prefixLen != c.sourceBits(p) {
		return sourceKey{}, invalidRecordf("IPv6 prefix length is /%d, but /%d is configured",
			prefixLen, c.ipv6Bits)
	}

	k := c.sourceKey(p.Addr())
	if c.prefix(k) != p {
		return sourceKey{}, invalidRecordf("%v is not a client prefix", p)
	}
	return k, nil
}

// isValid reports whether k is a valid source key for the configured prefix length.
func (c keyCodec) isValid(k sourceKey) bool { return c.sourceKey(c.prefix(k).Addr()) == k }
