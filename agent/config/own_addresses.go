package config

import (
	"fmt"
	"net/netip"

	"go4.org/netipx"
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
		// A unit is what counts as one address: an IPv4 address, an IPv6 /64, or an IPv6 network smaller than that.
		unitBits := network.Addr().BitLen()
		if network.Addr().Is6() {
			unitBits = max(64, network.Bits())
		}

		// The number of units doubles with each bit by which the network is wider than a unit.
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
			unit := netip.PrefixFrom(addr, unitBits)
			addr = netipx.PrefixLastIP(unit).Next()
		}
	}
	return addrs, nil
}
