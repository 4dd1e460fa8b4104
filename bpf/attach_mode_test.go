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
)

// No packet of a blocked source passes while a new agent changes the attach mode.
func TestModeChangeLeaksNoPackets(t *testing.T) {
	for _, c := range []struct{ from, to Mode }{
		{Generic, Auto}, {Generic, Clsact}, {Native, Clsact}, {Clsact, Auto}, {Native, TCX}, {TCX, Clsact}, {Clsact, TCX},
	} {
		t.Run(string(c.from+" to "+c.to), func(t *testing.T) {
			if (c.from == TCX || c.to == TCX) && !haveTCX() {
				t.Skip("skipped: tcx needs kernel 6.6")
			}
			w := newVethPair(t)
			opts := Options{Pins: testPins(t), Interfaces: []string{hostDev}, Attach: c.from}
			s := openTestShield(t, opts)
			blockAttacker(t, s)
			must(t, s.Attach())
			s.Close()
			opts.Attach = c.to
			s = openTestShield(t, opts)

			stop := make(chan struct{})
			sent := make(chan error, 1)
			go func() {
				for {
					select {
					case <-stop:
						sent <- nil
						return
					default:
					}
					if err := w.send(attackerIP, 0); err != nil {
						sent <- err
						return
					}
				}
			}()
			must(t, s.Attach())
			close(stop)
			must(t, <-sent)
			w.checkNoLeaks(t)
			want := c.to
			if c.to == Auto {
				want = Native
			}
			if at := singleAttachment(t, s); at.Mode != want {
				t.Errorf("%+v", at)
			}
		})
	}
}

// A veth that an earlier version attached to natively is switched, without a gap, to a mode that does not slow down its
// other traffic.
func TestAutoAvoidsNativeXDPOnVeth(t *testing.T) {
	w := newVethPair(t)
	opts := Options{Pins: testPins(t), Interfaces: []string{hostDev}}
	for i, want := range []Mode{Native, fallbackMode()} {
		if i > 0 {
			restoreVethDrawback(t)
		}
		s := openTestShield(t, opts)
		blockAttacker(t, s)
		must(t, s.Attach())
		if at := singleAttachment(t, s); at.Mode != want || strings.Contains(at.Note, "segmentation offload") != (i > 0) {
			t.Errorf("%+v, want %s", at, want)
		}
		if w.passes(t, attackerIP) {
			t.Errorf("%s: a packet of the blocked source passed", want)
		}
		s.Close()
	}
}

func TestAutoUsesNativeXDPOnlyWhereItIsKnownToBeSafe(t *testing.T) {
	for _, c := range []struct {
		d      nicSettings
		native bool
		reason string
	}{
		{nicSettings{driver: "virtio_net", mtu: 1500}, true, ""},
		{nicSettings{driver: "virtio_net", mtu: 3487}, kernelAtLeast(6, 3), "ip link set dev eth0 mtu 3486"},
		{nicSettings{driver: "virtio_net", mtu: 1500, lacksMergeableBuffers: true}, false, "mrg_rxbuf=on"},
		{nicSettings{driver: "mlx5_core", mtu: 9000}, kernelAtLeast(6, 4), "MTU 9000"},
		{nicSettings{driver: "igb", mtu: 1500}, true, ""},
		{nicSettings{driver: "igc", mtu: 1500}, kernelAtLeast(7, 2), "link down"},
		{nicSettings{driver: "ena", mtu: 9001, channels: 2, maxChannels: 2}, false, "mtu 3498 && ethtool -L eth0 combined 1"},
		{nicSettings{driver: "vif", mtu: 1500}, false, "xen-netfront"},
		{nicSettings{driver: "sfc", mtu: 1500}, false, "not known to be safe with the driver sfc"},
		{nicSettings{mtu: 1500}, false, "not known to be safe"},
	} {
		c.d.name = "eth0"
		got := c.d.nativeDrawback()
		if c.native != (got == "") || !c.native && !strings.Contains(got, c.reason) {
			t.Errorf("%+v: drawback %q; want native XDP: %v, or else %q", c.d, got, c.native, c.reason)
		}
	}
}

