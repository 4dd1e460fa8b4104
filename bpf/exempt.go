package bpf

import (
	"fmt"
	"math/bits"
	"net"
	"net/netip"

	"github.com/cilium/ebpf"
)

// An exempt prefix is a range of this host's own addresses that the filter does not protect: packets to it pass even if
// their source is blocked. An unfiltered listener does the same for one address and port. The programs keep both in one
// list per address family; see c/exempt.h.

// maxExemptPrefixes is the maximum number of exempt prefixes per address family. The BPF program searches them
// linearly.
const maxExemptPrefixes = 16

// CheckExempt validates a list of exempt local prefixes for [Options]. It allows 16 per address family. It rejects a /0
// prefix, which would silently disable the shield.
func CheckExempt(list []netip.Prefix) error {
	var v4, v6 int
	for _, p := range list {
		switch {
		case checkPrefix(p) != nil:
			return fmt.Errorf("exempt: %v is not a canonical CIDR range", p)
		case p.Bits() == 0:
			return withHint(fmt.Errorf("exempt: %s covers every IP address", p),
				"run `mxshieldctl off` to disable the filter instead")
		case p.Addr().Is4():
			v4++
		default:
			v6++
		}
	}

	if v4 > maxExemptPrefixes || v6 > maxExemptPrefixes {
		const message = "exempt: too many entries (%d IPv4, %d IPv6); the limit is %d of each"
		return withHint(fmt.Errorf(message, v4, v6, maxExemptPrefixes),
			"combine IP addresses into CIDR ranges")
	}
	return nil
}

// setExemptConstants writes the exempt prefixes and the unfiltered listeners into the programs' constants. It skips
// listeners without an address, whose ports setPortConstants leaves unprotected.
func setExemptConstants(spec *ebpf.CollectionSpec, prefixes []netip.Prefix, listeners ...netip.AddrPort) error {
	const anyPort = 0
	var v4 []shieldExemptV4
	var v6 []shieldExemptV6
	add := func(p netip.Prefix, port uint16) {
		addr := networkOrderWords(p.Addr().AsSlice())
		mask := networkOrderWords(net.CIDRMask(p.Bits(), p.Addr().BitLen()))
		port = bits.ReverseBytes16(port) // to network order
		if p.Addr().Is4() {
			v4 = append(v4, shieldExemptV4{Addr: addr[0], Mask: mask[0], Port: port})
		} else {
			v6 = append(v6, shieldExemptV6{Addr: addr, Mask: mask, Port: port})
		}
	}

	for _, p := range prefixes {
		add(p, anyPort)
	}
	for _, l := range listeners {
		switch addr := l.Addr(); {
		case l.Port() == anyPort: // skipped, because it would exempt all ports
		case addr.IsUnspecified(): // 0.0.0.0 or ::
			add(netip.PrefixFrom(addr, 0), l.Port())
		case addr.IsValid():
			add(netip.PrefixFrom(addr, addr.BitLen()), l.Port())
		}
	}
	if max(len(v4), len(v6)) > maxExemptPrefixes {
		return fmt.Errorf("more than %d exempt addresses and unfiltered listeners of one address family",
			maxExemptPrefixes)
	}

	// The constants are arrays of a fixed size, with separate counts.
	var slots4 [maxExemptPrefixes]shieldExemptV4
	var slots6 [maxExemptPrefixes]shieldExemptV6
	copy(slots4[:], v4)
	copy(slots6[:], v6)
	return setVariables(spec, map[string]any{
		shieldVarExemptV4:  slots4,
		shieldVarExemptV6:  slots6,
		shieldVarExemptsV4: uint32(len(v4)),
		shieldVarExemptsV6: uint32(len(v6)),
	})
}
