package bpf

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"os"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/bpf/internal/nettest"
	"github.com/mxshield/mxshield/bpf/internal/nic"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// No packet of a blocked source passes while a new agent changes the attach mode.
func TestModeChangeLeaksNoPackets(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct{ from, to, want Mode }{
		{from: Generic, to: Auto, want: Native},
		{from: Generic, to: Clsact, want: Clsact},
		{from: Native, to: Clsact, want: Clsact},
		{from: Native, to: TCX, want: TCX},
		{from: Clsact, to: Auto, want: Native},
		{from: Clsact, to: TCX, want: TCX},
		{from: TCX, to: Clsact, want: Clsact},
	} {
		t.Run(string(tt.from+" to "+tt.to), func(t *testing.T) {
			if tt.from == TCX || tt.to == TCX {
				requireTCX(t)
			}

			pair := newVethPair(t)
			opts := Options{Pins: testPins(t), Interfaces: []string{hostDev}, Attach: tt.from}
			s := openTestShield(t, opts)
			blockAttacker(t, s)
			must(t, s.Attach())
			s.Close()

			opts.Attach = tt.to
			s = openTestShield(t, opts)

			stop := repeatInBackground(func() error { return pair.send(attackerIP, 0) })
			must(t, s.Attach())
			must(t, stop())

			pair.checkNoLeaks(t)
			wantMode(t, s, tt.want)
		})
	}
}

// A veth that an earlier agent attached to natively is switched, without a gap, to a mode that does not slow down its
// other traffic.
func TestAutoAvoidsNativeXDPOnVeth(t *testing.T) {
	pair := newVethPair(t)
	opts := Options{Pins: testPins(t), Interfaces: []string{hostDev}}

	// By default the tests treat a veth like a real NIC.
	earlier := openTestShield(t, opts)
	blockAttacker(t, earlier)
	must(t, earlier.Attach())
	wantNote(t, wantMode(t, earlier, Native), "")
	if pair.passes(t, attackerIP) {
		t.Error("with native XDP, a packet of the blocked source passed")
	}
	earlier.Close()

	restoreVethDrawback(t)
	s := openTestShield(t, opts)
	blockAttacker(t, s)
	must(t, s.Attach())
	wantNote(t, wantMode(t, s, fallbackMode()), "segmentation offload")
	if pair.passes(t, attackerIP) {
		t.Error("in the fallback mode, a packet of the blocked source passed")
	}
}

// A tap device accepts a native program, but runs it in generic XDP. Auto also replaces an existing native attachment.
func TestAutoAvoidsXDPOnTap(t *testing.T) {
	t.Parallel()
	nettest.Enter(t)
	tap := &netlink.Tuntap{
		LinkAttrs:  netlink.LinkAttrs{Name: "tap0"},
		Mode:       netlink.TUNTAP_MODE_TAP,
		NonPersist: true,
		Flags:      netlink.TUNTAP_NO_PI,
		Queues:     1,
	}
	addErr := netlink.LinkAdd(tap)
	testenv.Require(t, testenv.KernelFeature("tap devices", addErr, os.ErrNotExist, os.ErrPermission, unix.ENODEV))
	defer tap.Fds[0].Close()
	must(t, netlink.LinkSetUp(tap))

	pins := testPins(t)
	for _, tt := range []struct{ mode, want Mode }{{Auto, fallbackMode()}, {Native, Native}, {Auto, fallbackMode()}} {
		s := openTestShield(t, Options{Pins: pins, Interfaces: []string{"tap0"}, Attach: tt.mode})
		blockAttacker(t, s)
		must(t, s.Attach())
		wantNote(t, wantMode(t, s, tt.want), "generic XDP")

		before := mustCounters(t, s).Drops()
		_, err := tap.Fds[0].Write(synPacket(attackerIP))
		must(t, err)
		eventually(t, "the attacker's packet is dropped", func() bool { return mustCounters(t, s).Drops() > before })
		s.Close()
	}
}

