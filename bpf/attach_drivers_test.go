package bpf

import (
	"bytes"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"runtime"
	"slices"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/bpf/internal/iface"
	"github.com/mxshield/mxshield/bpf/internal/kernel"
	"github.com/mxshield/mxshield/bpf/internal/nettest"
)

// Real drivers differ in when they lose an XDP program, and in which packets they drop because of it. scripts/kernels
// boots machines with the NICs and sets MXSHIELD_TEST_CARDS. The test does not touch real NICs anywhere else.
func TestRealDriversKeepDroppingAfterNICChanges(t *testing.T) {
	requireEmulatedNICs(t)

	for _, tt := range []struct {
		name         string
		index        int // index in testedNICs in scripts/kernels
		mtu          int
		startsNative bool // an earlier agent has attached natively
		wantNative   bool
	}{
		{name: "vmxnet3", index: 0, mtu: 1500},
		{name: "vmxnet3 after native XDP", index: 0, mtu: 1500, startsNative: kernel.AtLeast(6, 6)},
		{name: "virtio_net", index: 1, mtu: 1500, wantNative: true},
		{name: "virtio_net with jumbo frames", index: 1, mtu: 9000, wantNative: kernel.AtLeast(6, 3)},
		{name: "virtio_net without mergeable buffers", index: 2, mtu: 1500},
		{name: "igb", index: 3, mtu: 1500},
		{name: "igb with jumbo frames", index: 3, mtu: 9000},
	} {
		t.Run(tt.name, func(t *testing.T) {
			pair := newNICPair(t, emulatedNIC(t, tt.index, testedEnd), emulatedNIC(t, tt.index, peerEnd))
			must(t, pair.setMTU(t, tt.mtu))

			opts := Options{Pins: testPins(t), Interfaces: []string{pair.dev.Attrs().Name}}
			largeMTU := 9000
			if tt.startsNative {
				largeMTU = 1500 // the emulated NIC loses jumbo frames once native XDP has been attached
				old := openTestShield(t, Options{Pins: opts.Pins, Interfaces: opts.Interfaces, Attach: Native})
				must(t, old.Attach())
				if at := singleAttachment(t, old); at.Mode != Native || at.Note == "" {
					t.Errorf("attachment = %+v, want native XDP with a note", at)
				}
				old.Close()
			}

			s := openTestShield(t, opts)
			blockAttacker(t, s)
			must(t, s.Attach())

			at := singleAttachment(t, s)
			if isNative := at.Mode == Native; isNative != tt.wantNative {
				t.Errorf("attachment = %+v, want native XDP: %t", at, tt.wantNative)
			}
			if hasNote := at.Note != ""; hasNote == tt.wantNative {
				t.Errorf("attachment = %+v, want a note only in a fallback mode", at)
			}
			checkFilterAcrossNICChanges(t, pair, s, largeMTU)
		})
	}
}

func requireEmulatedNICs(t *testing.T) {
	t.Helper()
	if os.Getenv("MXSHIELD_TEST_CARDS") == "" {
		t.Skip("needs an emulated machine (sudo make kernels)")
	}
	requireBPF(t)
}

func TestAutoKeepsCarrierOfIgb(t *testing.T) {
	requireEmulatedNICs(t)
	pair := newNICPair(t, emulatedNIC(t, 3, testedEnd), emulatedNIC(t, 3, peerEnd))
	must(t, pair.setMTU(t, 1500)) // other tests leave another MTU
	name := pair.dev.Attrs().Name
	opts := Options{Pins: testPins(t), Interfaces: []string{name}}

	var s *Shield
	start := func() {
		s = openTestShield(t, opts)
		must(t, s.Attach())
	}
	carrierLosses := func() string {
		count, err := os.ReadFile("/sys/class/net/" + name + "/carrier_down_count")
		must(t, err)
		return string(count)
	}

	for _, step := range []struct {
		what     string
		do       func()
		wantLoss bool
	}{
		{"start", start, false},
		{"stop", func() { s.Close() }, false},
		{"restart", start, false},
		{"off", func() { must(t, s.Detach()) }, false},
		{"on", func() { must(t, s.Attach()) }, false},
		{"second stop", func() { s.Close() }, false},
		{"attach: native", func() { leaveNativeLink(t, opts) }, true},
		{"start with a native link", start, false},
		{"table growth", func() { forceNewGeneration(t, s) }, false},
		{"filtering", func() {
			if pair.passes(t, attackerIP) {
				t.Error("with native XDP, a packet of the blocked source passed")
			}
		}, false},
		{"off with a native link", func() { must(t, s.Detach()) }, true},
		{"second on", func() { must(t, s.Attach()) }, false},
	} {
		eventually(t, "the link is up", func() bool {
			return nettest.Link(t, name).Attrs().RawFlags&unix.IFF_LOWER_UP != 0
		})
		before := carrierLosses()
		step.do()
		if isLost := carrierLosses() != before; isLost != step.wantLoss {
			t.Errorf("%s: the carrier was lost: %t, want %t", step.what, isLost, step.wantLoss)
		}
	}
}

