package bpf

import (
	"encoding/binary"
	"fmt"
	"net"
	"net/netip"

	"github.com/cilium/ebpf"
)

// maxExemptPrefixes is the maximum number of exempt prefixes per address family. The BPF program searches them
// linearly.
const maxExemptPrefixes = 16

// CheckExempt validates a list of exempt local prefixes for [Options]. It allows 16 per address family. It rejects a /0
// prefix, which would silently disable the shield.
func CheckExempt(list []netip.Prefix) error {
	v4, v6 := 0, 0
	for _, p := range list {
		switch {
		case !p.IsValid() || p != p.Masked() || p.Addr().Is4In6() || p.Addr().Zone() != "":
			return fmt.Errorf("exempt: %v is not a canonical CIDR range", p)
		case p.Bits() == 0:
			return withHint(fmt.Errorf("exempt: %s covers every IP address", p), "run `mxshieldctl off` to disable the filter instead")
		case p.Addr().Is4():
			v4++
		default:
			v6++
		}
	}
	if v4 > maxExemptPrefixes || v6 > maxExemptPrefixes {
		return withHint(fmt.Errorf("exempt: too many entries (%d IPv4, %d IPv6); the limit is %d of each", v4, v6, maxExemptPrefixes),
			"combine IP addresses into CIDR ranges")
	}
	return nil
}

// setExemptConstants writes the exempt prefixes into the programs' constants.
func setExemptConstants(spec *ebpf.CollectionSpec, list []netip.Prefix) error {
	var (
		v4     [maxExemptPrefixes]shieldExemptV4
		v6     [maxExemptPrefixes]shieldExemptV6
		n4, n6 uint32
	)
	words := func(b []byte, to []uint32) {
		for i := range to {
			to[i] = binary.NativeEndian.Uint32(b[4*i:]) // keeps the bytes in network order
		}
	}
	for _, p := range list {
		// Build the netmask by truncating an all-ones address to the prefix length.
		mask := net.CIDRMask(p.Bits(), p.Addr().BitLen())
		if p.Addr().Is4() {
			v4[n4] = shieldExemptV4{Addr: binary.NativeEndian.Uint32(p.Addr().AsSlice()), Mask: binary.NativeEndian.Uint32(mask)}
			n4++
		} else {
			words(p.Addr().AsSlice(), v6[n6].Addr[:])
			words(mask, v6[n6].Mask[:])
			n6++
		}
	}
	return setVariables(spec, map[string]any{shieldVarExemptV4: v4, shieldVarExemptV6: v6, shieldVarExemptsV4: n4, shieldVarExemptsV6: n6})
}
