package accounts

import (
	"encoding/binary"
	"net/netip"
	"time"
)

// A source is the upper half of an IPv6 address, or an IPv4 address behind v4mark, which begins no IPv6 network.
type source uint64

const v4mark = 0xffff << 32

func sourceOf(a netip.Addr) source {
	if a = a.Unmap(); a.Is4() {
		b := a.As4()
		return v4mark | source(binary.BigEndian.Uint32(b[:]))
	}
	b := a.As16()
	return source(binary.BigEndian.Uint64(b[:]))
}

func (s source) is4() bool { return s>>32 == v4mark>>32 }

// network is the source whose lower bits are 0.
func (s source) network() source {
	if s.is4() {
		return s &^ 0xff
	}
	return s &^ 0xffff
}

// networkHash is the same after a restart. It spreads neighbours (Knuth's multiplicative hashing, twice).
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

// unix returns t in seconds since 1970.
func unix(t time.Time) uint32 { return uint32(min(max(t.Unix(), 1), 1<<32-1<<24)) }

func when(sec uint32) time.Time {
	if sec == 0 {
		return time.Time{}
	}
	return time.Unix(int64(sec), 0).UTC()
}

// within says whether something happened in the last span seconds. A wall clock that was wrong may have put it into the future.
func within(at, now, span uint32) bool { return at != 0 && at <= now+hour && now < at+span }
