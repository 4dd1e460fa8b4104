package config

import (
	"fmt"
	"net/netip"
)

// MaxOwnAddresses is the maximum number of the operator's own addresses that are monitored for DNSBL listings.
const MaxOwnAddresses = 8192

// OwnAddresses expands the operator's networks into the addresses to look up in DNSBLs. An IPv6 /64 counts as one
// address, its first. For example, 192.0.2.0/31 and 2001:db8::/63 expand to 192.0.2.0, 192.0.2.1, 2001:db8:: and
// 2001:db8:0:1::. It returns an error if there are more than MaxOwnAddresses.
func OwnAddresses(own []netip.Prefix) ([]netip.Addr, error) {
	var addrs []netip.Addr
	seen := map[netip.Addr]bool{}
	for _, network := range own {
		unitBits := network.Addr().BitLen() // prefix length of what counts as one address
		if network.Addr().Is6() && !network.IsSingleIP() {
			unitBits = max(64, network.Bits())
		}
		count := 1 << min(unitBits-network.Bits(), 30) // the limit prevents an overflow
		if len(addrs)+count > MaxOwnAddresses {
			return nil, fmt.Errorf("more than %d IP addresses to monitor (an IPv6 /64 counts as one)", MaxOwnAddresses)
		}

		addr := network.Masked().Addr()
		for range count {
			if !seen[addr] {
				seen[addr] = true
				addrs = append(addrs, addr)
			}
			addr = firstAddrAfter(netip.PrefixFrom(addr, unitBits))
		}
	}
	return addrs, nil
}

// firstAddrAfter returns the first address after the end of p.
func firstAddrAfter(p netip.Prefix) netip.Addr {
	octets := p.Addr().AsSlice()

	// Add one to the last bit of the prefix, and carry to the left.
	for i := p.Bits() - 1; i >= 0; i-- {
		mask := byte(0x80) >> (i % 8)
		octets[i/8] ^= mask
		if octets[i/8]&mask != 0 {
			break
		}
	}

	next, _ := netip.AddrFromSlice(octets)
	return next
}
