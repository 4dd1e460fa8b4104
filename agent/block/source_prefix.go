package block

import (
	"net/netip"

	"github.com/mxshield/mxshield/agent/lib/netkey"
)

// SourceBits6 is the default length of the IPv6 prefix that counts as one source; block.ipv6_prefix in the config
// overrides it. A host can use any address in its /64, and a new one each day (RFC 8981).
const SourceBits6 = 64

// SourceOf returns the source that a belongs to: the prefix that is scored, replicated and blocked as a unit. That is
// the address itself for IPv4 and for an IPv4 client behind NAT64, and the enclosing network of length bits6 for any
// other IPv6 address.
func SourceOf(a netip.Addr, bits6 int) netip.Prefix {
	a = a.Unmap()
	bits := a.BitLen()
	if a.Is6() && !netkey.IsTranslated(a) {
		bits = bits6
	}
	p, _ := a.Prefix(bits) // fails only for the zero Addr, and then returns the zero Prefix
	return p
}
