package bpf

import (
	"bytes"
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"unsafe"

	"github.com/cilium/ebpf"

	"github.com/mxshield/mxshield/scripts/testenv"
)

func prefixes(list ...string) (out []netip.Prefix) {
	for _, s := range list {
		out = append(out, netip.MustParsePrefix(s))
	}
	return out
}

// Packets of a blocked source pass if they are addressed to an exempt prefix, but not to the addresses on either side
// of it. Packets that pass at an earlier check keep that reason.
func TestExemptDestinationPassesBlockedSource(t *testing.T) {
	t.Parallel()
	exempt := prefixes(
		"198.18.255.7/32", "198.18.240.0/22",
		"2001:db8:25::7/128", "2001:db8:26::/47", "2001:db8:99:8000::/49",
	)
	filter := newVerdictFixtureWith(t, Options{Exempt: exempt}, testRules)
	const bad4, good4, bad6 = blockedIPv4, "198.18.0.5", "2001:db8:0:2::1" // testRules block the bad ones

	for _, tt := range []struct {
		src, dst string
		port     uint16
		want     Reason
	}{
		{bad4, "198.18.255.7", 25, PassExempt},
		{bad4, "198.18.255.7", 465, PassExempt},
		{bad4, "198.18.255.6", 25, DropExact},
		{bad4, "198.18.255.8", 25, DropExact},
		{bad4, "198.18.240.0", 25, PassExempt},
		{bad4, "198.18.243.255", 25, PassExempt},
		{bad4, "198.18.244.0", 25, DropExact},
		{bad4, "198.18.239.255", 25, DropExact},
		{"198.18.1.1", "198.18.242.1", 25, PassExempt}, // source in a blocked CIDR
		{good4, "198.18.255.7", 25, PassExempt},
		{good4, "198.18.255.8", 25, PassNotBlocked},
		{bad4, "198.18.255.7", 443, PassOtherPort},
		{bad6, "2001:db8:25::7", 25, PassExempt},
		{bad6, "2001:db8:25::8", 25, DropExact},
		{bad6, "2001:db8:26::1", 25, PassExempt},
		{bad6, "2001:db8:27:ffff::1", 587, PassExempt},
		{bad6, "2001:db8:28::", 25, DropExact},
		{bad6, "2001:db8:99:8000::1", 25, PassExempt},
		{bad6, "2001:db8:99:7fff::1", 25, DropExact},
		{bad6, "2001:db8:25::7", 443, PassOtherPort},
	} {
		filter.wantVerdict(t, tt.want, frame{src: tt.src, dst: tt.dst, port: tt.port}.bytes())
	}

	// With too many extension headers the port is unknown, but the destination can still be exempt.
	exts := destOptions(maxExtHeaders + 1)
	for dst, want := range map[string]Reason{"2001:db8:25::7": PassExempt, "2001:db8:25::8": DropExtHeaders} {
		filter.wantVerdict(t, want, frame{src: bad6, dst: dst, port: 25, exts: exts}.bytes())
	}
}

func TestUnfilteredListenerLeavesOtherAddressesAndPortsFiltered(t *testing.T) {
	t.Parallel()
	const blocked4, blocked6 = "198.18.0.2", "2001:db8:0:2::1"
	s := openTestShield(t, Options{})
	for _, p := range prefixes(blocked4+"/32", "2001:db8:0:2::/64") {
		must(t, s.Set(p, ScopeAll, noExpiry))
	}
	must(t, s.SetUnfilteredListeners([]netip.AddrPort{
		netip.MustParseAddrPort("192.0.2.99:25"),
		netip.MustParseAddrPort("[2001:db8:25::99]:25"),
		netip.MustParseAddrPort("0.0.0.0:465"),  // any IPv4 address
		netip.MustParseAddrPort("192.0.2.21:0"), // port 0 exempts nothing
	}))

	filter := newXDPFixture(t, s)
	for _, tt := range []struct {
		src, dst string
		port     uint16
		want     Reason
	}{
		{blocked4, "192.0.2.99", 25, PassExempt},
		{blocked4, "192.0.2.99", 587, DropExact},
		{blocked4, "192.0.2.21", 25, DropExact},
		{blocked4, "192.0.2.21", 465, PassExempt},
		{blocked6, "2001:db8:25::99", 25, PassExempt},
		{blocked6, "2001:db8:25::99", 465, DropExact},
		{blocked6, "2001:db8:25::21", 25, DropExact},
	} {
		if got := filter.runProgram(t, "xdp", frame{src: tt.src, dst: tt.dst, port: tt.port}.bytes()); got != tt.want {
			t.Errorf("packet to port %d of %s: got %s, want %s", tt.port, tt.dst, got, tt.want)
		}
	}

	tooMany := slices.Repeat([]netip.AddrPort{netip.MustParseAddrPort("192.0.2.99:25")}, maxExemptPrefixes+1)
	if err := s.SetUnfilteredListeners(tooMany); err == nil {
		t.Errorf("SetUnfilteredListeners accepted %d listeners, want an error", len(tooMany))
	}
}

