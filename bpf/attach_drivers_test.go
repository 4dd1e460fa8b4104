package bpf

import (
	"os"
	"runtime"
	"slices"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"
)

// Real drivers differ in when they lose an XDP program. scripts/kernels boots machines with two connected NICs and sets
// MXSHIELD_TEST_CARDS. The test does not touch real NICs anywhere else.
func TestRealDriversKeepDroppingAfterNICChanges(t *testing.T) {
	if os.Getenv("MXSHIELD_TEST_CARDS") == "" {
		t.Skip("skipped: this is for the emulated machines of make kernels")
	}
	requireBPF(t)
	links, err := listLinks()
	must(t, err)
	cards := map[string]netlink.Link{}
	for _, l := range links {
		if d := driverOf(l); d == "vmxnet3" || d == "virtio_net" {
			cards[d] = l
		}
	}
	if len(cards) != 2 {
		t.Skipf("skipped: this kernel has drivers for %d of the two cards", len(cards))
	}
	for driver, peer := range map[string]string{"vmxnet3": "virtio_net", "virtio_net": "vmxnet3"} {
		t.Run(driver, func(t *testing.T) {
			w := newNICPair(t, cards[driver], cards[peer])
			if driver == "vmxnet3" && kernelAtLeast(6, 6) {
				// Start from a native attachment, as version 0.1.0 left it.
				s := openTestShield(t, Options{Interfaces: []string{w.dev.Attrs().Name}, Attach: Native})
				blockAttacker(t, s)
				must(t, s.Attach())
				if at := singleAttachment(t, s); at.Mode != Native || at.Note == "" {
					t.Errorf("%+v", at)
				}
				s.Close()
				checkDropsAcrossNICChanges(t, w, openTestShield(t, Options{Pins: s.builder.opts.Pins, Interfaces: []string{w.dev.Attrs().Name}}), fallbackMode())
			} else if driver == "vmxnet3" {
				checkDropsAcrossNICChanges(t, w, openTestShield(t, Options{Interfaces: []string{w.dev.Attrs().Name}}), fallbackMode())
			} else {
				checkDropsAcrossNICChanges(t, w, openTestShield(t, Options{Interfaces: []string{w.dev.Attrs().Name}}), Native, fallbackMode())
			}
		})
	}
}

// checkDropsAcrossNICChanges takes a NIC down and changes its MTU, and checks that a blocked source stays blocked.
func checkDropsAcrossNICChanges(t *testing.T, w *testLink, s *Shield, modes ...Mode) {
	t.Helper()
	blockAttacker(t, s)
	must(t, s.Attach())
	at := singleAttachment(t, s)
	if !slices.Contains(modes, at.Mode) {
		t.Errorf("%+v, want one of %s", at, modes)
	}
	t.Logf("%s, %s", at.Mode, at.Note)
	for _, c := range []struct {
		what string
		do   func() error
	}{
		{"attached", func() error { return nil }},
		{"down and up", func() error { return netlink.LinkSetDown(w.dev) }},
		{"a smaller MTU", func() error { return netlink.LinkSetMTU(w.dev, 1400) }},
		{"the MTU of before", func() error { return netlink.LinkSetMTU(w.dev, 1500) }},
	} {
		must(t, c.do())
		w.bringUpNIC(t)
		if w.passes(t, attackerIP) {
			t.Errorf("%s: a packet of the blocked source passed", c.what)
		}
	}
	must(t, s.Detach())
	if !w.passes(t, attackerIP) {
		t.Error("still dropping after Detach")
	}
	s.Close()
}

// newNICPair is like newVethPair but uses real NICs. The peer moves to the attacker's namespace until the test ends.
func newNICPair(t *testing.T, dev, peer netlink.Link) *testLink {
	t.Helper()
	runtime.LockOSThread() // never unlocked, so the thread exits with the goroutine
	host, err := netns.Get()
	must(t, err)
	w := &testLink{host: host, attacker: newNS(t), dev: dev}
	must(t, netns.Set(host))
	must(t, netlink.LinkSetNsFd(peer, int(w.attacker)))
	addr, err := netlink.ParseAddr("198.18.255.1/16")
	must(t, err)
	must(t, netlink.AddrAdd(dev, addr))
	must(t, netns.Set(w.attacker))
	there := mustLinkByName(t, peer.Attrs().Name)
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
	eventually(t, "packets arrive", func() bool {
		must(t, w.send(legitimateIP, 0))
		_, _, ok := w.receive(200 * time.Millisecond)
		return ok
	})
}
