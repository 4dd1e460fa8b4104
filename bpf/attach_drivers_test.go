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

// Real drivers lose and keep programs in ways of their own. scripts/kernels starts machines with two cards on one wire, and
// says so by MXSHIELD_TEST_CARDS: nowhere else is a real card touched.
func TestCards(t *testing.T) {
	if os.Getenv("MXSHIELD_TEST_CARDS") == "" {
		t.Skip("skipped: this is for the emulated machines of make kernels")
	}
	needKernel(t)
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
			w := cardWire(t, cards[driver], cards[peer])
			if driver == "vmxnet3" && kernelAtLeast(6, 6) {
				// What 0.1.0 left there.
				s := openTest(t, Options{Interfaces: []string{w.dev.Attrs().Name}, Attach: Native})
				blockAttacker(t, s)
				must(t, s.Attach())
				if at := one(t, s); at.Mode != Native || at.Note == "" {
					t.Errorf("%+v", at)
				}
				s.Close()
				shakeCard(t, w, openTest(t, Options{Pins: s.builder.opts.Pins, Interfaces: []string{w.dev.Attrs().Name}}), fallback())
			} else if driver == "vmxnet3" {
				shakeCard(t, w, openTest(t, Options{Interfaces: []string{w.dev.Attrs().Name}}), fallback())
			} else {
				shakeCard(t, w, openTest(t, Options{Interfaces: []string{w.dev.Attrs().Name}}), Native, fallback())
			}
			w.spares(t, cards[peer].Attrs().Name, Auto)
		})
	}
}

// shakeCard does to a card what happens to one, and wants a blocked source to be dropped all the time.
func shakeCard(t *testing.T, w *wire, s *Shield, modes ...Mode) {
	t.Helper()
	blockAttacker(t, s)
	must(t, s.Attach())
	at := one(t, s)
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
		w.cardUp(t)
		if w.passes(t, attackerIP) {
			t.Errorf("%s: a packet of the blocked source came through", c.what)
		}
	}
	must(t, s.Detach())
	if !w.passes(t, attackerIP) {
		t.Error("detached, and still dropping")
	}
	s.Close()
}

// cardWire is newWire with real cards: the peer's end moves to the attacker's namespace, and back when the test ends.
func cardWire(t *testing.T, dev, peer netlink.Link) *wire {
	t.Helper()
	runtime.LockOSThread() // never unlocked: the runtime ends the thread with the goroutine
	host, err := netns.Get()
	must(t, err)
	w := &wire{host: host, attacker: newNS(t), dev: dev}
	must(t, netns.Set(host))
	must(t, netlink.LinkSetNsFd(peer, int(w.attacker)))
	addr, err := netlink.ParseAddr("198.18.255.1/16")
	must(t, err)
	must(t, netlink.AddrAdd(dev, addr))
	must(t, netns.Set(w.attacker))
	there := byName(t, peer.Attrs().Name)
	must(t, netlink.LinkSetUp(there))
	w.tx, err = unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, 0)
	must(t, err)
	must(t, unix.Bind(w.tx, &unix.SockaddrLinklayer{Ifindex: there.Attrs().Index}))
	must(t, netns.Set(host))
	w.rx, err = unix.Socket(unix.AF_INET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.IPPROTO_TCP)
	must(t, err)
	w.cardUp(t)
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

// cardUp switches the card on and waits until packets of others come through.
func (w *wire) cardUp(t *testing.T) {
	t.Helper()
	must(t, netlink.LinkSetUp(w.dev))
	eventually(t, "packets come through", func() bool {
		must(t, w.send(friendIP, 0))
		_, _, ok := w.receive(200 * time.Millisecond)
		return ok
	})
}