// Before Linux 6.3, virtio_net accepts a large MTU while a program is attached, and then rejects the next program.
func TestStartAfterMTUOfVirtioWasRaised(t *testing.T) {
	requireEmulatedNICs(t)
	pair := newNICPair(t, emulatedNIC(t, 1, testedEnd), emulatedNIC(t, 1, peerEnd))
	opts := Options{Pins: testPins(t), Interfaces: []string{pair.dev.Attrs().Name}}
	must(t, pair.setMTU(t, 1500))
	leaveNativeLink(t, opts)
	must(t, pair.setMTU(t, 9000))

	want := Native
	if !kernel.AtLeast(6, 3) {
		want = Clsact
	}
	s := openTestShield(t, opts)
	must(t, s.Attach())
	wantMode(t, s, want)

	if pair.passes(t, attackerIP) {
		t.Error("a packet of the blocked source passed")
	}
	if err := pair.transfer(t); err != nil {
		t.Errorf("transfer to another port: %v", err)
	}
}

// These are the last bytes of the MAC addresses of a NIC under test and of its peer.
const testedEnd, peerEnd = 1, 2

// emulatedNIC returns one end of the link with the given index.
func emulatedNIC(t *testing.T, index, end int) netlink.Link {
	t.Helper()
	links, err := iface.All()
	must(t, err)

	mac := fmt.Sprintf("52:54:00:00:%02x:%02x", index, end)
	i := slices.IndexFunc(links, func(l netlink.Link) bool { return l.Attrs().HardwareAddr.String() == mac })
	if i < 0 {
		t.Skip("skipped: this kernel has no driver for the NIC")
	}
	return links[i]
}

// checkFilterAcrossNICChanges resets a NIC and changes its MTU. A blocked source must stay blocked on port 25, and its
// transfers to another port must arrive whole.
func checkFilterAcrossNICChanges(t *testing.T, pair *linkPair, s *Shield, largeMTU int) {
	t.Helper()
	for _, step := range []struct {
		what string
		do   func() error
	}{
		{"attached", func() error { return nil }},
		{"down and up", func() error { return netlink.LinkSetDown(pair.dev) }},
		{"MTU 1400", func() error { return pair.setMTU(t, 1400) }},
		{fmt.Sprint("MTU ", largeMTU), func() error { return pair.setMTU(t, largeMTU) }},
	} {
		if err := step.do(); err != nil {
			t.Fatalf("step %q failed: %v", step.what, err)
		}

		pair.bringUpNIC(t)
		if pair.passes(t, attackerIP) {
			t.Errorf("%s: a packet of the blocked source passed", step.what)
		}

		must(t, s.Attach()) // as the agent does after each change of an interface
		pair.bringUpNIC(t)
		if err := pair.transfer(t); err != nil {
			t.Errorf("%s: transfer to another port: %v", step.what, err)
		}
		t.Logf("%s: attached as %+v", step.what, singleAttachment(t, s))
	}

	must(t, s.Detach())
	pair.bringUpNIC(t)
	if !pair.passes(t, attackerIP) {
		t.Error("still dropping after Detach")
	}
}

// setMTU changes the MTU of the NIC and then of its peer.
func (p *linkPair) setMTU(t *testing.T, mtu int) error {
	t.Helper()
	if err := netlink.LinkSetMTU(p.dev, mtu); err != nil {
		return err
	}
	must(t, netns.Set(p.attacker))
	defer func() { must(t, netns.Set(p.host)) }()
	return netlink.LinkSetMTU(p.peer, mtu)
}

