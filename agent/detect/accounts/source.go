package accounts

import (
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/lib/netkey"
)

// A source identifies a client by its IPv4 address or IPv6 /64, in the encoding of netkey.Of.
type source uint64

func sourceOf(a netip.Addr) source { return source(netkey.Of(a)) }

// is4 reports whether s is an IPv4 client, which may be behind NAT64.
func (s source) is4() bool { return netkey.Is4(uint64(s)) || netkey.IsTranslatedKey(uint64(s)) }

// network returns s with the bits below its /24 or /48 cleared.
func (s source) network() source {
	if s.is4() {
		return s &^ 0xff // the last 8 of 32 bits
	}
	return s &^ 0xffff // the last 16 of 64 bits
}

// networkHash returns a hash of the network of s that is stable across restarts. It applies Knuth's multiplicative
// hashing twice to spread adjacent networks.
func (s source) networkHash() uint64 {
	const golden = 0x9e3779b97f4a7c15
	x := uint64(s.network()) * golden
	return (x ^ x>>32) * golden
}

func (s source) addr() netip.Addr { return netkey.Addr(uint64(s)) }

// prefix returns s as a single address or a /64.
func (s source) prefix() netip.Prefix {
	if s.is4() {
		return netip.PrefixFrom(s.addr(), s.addr().BitLen())
	}
	return netip.PrefixFrom(s.addr(), 64)
}

// networkPrefix returns the /24 or /48 of s. For a client behind NAT64, the /24 is a /120.
func (s source) networkPrefix() netip.Prefix {
	if s.is4() {
		return netip.PrefixFrom(s.network().addr(), s.addr().BitLen()-8)
	}
	return netip.PrefixFrom(s.network().addr(), 48)
}

// maxUnixSeconds is half a year below the largest uint32, so that adding a timeout does not overflow.
const maxUnixSeconds = 1<<32 - 1<<24

// unixSeconds returns t as a Unix time in seconds. It never returns 0, which stands for "never".
func unixSeconds(t time.Time) uint32 { return uint32(min(max(t.Unix(), 1), maxUnixSeconds)) }

func timeFromUnix(sec uint32) time.Time {
	if sec == 0 {
		return time.Time{}
	}
	return time.Unix(int64(sec), 0).UTC()
}

// isRecent reports whether the Unix time "at" is less than span seconds old. It returns false for times more than an
// hour in the future, which come from a wrong wall clock.
func isRecent(at, now, span uint32) bool { return at != 0 && at <= now+hour && now < at+span }