// Some drivers accept an MTU at which native XDP drops packets. The interface then changes its mode and keeps the MTU.
func TestAutoLeavesNativeXDPWhenMTUExceedsLimit(t *testing.T) {
	w := newVethPair(t)
	drivers["veth"] = driver{mtu: 1500}
	t.Cleanup(func() { drivers["veth"] = driver{} })
	s := openTestShield(t, Options{Interfaces: []string{hostDev}})
	blockAttacker(t, s)
	must(t, s.Attach())
	if at := singleAttachment(t, s); at.Mode != Native {
		t.Fatalf("%+v", at)
	}
	must(t, netlink.LinkSetMTU(w.dev, 2000))
	must(t, s.Attach())
	if at := singleAttachment(t, s); at.Mode != fallbackMode() || !strings.Contains(at.Note, "MTU 2000") {
		t.Errorf("%+v", at)
	}
	if mtu := mustLinkByName(t, hostDev).Attrs().MTU; mtu != 2000 {
		t.Errorf("the MTU is %d, want 2000", mtu)
	}
	if w.passes(t, attackerIP) {
		t.Error("a packet of the blocked source passed")
	}
	must(t, netlink.LinkSetMTU(w.dev, 1500))
	must(t, s.Attach())
	if at := singleAttachment(t, s); at.Mode != Native || at.Note != "" {
		t.Errorf("after following the advice: %+v", at)
	}
}

// After LeaveNative, an interface switches to the fallback mode and keeps it, unless the config requests native XDP.
func TestLeaveNativeSwitchesToFallbackMode(t *testing.T) {
	w := newVethPair(t)
	for _, c := range []struct{ attach, want Mode }{{Auto, fallbackMode()}, {Native, Native}} {
		s := openTestShield(t, Options{Interfaces: []string{hostDev}, Attach: c.attach})
		blockAttacker(t, s)
		must(t, s.Attach())
		if at := singleAttachment(t, s); at.Mode != Native || at.Note != "" {
			t.Fatalf("%+v", at)
		}
		s.LeaveNative([]string{hostDev, "gone0"})
		for range 2 {
			must(t, s.Attach())
			if at := singleAttachment(t, s); at.Mode != c.want || strings.Contains(at.Note, "native XDP was disabled") != (c.want != Native) {
				t.Errorf("%s: %+v", c.attach, at)
			}
			if w.passes(t, attackerIP) {
				t.Errorf("%s: a packet of the blocked source passed", c.attach)
			}
			must(t, s.Detach()) // like `mxshieldctl off`; the next iteration reattaches
		}
		s.Close()
	}
}

// checkNoLeaks sends a marker packet from a legitimate source and fails if a blocked packet arrived before it.
func (w *testLink) checkNoLeaks(t *testing.T) {
	t.Helper()
	const mark = 1 << 30
	for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline); {
		must(t, w.send(legitimateIP, mark))
		for {
			src, seq, ok := w.receive(200 * time.Millisecond)
			if ok && src.String() == attackerIP {
				t.Fatal("a packet of the blocked source passed during the change")
			}
			if ok && src.String() == legitimateIP && seq == mark {
				return
			}
			if !ok {
				break
			}
		}
	}
	t.Fatal("packets of the legitimate source do not arrive")
}

// A tun device with the default route, as VPNs create, is protected although it has no Ethernet header.
func TestTunDeviceIsProtected(t *testing.T) {
	enterNewNS(t)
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
	must(t, netlink.LinkSetUp(mustLinkByName(t, "ppp0")))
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
		if at := singleAttachment(t, s); at.Interface != "ppp0" || at.Mode != want || len(plans) != 1 || plans[0].Interface != "ppp0" || plans[0].Ways[0] != want {
			t.Errorf("%s: %+v, planned %+v", mode, at, plans)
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
		before, err := s.Counters()
		must(t, err)
		send(src)
		eventually(t, src+" is counted as "+want.String(), func() bool {
			now, err := s.Counters()
			return err == nil && now[want] == before[want]+1
		})
	}
}

