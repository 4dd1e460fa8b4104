package bpf

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/bpf/internal/nettest"
	"github.com/mxshield/mxshield/bpf/internal/nic"
)

// No packet of a blocked source passes while a new agent changes the attach mode.
func TestModeChangeLeaksNoPackets(t *testing.T) {
	for _, tt := range []struct{ from, to Mode }{
		{Generic, Auto}, {Generic, Clsact},
		{Native, Clsact}, {Native, TCX},
		{Clsact, Auto}, {Clsact, TCX},
		{TCX, Clsact},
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
			want := tt.to
			if tt.to == Auto {
				want = Native
			}
			wantMode(t, s, want)
		})
	}
}

// A veth that an earlier version attached to natively is switched, without a gap, to a mode that does not slow down its
// other traffic.
func TestAutoAvoidsNativeXDPOnVeth(t *testing.T) {
	pair := newVethPair(t)
	opts := Options{Pins: testPins(t), Interfaces: []string{hostDev}}
	for i, want := range []Mode{Native, fallbackMode()} {
		if i > 0 {
			restoreVethDrawback(t)
		}

		s := openTestShield(t, opts)
		blockAttacker(t, s)
		must(t, s.Attach())

		at := wantMode(t, s, want)
		if hasNote := strings.Contains(at.Note, "segmentation offload"); hasNote != (i > 0) {
			t.Errorf("%s: note = %q, want a mention of segmentation offload: %t", want, at.Note, i > 0)
		}
		if pair.passes(t, attackerIP) {
			t.Errorf("%s: a packet of the blocked source passed", want)
		}
		s.Close()
	}
}

// Some drivers accept an MTU at which native XDP drops packets. The interface then changes its mode and keeps the MTU.
func TestAutoLeavesNativeXDPWhenMTUExceedsLimit(t *testing.T) {
	pair := newVethPair(t)
	nic.Drivers["veth"] = nic.Driver{MTU: 1500}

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
	pair := newVethPair(t)
	for _, tt := range []struct{ attach, want Mode }{{Auto, fallbackMode()}, {Native, Native}} {
		s := openTestShield(t, Options{Interfaces: []string{hostDev}, Attach: tt.attach})
		blockAttacker(t, s)
		must(t, s.Attach())
		wantNote(t, wantMode(t, s, Native), "")

		s.LeaveNative([]string{hostDev, "gone0"})
		for range 2 {
			must(t, s.Attach())
			at := wantMode(t, s, tt.want)
			if hasNote := strings.Contains(at.Note, "native XDP was disabled"); hasNote != (tt.want != Native) {
				t.Errorf("%s: note = %q, want a mention of disabled native XDP only in the fallback mode",
					tt.attach, at.Note)
			}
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
	nettest.Enter(t)
	tun := &netlink.Tuntap{
		LinkAttrs:  netlink.LinkAttrs{Name: "ppp0"},
		Mode:       netlink.TUNTAP_MODE_TUN,
		NonPersist: true,
		Flags:      netlink.TUNTAP_NO_PI | netlink.TUNTAP_ONE_QUEUE,
		Queues:     1,
	}
	if err := netlink.LinkAdd(tun); err != nil {
		t.Skip("skipped: cannot make a tun device:", err)
	}
	wire := tun.Fds[0]
	defer wire.Close()
	must(t, netlink.LinkSetUp(nettest.Link(t, "ppp0")))
	defaultRoute(t, "ppp0", 1)

	for _, mode := range []Mode{Auto, Clsact} {
		s := openTestShield(t, Options{Attach: mode, Interfaces: []string{"auto"}})
		plans, err := Plans([]string{"auto"}, mode)
		must(t, err)
		must(t, s.Attach())

		want := Clsact
		if mode == Auto {
			want = fallbackMode()
		}
		wantInterface(t, s, "ppp0")
		wantMode(t, s, want)
		if len(plans) != 1 || plans[0].Interface != "ppp0" || plans[0].Ways[0] != want {
			t.Errorf("Plans(auto, %s) = %+v, want ppp0 with %s first", mode, plans, want)
		}

		wantDrops(t, s, []string{attackerIP, legitimateIP, attackerIPv6, legitimateIPv6}, func(src string) {
			_, err := wire.Write(frame{src: src, port: 25}.bytes()[14:])
			must(t, err)
		})
		must(t, s.Detach())
		s.Close()
	}

	for _, mode := range []Mode{Native, Generic} {
		s := openTestShield(t, Options{Interfaces: []string{"ppp0"}, Attach: mode})
		wantHint(t, s.Attach(), "ppp0", "Ethernet", "attach: auto")
		_, err := Plans([]string{"ppp0"}, mode)
		wantHint(t, err, "ppp0", "Ethernet", "attach: auto")
		s.Close()
	}
}

const attackerIPv6, legitimateIPv6 = "2001:db8:bad::66", "2001:db8::5"

// wantDrops checks that packets of blocked sources are dropped, and others counted as passed.
func wantDrops(t *testing.T, s *Shield, sources []string, send func(src string)) {
	t.Helper()
	blockAttacker(t, s)
	must(t, s.Set(netip.MustParsePrefix("2001:db8:bad::/64"), ScopeMX, time.Time{}))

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
					inner := frame{src: src, port: 25}.bytes()[14:]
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
	if inner[0]>>4 == 4 {
		return []byte{0, 0, 0x08, 0x00}
	}
	return []byte{0, 0, 0x86, 0xdd}
}

// encapsulate returns an Ethernet frame for the mail host, with an IPv4 packet that carries the payload.
func (p *linkPair) encapsulate(proto byte, src, dst net.IP, payload []byte) []byte {
	headers := make([]byte, 14+20)
	copy(headers, p.dev.Attrs().HardwareAddr)
	binary.BigEndian.PutUint16(headers[12:], unix.ETH_P_IP)

	ip := headers[14:]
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

	// A priority can be shared only with BPF filters for all protocols.
	others := []*tcFilter{
		{priority: 1, kind: "u32"},
		{priority: 2, kind: "bpf", protocol: 8},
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
	pair := newVethPair(t)
	s := openTestShield(t, Options{Interfaces: []string{hostDev}, Attach: Clsact})
	blockAttacker(t, s)
	must(t, s.Attach())
	s.Close()

	must(t, os.RemoveAll(s.builder.opts.Pins))
	if pair.passes(t, attackerIP) {
		t.Fatal("the filter stopped dropping when the pins were removed")
	}

	detached, err := Off(s.builder.opts.Pins+"/", false)
	must(t, err)
	if len(detached) != 1 || detached[0].Mode != Clsact {
		t.Errorf("Off() = %+v, want one clsact filter", detached)
	}
	if !pair.passes(t, attackerIP) {
		t.Error("still dropping after Off")
	}
}

func TestFallbackNoteDoesNotRecommendAuto(t *testing.T) {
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