// All exempt slots of both address families work, and one more prefix is rejected.
func TestExemptListCapacity(t *testing.T) {
	t.Parallel()
	var list []netip.Prefix
	for i := range maxExemptPrefixes {
		v4 := fmt.Sprintf("198.18.%d.0/24", 100+i)
		v6 := fmt.Sprintf("2001:db8:%x::/48", 0x100+i)
		list = append(list, prefixes(v4, v6)...)
	}
	filter := newVerdictFixtureWith(t, Options{Exempt: list}, testRules)

	for i := range maxExemptPrefixes {
		dst4 := fmt.Sprintf("198.18.%d.9", 100+i)
		filter.wantVerdict(t, PassExempt, frame{src: blockedIPv4, dst: dst4, port: 25}.bytes())
		dst6 := fmt.Sprintf("2001:db8:%x::9", 0x100+i)
		filter.wantVerdict(t, PassExempt, frame{src: "2001:db8:0:2::1", dst: dst6, port: 25}.bytes())
	}

	_, err := Open(Options{Pins: testPins(t), Exempt: append(list, prefixes("192.0.2.1/32")...)})
	wantHint(t, err, "limit is 16", "CIDR")
}

func TestCheckExemptRejectsInvalidPrefixes(t *testing.T) {
	t.Parallel()
	wantHint(t, CheckExempt(prefixes("0.0.0.0/0")), "mxshieldctl off")
	for _, p := range []netip.Prefix{
		{},
		netip.PrefixFrom(netip.MustParseAddr("192.0.2.1"), 24), // host bits are set
		netip.MustParsePrefix("::ffff:192.0.2.1/128"),
	} {
		if CheckExempt([]netip.Prefix{p}) == nil {
			t.Errorf("CheckExempt(%v) succeeded, want an error", p)
		}
	}
}

// The verifier removes the code for unused exempt slots, and the whole check if there are no exempt addresses.
func TestUnusedExemptSlotsAddNoInstructions(t *testing.T) {
	t.Parallel()
	size := func(list []netip.Prefix) int {
		s := openTestShield(t, Options{Exempt: list})
		defer s.Close()
		info, err := xdpProgram(s).Info()
		must(t, err)
		insns, err := info.Instructions()
		testenv.Require(t, testenv.KernelFeature("access to translated programs", err,
			ebpf.ErrRestrictedKernel, ebpf.ErrNotSupported))
		return len(insns)
	}

	none := size(nil)
	one := size(prefixes("198.18.255.7/32"))
	two := size(prefixes("198.18.255.7/32", "198.18.255.8/32"))
	if none >= one || one >= two {
		t.Errorf("instructions with 0, 1 and 2 prefixes = %d, %d and %d, want more for each prefix", none, one, two)
	}
	if per := two - one; one-none > 4*per {
		t.Errorf("the first prefix adds %d instructions and the second %d, want a similar cost", one-none, per)
	}
}

func TestExemptConstantsMatchCLayout(t *testing.T) {
	t.Parallel()
	spec, err := loadShield()
	must(t, err)
	for name, want := range map[string]uintptr{
		shieldVarExemptV4: unsafe.Sizeof([maxExemptPrefixes]shieldExemptV4{}),
		shieldVarExemptV6: unsafe.Sizeof([maxExemptPrefixes]shieldExemptV6{}),
	} {
		if got := spec.Variables[name].Size(); uintptr(got) != want {
			t.Errorf("%s: %d bytes, want %d", name, got, want)
		}
	}

	// The program's constants must hold the address and the mask in network order.
	must(t, setExemptConstants(spec, prefixes("198.18.255.6/31")))
	var v4 [maxExemptPrefixes]shieldExemptV4
	must(t, spec.Variables[shieldVarExemptV4].Get(&v4))
	got := unsafe.Slice((*byte)(unsafe.Pointer(&v4[0])), 8)
	if want := []byte{198, 18, 255, 6, 255, 255, 255, 254}; !bytes.Equal(got, want) {
		t.Errorf("address and mask of 198.18.255.6/31 = %v, want %v", got, want)
	}
}