// Kernel tunnels are protected, including those that leave the outer header at the start of the skb.
func TestGREAnd6in4TunnelsAreProtected(t *testing.T) {
	const remote = "198.18.0.9"
	for _, c := range []struct {
		name    string
		proto   byte
		make    func(a netlink.LinkAttrs, local, remote net.IP) netlink.Link
		head    func(inner []byte) []byte
		sources []string
	}{
		{"gre", 47, func(a netlink.LinkAttrs, local, remote net.IP) netlink.Link {
			return &netlink.Gretun{LinkAttrs: a, Local: local, Remote: remote}
		}, func(inner []byte) []byte {
			if inner[0]>>4 == 4 {
				return []byte{0, 0, 0x08, 0x00}
			}
			return []byte{0, 0, 0x86, 0xdd}
		}, []string{attackerIP, legitimateIP, attackerIPv6, legitimateIPv6}},
		{"6in4", 41, func(a netlink.LinkAttrs, local, remote net.IP) netlink.Link {
			return &netlink.Sittun{LinkAttrs: a, Local: local, Remote: remote}
		}, func([]byte) []byte { return nil }, []string{attackerIPv6, legitimateIPv6}},
	} {
		t.Run(c.name, func(t *testing.T) {
			w := newVethPair(t)
			a := netlink.NewLinkAttrs()
			a.Name = "tunnel0"
			addDevice(t, c.make(a, net.IPv4(198, 18, 255, 1), net.ParseIP(remote)))
			for _, mode := range []Mode{Auto, Clsact} {
				s := openTestShield(t, Options{Interfaces: []string{"tunnel0"}, Attach: mode})
				must(t, s.Attach())
				singleAttachment(t, s)
				wantDrops(t, s, c.sources, func(src string) {
					inner := frame{src: src, port: 25}.bytes()[14:]
					b := append(c.head(inner), inner...)
					outer := make([]byte, 14+20, 14+20+len(b))
					copy(outer, w.dev.Attrs().HardwareAddr)
					outer[12], outer[13] = 0x08, 0x00
					ip := outer[14:]
					ip[0], ip[8], ip[9] = 0x45, 64, c.proto
					binary.BigEndian.PutUint16(ip[2:], uint16(20+len(b)))
					copy(ip[12:], net.ParseIP(remote).To4())
					copy(ip[16:], []byte{198, 18, 255, 1})
					sum := uint32(0)
					for i := 0; i < 20; i += 2 {
						sum += uint32(binary.BigEndian.Uint16(ip[i:]))
					}
					binary.BigEndian.PutUint16(ip[10:], ^uint16(sum+sum>>16))
					_, err := unix.Write(w.tx, append(outer, b...))
					must(t, err)
				})
				must(t, s.Detach())
				s.Close()
			}
		})
	}
}

// Filters of other software are kept, and run after mxshield's filter where possible.
func TestClsactKeepsForeignFilters(t *testing.T) {
	w := newVethPair(t)
	index := w.dev.Attrs().Index
	must(t, netlink.QdiscAdd(&netlink.Ingress{QdiscAttrs: netlink.QdiscAttrs{LinkIndex: index, Handle: netlink.MakeHandle(0xffff, 0), Parent: netlink.HANDLE_INGRESS}}))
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
		if w.passes(t, attackerIP) {
			t.Error("a packet of the blocked source passed")
		}
		if all, err := listFilters(index); err != nil || len(filterNames(all)) != 2 || filterNames(all)[0] != filterName(s.builder.opts.Pins) {
			t.Errorf("filters: %q, %v", filterNames(all), err)
		}
	}
	// The filter of another mxshield agent causes an error.
	opts.Pins = ""
	second := openTestShield(t, opts)
	wantHint(t, second.Attach(), hostDev, "different pin directory")
	must(t, s.Detach())
	if all, err := listFilters(index); err != nil || fmt.Sprint(filterNames(all)) != "[somebody_else]" {
		t.Errorf("after detaching: %q, %v", filterNames(all), err)
	}
	if f := lowestUsablePriority([]*tcFilter{{priority: 1, kind: "u32"}, {priority: 2, kind: "bpf", protocol: 8}, {priority: 3, kind: "bpf", protocol: ethPAllNetOrder}}); f != 3 {
		t.Errorf("priority %d", f)
	}
}

