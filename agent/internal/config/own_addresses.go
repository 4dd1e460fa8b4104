package config

import (
	"fmt"
	"net/netip"
)

// MaxOwnAddresses is the maximum number of the operator's own addresses that are monitored for DNSBL listings.
const MaxOwnAddresses = 8192

// OwnAddresses expands the given networks into the addresses to monitor, one per /64 for IPv6. It returns an error if
// there are more than MaxOwnAddresses.
func OwnAddresses(own []netip.Prefix) ([]netip.Addr, error) {
	var list []netip.Addr
	known := map[netip.Addr]bool{}
	for _, p := range own {
		step := p.Addr().BitLen()
		if p.Addr().Is6() && p.Bits() < 128 {
			step = max(64, p.Bits())
		}
		if step-p.Bits() > 13 || len(list)+1<<(step-p.Bits()) > MaxOwnAddresses {
			return nil, fmt.Errorf("more than %d IP addresses to monitor (an IPv6 /64 counts as one)", MaxOwnAddresses)
		}
		for a, i := p.Masked().Addr(), 0; i < 1<<(step-p.Bits()); i++ {
			if !known[a] {
				known[a] = true
				list = append(list, a)
			}
			a = firstAddrAfter(netip.PrefixFrom(a, step))
		}
	}
	return list, nil
}

// firstAddrAfter returns the first address after the end of p.
func firstAddrAfter(p netip.Prefix) netip.Addr {
	b := p.Addr().As16()
	bits := p.Bits()
	if p.Addr().Is4() {
		bits += 96
	}
	for i := bits - 1; i >= 0; i-- {
		b[i/8] ^= 1 << (7 - i%8)
		if b[i/8]&(1<<(7-i%8)) != 0 {
			break
		}
	}
	if p.Addr().Is4() {
		return netip.AddrFrom16(b).Unmap()
	}
	return netip.AddrFrom16(b)
}
