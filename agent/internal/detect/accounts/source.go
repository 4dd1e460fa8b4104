package accounts

import (
	"encoding/binary"
	"net/netip"
	"time"
)

// A source identifies a client. It holds the upper 64 bits of an IPv6 address, or an IPv4 address combined with
// ipv4Tag. The two cannot collide, because no IPv6 network begins with that tag.
type source uint64

const ipv4Tag = 0xffff << 32

func sourceOf(a netip.Addr) source {
	if a = a.Unmap(); a.Is4() {
		b := a.As4()
		return ipv4Tag | source(binary.BigEndian.Uint32(b[:]))
	}
	b := a.As16()
	return source(binary.BigEndian.Uint64(b[:]))
}

func (s source) is4() bool { return s>>32 == ipv4Tag>>32 }

// network returns s with the bits below its /24 or /48 cleared.
func (s source) network() source {
	if s.is4() {
		return s &^ 0xff
	}
	return s &^ 0xffff
}

// networkHash returns a hash of the network of s that is stable across restarts. It applies Knuth's multiplicative
// hashing twice to spread adjacent networks.
func (s source) networkHash() uint64 {
	const golden = 0x9e3779b97f4a7c15
	x := uint64(s.network()) * golden
	return (x ^ x>>32) * golden
}

func (s source) addr() netip.Addr {
	if s.is4() {
		return netip.AddrFrom4([4]byte(binary.BigEndian.AppendUint32(nil, uint32(s))))
	}
	return netip.AddrFrom16([16]byte(binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, uint64(s)), 0)))
}

func (s source) prefix() netip.Prefix {
	if s.is4() {
		return netip.PrefixFrom(s.addr(), 32)
	}
	return netip.PrefixFrom(s.addr(), 64)
}

func (s source) networkPrefix() netip.Prefix {
	if s.is4() {
		return netip.PrefixFrom(s.network().addr(), 24)
	}
	return netip.PrefixFrom(s.network().addr(), 48)
}

// unixSeconds returns t as a Unix time in seconds, clamped to a positive uint32.
func unixSeconds(t time.Time) uint32 { return uint32(min(max(t.Unix(), 1), 1<<32-1<<24)) }

func timeFromUnix(sec uint32) time.Time {
	if sec == 0 {
		return time.Time{}
	}
	return time.Unix(int64(sec), 0).UTC()
}

// isRecent reports whether the Unix time "at" is less than span seconds old. It returns false for times more than an
// hour in the future, which come from a wrong wall clock.
func isRecent(at, now, span uint32) bool { return at != 0 && at <= now+hour && now < at+span }