func filterNames(all []*tcFilter) (names []string) {
	for _, f := range all {
		if f.name != "" {
			names = append(names, f.name)
		}
	}
	return names
}

// Off finds the clsact filter even if the pin directory is gone, for example after bpffs was remounted.
func TestOffFindsClsactFilterWithoutPins(t *testing.T) {
	w := newVethPair(t)
	s := openTestShield(t, Options{Interfaces: []string{hostDev}, Attach: Clsact})
	blockAttacker(t, s)
	must(t, s.Attach())
	s.Close()
	must(t, os.RemoveAll(s.builder.opts.Pins))
	if w.passes(t, attackerIP) {
		t.Fatal("the filter stopped dropping when the pins were removed")
	}
	detached, err := Off(s.builder.opts.Pins+"/", false)
	if err != nil || len(detached) != 1 || detached[0].Mode != Clsact {
		t.Errorf("%+v, %v", detached, err)
	}
	if !w.passes(t, attackerIP) {
		t.Error("still dropping after Off")
	}
}

// These drivers cannot run here, so the cases use the limits and errors from their source code.
func TestDriverRejectionIsDiagnosed(t *testing.T) {
	for _, c := range []struct {
		d               nicSettings
		err             error
		cause, commands string
	}{
		{nicSettings{driver: "ena", mtu: 9001, channels: 8, maxChannels: 8}, unix.EINVAL, "MTU 9001", "`ip link set dev eth0 mtu 3498 && ethtool -L eth0 combined 4`"},
		{nicSettings{driver: "ena", mtu: 1500, channels: 8, maxChannels: 8}, unix.EINVAL, "8 of 8 channels", "`ethtool -L eth0 combined 4`"},
		{nicSettings{driver: "ena", mtu: 1500, channels: 1, maxChannels: 1}, unix.EINVAL, "instance type", ""},
		{nicSettings{driver: "hv_netvsc", mtu: 1500, lro: true}, unix.EOPNOTSUPP, "LRO", "`ethtool -K eth0 lro off`"},
		{nicSettings{driver: "hv_netvsc", mtu: 1500, lro: true}, unix.ENODEV, "", ""},
		{nicSettings{driver: "gve", mtu: 8896, lro: true, rxQueues: 8, txQueues: 8, maxTXQueues: 8}, unix.EOPNOTSUPP, "LRO", "`ip link set dev eth0 mtu 2032 && ethtool -K eth0 lro off && ethtool -L eth0 rx 4 tx 4`"},
		{nicSettings{driver: "gve", mtu: 1460, rxQueues: 8, txQueues: 8, maxTXQueues: 16}, unix.EOPNOTSUPP, "rx-gro-hw", "`ethtool -K eth0 rx-gro-hw off`"},
		{nicSettings{driver: "gve", mtu: 1460, rxQueues: 2, txQueues: 4, maxTXQueues: 16}, unix.EINVAL, "RX 2, TX 4", "`ethtool -L eth0 rx 2 tx 2`"},
		{nicSettings{driver: "virtio_net", mtu: 1500}, unix.EOPNOTSUPP, "the hypervisor", "ctrl_guest_offloads=on"},
		{nicSettings{driver: "sfc", mtu: 9000}, unix.EINVAL, "MTU 9000", "`ip link set dev eth0 mtu 1500`"},
		{nicSettings{driver: "virtio_net", mtu: 1500, channels: 4, maxChannels: 4}, unix.ENOMEM, "4 of 4", "`ethtool -L eth0 combined 2`"},
		{nicSettings{driver: "ixgbe", mtu: 9000}, unix.EINVAL, "MTU 9000", "`ip link set dev eth0 mtu 3046`"},
		{nicSettings{driver: "bridge", mtu: 1500}, unix.EOPNOTSUPP, "", ""},
		// These cases predict a rejection before any attempt to attach.
		{nicSettings{driver: "ena", mtu: 1500, channels: 2, maxChannels: 2}, nil, "2 of 2 channels", "`ethtool -L eth0 combined 1`"},
		{nicSettings{driver: "virtio_net", mtu: 1500, channels: 2, maxChannels: 2}, nil, "", ""},
		{nicSettings{driver: "gve", mtu: 1460, rxQueues: 2, txQueues: 2, maxTXQueues: 4}, nil, "", ""},
		{nicSettings{driver: "sfc", mtu: 9000}, nil, "", ""},
	} {
		c.d.name = "eth0"
		cause, commands := c.d.diagnoseRejection(c.err)
		if !strings.Contains(cause, c.cause) || (cause == "") != (c.cause == "") || cause != "" && !strings.Contains(commands, c.commands) {
			t.Errorf("%+v: %q, %q", c.d, cause, commands)
		}
	}
}