// Some drivers accept an MTU at which native XDP drops packets. The interface then changes its mode and keeps the MTU.
func TestAutoLeavesNativeXDPWhenMTUExceedsLimit(t *testing.T) {
	pair := newVethPair(t)
	nic.Drivers["veth"] = nic.Driver{MTU: 1500} // simulates a driver with that limit
	t.Cleanup(func() { nic.Drivers["veth"] = nic.Driver{} })

	s := openTestShield(t, Options{Interfaces: []string{hostDev}})
	blockAttacker(t, s)
	must(t, s.Attach())
	wantMode(t, s, Native)

	must(t, netlink.LinkSetMTU(pair.dev, 2000))
	must(t, s.Attach())
	wantNote(t, wantMode(t, s, fallbackMode()), "MTU 2000")

	if mtu := nettest.Link(t, hostDev).Attrs().MTU; mtu != 2000 {
		t.Errorf("the MTU is %d, want 2000", mtu)
	}
	if pair.passes(t, attackerIP) {
		t.Error("a packet of the blocked source passed")
	}

	// Follow the advice of the note.
	must(t, netlink.LinkSetMTU(pair.dev, 1500))
	must(t, s.Attach())
	wantNote(t, wantMode(t, s, Native), "")
}

// After LeaveNative, an interface switches to the fallback mode and keeps it, unless the config requests native XDP.
func TestLeaveNativeSwitchesToFallbackMode(t *testing.T) {
	t.Parallel()
	pair := newVethPair(t)
	for _, tt := range []struct {
		attach, want Mode
		wantNote     string
	}{
		{attach: Auto, want: fallbackMode(), wantNote: "native XDP was disabled"},
		{attach: Native, want: Native, wantNote: ""},
	} {
		s := openTestShield(t, Options{Interfaces: []string{hostDev}, Attach: tt.attach})
		blockAttacker(t, s)
		must(t, s.Attach())
		wantNote(t, wantMode(t, s, Native), "")

		s.LeaveNative([]string{hostDev, "gone0"})
		for range 2 {
			must(t, s.Attach())
			wantNote(t, wantMode(t, s, tt.want), tt.wantNote)
			if pair.passes(t, attackerIP) {
				t.Errorf("%s: a packet of the blocked source passed", tt.attach)
			}
			must(t, s.Detach()) // like `mxshieldctl off`; the next iteration reattaches
		}
		s.Close()
	}
}

// A tun device with the default route, as VPNs create, is protected although it has no Ethernet header.
func TestTunDeviceIsProtected(t *testing.T) {
	t.Parallel()
	nettest.Enter(t)
	tun := &netlink.Tuntap{
		LinkAttrs:  netlink.LinkAttrs{Name: "ppp0"},
		Mode:       netlink.TUNTAP_MODE_TUN,
		NonPersist: true,
		Flags:      netlink.TUNTAP_NO_PI | netlink.TUNTAP_ONE_QUEUE,
		Queues:     1,
	}
	addErr := netlink.LinkAdd(tun)
	testenv.Require(t, testenv.KernelFeature("tun devices", addErr, os.ErrNotExist, os.ErrPermission, unix.ENODEV))
	wire := tun.Fds[0]
	defer wire.Close()
	must(t, netlink.LinkSetUp(nettest.Link(t, "ppp0")))
	addDefaultRoute(t, "ppp0", 1)

	// The tc modes protect the device.
	for _, tt := range []struct{ mode, want Mode }{{Auto, fallbackMode()}, {Clsact, Clsact}} {
		mode, want := tt.mode, tt.want
		s := openTestShield(t, Options{Attach: mode, Interfaces: []string{"auto"}})
		plans, err := Plans([]string{"auto"}, mode)
		must(t, err)
		must(t, s.Attach())

		wantInterface(t, s, "ppp0")
		wantMode(t, s, want)
		if len(plans) != 1 || plans[0].Interface != "ppp0" || plans[0].Ways[0] != want {
			t.Errorf("Plans(auto, %s) = %+v, want ppp0 with %s first", mode, plans, want)
		}

		wantDrops(t, s, []string{attackerIP, legitimateIP, attackerIPv6, legitimateIPv6}, func(src string) {
			_, err := wire.Write(synPacket(src)[ethHeaderLen:])
			must(t, err)
		})
		must(t, s.Detach())
		s.Close()
	}

	// The XDP modes are rejected, with a hint.
	for _, mode := range []Mode{Native, Generic} {
		s := openTestShield(t, Options{Interfaces: []string{"ppp0"}, Attach: mode})
		wantHint(t, s.Attach(), "ppp0", "Ethernet", "attach: auto")
		_, err := Plans([]string{"ppp0"}, mode)
		wantHint(t, err, "ppp0", "Ethernet", "attach: auto")
		s.Close()
	}
}

