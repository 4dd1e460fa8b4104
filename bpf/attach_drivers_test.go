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
)

// Real drivers differ in when they lose an XDP program, and in which packets they drop because of it. scripts/kernels
// boots machines with the NICs and sets MXSHIELD_TEST_CARDS. The test does not touch real NICs anywhere else.
func TestRealDriversKeepDroppingAfterNICChanges(t *testing.T) {
	if os.Getenv("MXSHIELD_TEST_CARDS") == "" {
		t.Skip("needs an emulated machine (sudo make kernels)")
	}
	requireBPF(t)
	for _, c := range []struct {
		name   string
		nic    int // index in testedNICs in scripts/kernels
		mtu    int
		native bool
	}{
		{"vmxnet3", 0, 1500, false},
		{"vmxnet3 after native XDP", 0, 1500, false},
		{"virtio_net", 1, 1500, true},
		{"virtio_net with jumbo frames", 1, 9000, kernelAtLeast(6, 3)},
		{"virtio_net without mergeable buffers", 2, 1500, false},
		{"igb", 3, 1500, true},
		{"igb with jumbo frames", 3, 9000, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			w := newNICPair(t, emulatedNIC(t, c.nic, 1), emulatedNIC(t, c.nic, 2))
			largeMTU := 9000
			must(t, w.setMTU(t, c.mtu))
			opts := Options{Pins: testPins(t), Interfaces: []string{w.dev.Attrs().Name}}
			if c.name == "vmxnet3 after native XDP" && kernelAtLeast(6, 6) {
				largeMTU = 1500 // the emulated NIC loses jumbo frames once native XDP has been attached
				// Start from a native attachment, as version 0.1.0 left it.
				old := openTestShield(t, Options{Pins: opts.Pins, Interfaces: opts.Interfaces, Attach: Native})
				must(t, old.Attach())
				if at := singleAttachment(t, old); at.Mode != Native || at.Note == "" {
					t.Errorf("%+v", at)
				}
				old.Close()
			}
			s := openTestShield(t, opts)
			blockAttacker(t, s)
			must(t, s.Attach())
			if at := singleAttachment(t, s); (at.Mode == Native) != c.native || (at.Note == "") != c.native {
				t.Errorf("%+v; want native XDP: %v", at, c.native)
			}
			checkFilterAcrossNICChanges(t, w, s, largeMTU)
		})
	}
}

// emulatedNIC returns a NIC under test (end 1) or its peer (end 2).
func emulatedNIC(t *testing.T, index, end int) netlink.Link {
	t.Helper()
	links, err := listLinks()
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
func checkFilterAcrossNICChanges(t *testing.T, w *testLink, s *Shield, largeMTU int) {
	t.Helper()
	for _, c := range []struct {
		what string
		do   func() error
	}{
		{"attached", func() error { return nil }},
		{"down and up", func() error { return netlink.LinkSetDown(w.dev) }},
		{"MTU 1400", func() error { return w.setMTU(t, 1400) }},
		{fmt.Sprint("MTU ", largeMTU), func() error { return w.setMTU(t, largeMTU) }},
	} {
		if err := c.do(); err != nil {
			if d := readNICSettings(w.dev); d.driver != "igb" || singleAttachment(t, s).Mode != Native {
				t.Fatalf("%s: %v", c.what, err)
			}
			t.Logf("%s: rejected by the driver, as documented: %v", c.what, err)
		}
		w.bringUpNIC(t)
		if w.passes(t, attackerIP) {
			t.Errorf("%s: a packet of the blocked source passed", c.what)
		}
		must(t, s.Attach()) // as the agent does after each change of an interface
		w.bringUpNIC(t)
		if err := w.transfer(t); err != nil {
			t.Errorf("%s: transfer to another port: %v", c.what, err)
		}
		t.Logf("%s: %+v", c.what, singleAttachment(t, s))
	}
	must(t, s.Detach())
	w.bringUpNIC(t)
	// igb resets the NIC on a detach, and loses packets until the link has settled.
	for deadline := time.Now().Add(10 * time.Second); !w.passes(t, attackerIP); {
		if time.Now().After(deadline) {
			t.Fatal("still dropping 10 s after Detach")
		}
	}
}

// setMTU changes the MTU of the NIC and then of its peer.
func (w *testLink) setMTU(t *testing.T, mtu int) error {
	t.Helper()
	if err := netlink.LinkSetMTU(w.dev, mtu); err != nil {
		return err
	}
	must(t, netns.Set(w.attacker))
	defer func() { must(t, netns.Set(w.host)) }()
	return netlink.LinkSetMTU(w.peer, mtu)
}

// transfer sends two megabytes over TCP from the blocked source to an unprotected port, and compares what arrives.
func (w *testLink) transfer(t *testing.T) error {
	t.Helper()
	listener, err := net.Listen("tcp4", nicIP+":0")
	must(t, err)
	defer listener.Close()
	must(t, netns.Set(w.attacker))
	client, err := net.DialTimeout("tcp4", listener.Addr().String(), time.Minute)
	must(t, netns.Set(w.host))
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
func newNICPair(t *testing.T, dev, peer netlink.Link) *testLink {
	t.Helper()
	runtime.LockOSThread() // never unlocked, so the thread exits with the goroutine
	host, err := netns.Get()
	must(t, err)
	w := &testLink{host: host, attacker: newNS(t), dev: dev}
	must(t, netns.Set(host))
	must(t, netlink.LinkSetNsFd(peer, int(w.attacker)))
	addr, err := netlink.ParseAddr(nicIP + "/16")
	must(t, err)
	must(t, netlink.AddrAdd(dev, addr))
	must(t, netns.Set(w.attacker))
	there := mustLinkByName(t, peer.Attrs().Name)
	w.peer = there
	peerAddr, err := netlink.ParseAddr(attackerIP + "/16")
	must(t, err)
	must(t, netlink.AddrAdd(there, peerAddr))
	must(t, netlink.LinkSetUp(there))
	w.tx, err = unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, 0)
	must(t, err)
	must(t, unix.Bind(w.tx, &unix.SockaddrLinklayer{Ifindex: there.Attrs().Index}))
	must(t, netns.Set(host))
	w.rx, err = unix.Socket(unix.AF_INET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.IPPROTO_TCP)
	must(t, err)
	w.bringUpNIC(t)
	t.Cleanup(func() {
		unix.Close(w.tx)
		unix.Close(w.rx)
		must(t, netlink.AddrDel(dev, addr))
		must(t, netlink.LinkSetDown(dev))
		must(t, netns.Set(w.attacker))
		must(t, netlink.LinkSetNsFd(there, int(host)))
		must(t, netns.Set(host))
		host.Close()
	})
	return w
}

// bringUpNIC sets the NIC up and waits until packets of unblocked sources arrive.
func (w *testLink) bringUpNIC(t *testing.T) {
	t.Helper()
	must(t, netlink.LinkSetUp(w.dev))
	w.passes(t, legitimateIP) // also empties the socket, which a transfer fills
}