// transfer sends two megabytes over TCP from the blocked source to an unprotected port, and compares what arrives.
func (p *linkPair) transfer(t *testing.T) error {
	t.Helper()
	listener, err := net.Listen("tcp4", nicIP+":0")
	must(t, err)
	defer listener.Close()

	must(t, netns.Set(p.attacker))
	client, err := net.DialTimeout("tcp4", listener.Addr().String(), time.Minute)
	must(t, netns.Set(p.host))
	if err != nil {
		return err
	}
	defer client.Close()

	sent := make([]byte, 2<<20)
	_, _ = rand.NewChaCha8([32]byte{}).Read(sent)
	go func() {
		_, _ = client.Write(sent) // a failure shows as missing data
		client.Close()
	}()

	server, err := listener.Accept()
	must(t, err)
	defer server.Close()
	must(t, server.SetDeadline(time.Now().Add(time.Minute)))
	received, err := io.ReadAll(server)
	if !bytes.Equal(received, sent) {
		return fmt.Errorf("received %d bytes that differ from the %d sent: %v", len(received), len(sent), err)
	}
	return nil
}

const nicIP = "198.18.255.1"

// newNICPair is like newVethPair but uses real NICs. The peer moves to the attacker's namespace until the test ends.
func newNICPair(t *testing.T, dev, peer netlink.Link) *linkPair {
	t.Helper()
	runtime.LockOSThread() // never unlocked, so the thread exits with the goroutine
	host, err := netns.Get()
	must(t, err)

	pair := &linkPair{host: host, attacker: nettest.NewNamespace(t), dev: dev}
	must(t, netns.Set(host))
	must(t, netlink.LinkSetNsFd(peer, int(pair.attacker)))

	addr, err := netlink.ParseAddr(nicIP + "/16")
	must(t, err)
	must(t, netlink.AddrAdd(dev, addr))

	must(t, netns.Set(pair.attacker))
	movedPeer := nettest.Link(t, peer.Attrs().Name)
	pair.peer = movedPeer
	peerAddr, err := netlink.ParseAddr(attackerIP + "/16")
	must(t, err)
	must(t, netlink.AddrAdd(movedPeer, peerAddr))
	must(t, netlink.LinkSetUp(movedPeer))

	pair.tx, err = unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, 0)
	must(t, err)
	must(t, unix.Bind(pair.tx, &unix.SockaddrLinklayer{Ifindex: movedPeer.Attrs().Index}))

	must(t, netns.Set(host))
	pair.rx, err = unix.Socket(unix.AF_INET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.IPPROTO_TCP)
	must(t, err)
	pair.bringUpNIC(t)

	t.Cleanup(func() {
		unix.Close(pair.tx)
		unix.Close(pair.rx)
		must(t, netlink.AddrDel(dev, addr))
		must(t, netlink.LinkSetDown(dev))
		must(t, netns.Set(pair.attacker))
		must(t, netlink.LinkSetNsFd(movedPeer, int(host)))
		must(t, netns.Set(host))
		host.Close()
	})
	return pair
}

// bringUpNIC sets the NIC up and waits until packets of unblocked sources arrive.
func (p *linkPair) bringUpNIC(t *testing.T) {
	t.Helper()
	must(t, netlink.LinkSetUp(p.dev))
	p.passes(t, legitimateIP) // also empties the socket, which a transfer fills
}

func TestDriverDropsEqualDropsOfFilter(t *testing.T) {
	pair := newVethPair(t)
	s := openTestShield(t, Options{Interfaces: []string{hostDev}, Attach: Native})
	blockAttacker(t, s)
	must(t, s.Attach())

	const packets = 5
	for range packets {
		pair.passes(t, attackerIP)
	}

	// The driver updates its counters after it has passed on the last packet.
	eventually(t, "the driver counts 5 drops", func() bool {
		got, err := DriverDrops(hostDev)
		must(t, err)
		return got == packets
	})
	if got, err := DriverDrops("lo"); got != 0 {
		t.Errorf("DriverDrops(lo) = %d, %v; want 0 for a driver without statistics", got, err)
	}
}