func TestPredictedRejectionDependsOnVersions(t *testing.T) {
	for _, c := range []struct {
		d                  nicSettings
		mtu, channels, lro bool
	}{
		{d: nicSettings{driver: "ena", version: "6.17.0-1-aws", mtu: 9001}, mtu: true, channels: true},
		{d: nicSettings{driver: "ena", version: "2.13.3g", mtu: 9001}, mtu: true, channels: true},
		{d: nicSettings{driver: "ena", version: "2.14.0g", mtu: 9001}, mtu: !kernelAtLeast(5, 18), channels: true},
		{d: nicSettings{driver: "ena", version: "2.17.0g", mtu: 9001}, mtu: !kernelAtLeast(5, 18)},
		{d: nicSettings{driver: "hv_netvsc", mtu: 3506, lro: true}, lro: !kernelAtLeast(7, 3)},
		{d: nicSettings{driver: "hv_netvsc", mtu: 3507}, mtu: true},
	} {
		c.d.channels, c.d.maxChannels = 8, 8
		cause, _ := c.d.diagnoseRejection(nil)
		for word, want := range map[string]bool{"MTU": c.mtu, "channels": c.channels, "LRO": c.lro} {
			if strings.Contains(cause, word) != want {
				t.Errorf("%+v: got %q; mention of %s: want %v", c.d, cause, word, want)
			}
		}
	}
}

func TestReadNICSettings(t *testing.T) {
	enterNewNS(t)
	must(t, netlink.LinkAdd(&netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: "a0", MTU: 1400}, PeerName: "a1"}))
	d := readNICSettings(mustLinkByName(t, "a0"))
	if d.driver != "veth" || d.version == "" || d.mtu != 1400 || d.name != "a0" || d.lro {
		t.Errorf("%+v", d)
	}
}

func TestRetryDumpRepeatsInterruptedDump(t *testing.T) {
	tries := 0
	got, err := retryDump(func() (int, error) {
		tries++
		if tries < 4 {
			return tries, fmt.Errorf("%w: partly", netlink.ErrDumpInterrupted)
		}
		return tries, nil
	})
	if got != 4 || err != nil {
		t.Errorf("%d, %v", got, err)
	}
	if _, err := retryDump(func() (int, error) { return 0, netlink.ErrDumpInterrupted }); !errors.Is(err, netlink.ErrDumpInterrupted) {
		t.Errorf("dump that is always interrupted: %v", err)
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