const attackerIPv6, legitimateIPv6 = "2001:db8:bad::66", "2001:db8::5"

// wantDrops blocks the attacker's addresses, and sends a packet from each of the sources. The attacker's must be
// counted as dropped, and the others as passed.
func wantDrops(t *testing.T, s *Shield, sources []string, send func(src string)) {
	t.Helper()
	blockAttacker(t, s)
	setPermanent(t, s, "2001:db8:bad::/64", ScopeMX)

	for _, src := range sources {
		want := PassNotBlocked
		if src == attackerIP || src == attackerIPv6 {
			want = DropExact
		}

		before := mustCounters(t, s)
		send(src)
		eventually(t, src+" is counted as "+want.String(), func() bool {
			now, err := s.Counters()
			return err == nil && now[want] == before[want]+1
		})
	}
}

// Kernel tunnels are protected, including those that leave the outer header at the start of the skb.
func TestGREAnd6in4TunnelsAreProtected(t *testing.T) {
	t.Parallel()
	local, remote := net.IPv4(198, 18, 255, 1), net.IPv4(198, 18, 0, 9)
	attrs := netlink.NewLinkAttrs()
	attrs.Name = "tunnel0"

	for _, tt := range []struct {
		name    string
		proto   byte
		tunnel  netlink.Link
		header  func(inner []byte) []byte
		sources []string
	}{
		{
			name:    "gre",
			proto:   unix.IPPROTO_GRE,
			tunnel:  &netlink.Gretun{LinkAttrs: attrs, Local: local, Remote: remote},
			header:  greHeader,
			sources: []string{attackerIP, legitimateIP, attackerIPv6, legitimateIPv6},
		},
		{
			name:    "6in4",
			proto:   unix.IPPROTO_IPV6,
			tunnel:  &netlink.Sittun{LinkAttrs: attrs, Local: local, Remote: remote},
			header:  func([]byte) []byte { return nil },
			sources: []string{attackerIPv6, legitimateIPv6},
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			pair := newVethPair(t)
			addDevice(t, tt.tunnel)

			for _, mode := range []Mode{Auto, Clsact} {
				s := openTestShield(t, Options{Interfaces: []string{"tunnel0"}, Attach: mode})
				must(t, s.Attach())
				singleAttachment(t, s)

				wantDrops(t, s, tt.sources, func(src string) {
					inner := synPacket(src)[ethHeaderLen:]
					payload := append(tt.header(inner), inner...)
					_, err := unix.Write(pair.tx, pair.encapsulate(tt.proto, remote, local, payload))
					must(t, err)
				})
				must(t, s.Detach())
				s.Close()
			}
		})
	}
}

// greHeader returns the GRE header for an IPv4 or IPv6 packet.
func greHeader(inner []byte) []byte {
	const noFlags = 0
	etherType := uint16(unix.ETH_P_IPV6)
	if ipVersion := inner[0] >> 4; ipVersion == 4 {
		etherType = unix.ETH_P_IP
	}
	return binary.BigEndian.AppendUint16([]byte{noFlags, noFlags}, etherType)
}

// encapsulate returns an Ethernet frame for the mail host, with an IPv4 packet that carries the payload.
func (p *linkPair) encapsulate(proto byte, src, dst net.IP, payload []byte) []byte {
	headers := make([]byte, ethHeaderLen+ipv4HeaderLen)
	copy(headers, p.dev.Attrs().HardwareAddr)
	binary.BigEndian.PutUint16(headers[12:], unix.ETH_P_IP)

	ip := headers[ethHeaderLen:]
	ip[0] = 4<<4 | 5 // version and header length
	ip[8] = 64       // TTL
	ip[9] = proto
	binary.BigEndian.PutUint16(ip[2:], uint16(len(ip)+len(payload)))
	copy(ip[12:], src.To4())
	copy(ip[16:], dst.To4())
	nettest.SetIPv4Checksum(ip)

	return append(headers, payload...)
}

// Filters of other software are kept, and run after mxshield's filter where possible.
func TestClsactKeepsForeignFilters(t *testing.T) {
	t.Parallel()
	pair := newVethPair(t)
	index := pair.dev.Attrs().Index
	must(t, netlink.QdiscAdd(&netlink.Ingress{QdiscAttrs: netlink.QdiscAttrs{
		LinkIndex: index,
		Handle:    netlink.MakeHandle(0xffff, 0),
		Parent:    netlink.HANDLE_INGRESS,
	}}))
	opts := Options{Interfaces: []string{hostDev}, Attach: Clsact}
	s := openTestShield(t, opts)
	blockAttacker(t, s)

	// Add a filter under another name, with the first priority. Any tc program will do.
	tc, err := s.program(tcProgramPin)
	must(t, err)
	other := &netlink.BpfFilter{
		FilterAttrs: netlink.FilterAttrs{
			LinkIndex: index,
			Parent:    netlink.HANDLE_MIN_INGRESS,
			Handle:    1,
			Priority:  1,
			Protocol:  unix.ETH_P_ALL,
		},
		Fd:           tc.FD(),
		Name:         "somebody_else",
		DirectAction: true,
	}
	must(t, netlink.FilterAdd(other))

	// A repeated Attach must not add a second filter.
	for range 2 {
		must(t, s.Attach())
		if pair.passes(t, attackerIP) {
			t.Error("a packet of the blocked source passed")
		}
		if got, want := filterNames(t, index), filterName(s.builder.opts.Pins); len(got) != 2 || got[0] != want {
			t.Errorf("filters = %q, want two, with %q first", got, want)
		}
	}

	// The filter of another mxshield agent causes an error.
	opts.Pins = ""
	second := openTestShield(t, opts)
	wantHint(t, second.Attach(), hostDev, "different pin directory")

	must(t, s.Detach())
	if got := filterNames(t, index); fmt.Sprint(got) != "[somebody_else]" {
		t.Errorf("filters after Detach = %q, want only somebody_else", got)
	}
}

// A priority can be shared only with BPF filters for all protocols.
func TestLowestUsablePrioritySkipsIncompatibleFilters(t *testing.T) {
	t.Parallel()
	const ethPIPNetOrder = 0x0008
	others := []*tcFilter{
		{priority: 1, kind: "u32"},
		{priority: 2, kind: "bpf", protocol: ethPIPNetOrder},
		{priority: 3, kind: "bpf", protocol: ethPAllNetOrder},
	}
	if got := lowestUsablePriority(others); got != 3 {
		t.Errorf("lowestUsablePriority() = %d, want 3", got)
	}
}

// filterNames returns the names of the ingress filters of an interface, in the order in which they run.
func filterNames(t *testing.T, index int) (names []string) {
	t.Helper()
	all, err := listFilters(index)
	must(t, err)

	for _, f := range all {
		if f.name != "" {
			names = append(names, f.name)
		}
	}
	return names
}

// Off finds the clsact filter even if the pin directory is gone, for example after bpffs was remounted.
func TestOffFindsClsactFilterWithoutPins(t *testing.T) {
	t.Parallel()
	pair := newVethPair(t)
	s := openTestShield(t, Options{Interfaces: []string{hostDev}, Attach: Clsact})
	blockAttacker(t, s)
	must(t, s.Attach())
	s.Close()

	must(t, os.RemoveAll(s.builder.opts.Pins))
	if pair.passes(t, attackerIP) {
		t.Fatal("the filter stopped dropping when the pins were removed")
	}

	detached, err := Off(s.builder.opts.Pins+"/", withoutPurge)
	must(t, err)
	if len(detached) != 1 || detached[0].Mode != Clsact {
		t.Errorf("Off() = %+v, want one clsact filter", detached)
	}
	if !pair.passes(t, attackerIP) {
		t.Error("still dropping after Off")
	}
}

// The note is shown when the mode is already auto, so it keeps every hint except the advice to use that mode.
func TestFallbackNoteDoesNotRecommendAuto(t *testing.T) {
	t.Parallel()
	rejected := errors.New("rejected")
	for want, err := range map[string]error{
		"rejected":               withAutoHint(rejected, useAnotherMode),
		"rejected (run ethtool)": withHint(rejected, "run ethtool"),
	} {
		if got := fallbackNote([]error{err}); got != want {
			t.Errorf("fallbackNote = %q, want %q", got, want)
		}
	}
}
