package bpf

import (
	"errors"
	"fmt"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// addDevice creates a device, or skips the test if the kernel lacks its driver.
func addDevice(t *testing.T, l netlink.Link) netlink.Link {
	t.Helper()
	err := netlink.LinkAdd(l)
	if errors.Is(err, unix.EOPNOTSUPP) {
		t.Skipf("needs an emulated machine (sudo make kernels): this kernel has no %s devices", l.Type())
	}
	must(t, err)
	dev := mustLinkByName(t, l.Attrs().Name)
	must(t, netlink.LinkSetUp(dev))
	return dev
}

// moveAddr moves the mail host's address to dev.
func (w *testLink) moveAddr(t *testing.T, dev netlink.Link) {
	t.Helper()
	addr, err := netlink.ParseAddr("198.18.255.1/16")
	must(t, err)
	_ = netlink.AddrDel(w.dev, addr) // the address may already have been removed
	must(t, netlink.AddrAdd(dev, addr))
}

// fallbackMode returns the mode that Auto uses if native XDP is unavailable.
func fallbackMode() Mode {
	if haveTCX() {
		return TCX
	}
	return Clsact
}

// For a VLAN device with the default route, the program is attached natively to the parent. It is attached to the VLAN
// device itself if the config names it, or if the parent also carries traffic of other hosts.
func TestAttachChoosesVLANDeviceOrParent(t *testing.T) {
	w := newVethPair(t)
	vlan := func(name string, id int) netlink.Link {
		a := netlink.NewLinkAttrs()
		a.Name, a.ParentIndex = name, w.dev.Attrs().Index
		return addDevice(t, &netlink.Vlan{LinkAttrs: a, VlanId: id, VlanProtocol: netlink.VLAN_PROTOCOL_8021Q})
	}
	v42 := vlan("v42", 42) // the VLAN ID that test frames use
	w.moveAddr(t, v42)
	w.tags = []uint16{0x8100}
	defaultRoute(t, "v42", 1)
	drops := func(s *Shield) {
		t.Helper()
		blockAttacker(t, s)
		if w.passes(t, attackerIP) {
			t.Error("a tagged packet of the blocked source passed")
		}
	}
	for _, mode := range []Mode{Auto, Native} {
		s := openTestShield(t, Options{Interfaces: []string{"auto"}, Attach: mode})
		for range 2 {
			must(t, s.Attach())
			if at := singleAttachment(t, s); at.Interface != hostDev || at.Mode != Native {
				t.Errorf("%s: %+v", mode, at)
			}
		}
		drops(s)
		s.LeaveNative([]string{hostDev}) // simulates a driver that loses the program
		must(t, s.Attach())
		if at := singleAttachment(t, s); (at.Interface == "v42") != (mode == Auto) {
			t.Errorf("%s, after LeaveNative: %+v", mode, at)
		}
		drops(s)
		must(t, s.Detach())
		s.Close()
	}
	for _, opts := range []Options{{Interfaces: []string{"v42"}}, {Interfaces: []string{"auto"}, Attach: Generic}} {
		s := openTestShield(t, opts)
		must(t, s.Attach())
		want := fallbackMode()
		if opts.Attach == Generic {
			want = Generic
		}
		if at := singleAttachment(t, s); at.Interface != "v42" || at.Mode != want {
			t.Errorf("%+v: %+v", opts, at)
		}
		drops(s)
		must(t, s.Detach())
		s.Close()
	}
	s := openTestShield(t, Options{Interfaces: []string{"v42"}, Attach: Native})
	wantHint(t, s.Attach(), "v42", "the parent interface")
	s.Close()

	// Add a second VLAN that is bridged to a virtual machine.
	bridgedVLAN := vlan("v43", 43)
	br := addDevice(t, &netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: "br0"}})
	must(t, netlink.LinkSetMaster(bridgedVLAN, br))
	s = openTestShield(t, Options{Interfaces: []string{"auto"}})
	must(t, s.Attach())
	if at := singleAttachment(t, s); at.Interface != "v42" || at.Mode != fallbackMode() {
		t.Errorf("with a bridged VLAN: %+v", at)
	}
	drops(s)
	// Without the bridged VLAN, the program moves from the VLAN device to its parent.
	must(t, netlink.LinkDel(bridgedVLAN))
	must(t, s.Attach())
	if at := singleAttachment(t, s); at.Interface != hostDev || at.Mode != Native {
		t.Errorf("after removing the bridged VLAN: %+v", at)
	}
	drops(s)
}

// When a protected interface joins a bond, the program moves to the bond. A glob that matches both selects the bond.
func TestAttachMovesFromPortToBond(t *testing.T) {
	w := newVethPair(t)
	s := openTestShield(t, Options{Interfaces: []string{"auto"}})
	blockAttacker(t, s)
	defaultRoute(t, hostDev, 1)
	must(t, s.Attach())
	if at := singleAttachment(t, s); at.Interface != hostDev {
		t.Fatalf("%+v", at)
	}
	a := netlink.NewLinkAttrs()
	a.Name = "bond0"
	b := netlink.NewLinkBond(a)
	b.Mode = netlink.BOND_MODE_ACTIVE_BACKUP
	b.Miimon = 50
	bond := addDevice(t, b)
	must(t, netlink.LinkSetDown(w.dev))
	must(t, netlink.LinkSetMaster(w.dev, bond))
	must(t, netlink.LinkSetUp(w.dev))
	w.moveAddr(t, bond)
	w.dev = mustLinkByName(t, hostDev)
	bond = mustLinkByName(t, "bond0")
	w.dev.Attrs().HardwareAddr = bond.Attrs().HardwareAddr
	eventually(t, "the bond is up", func() bool {
		return mustLinkByName(t, "bond0").Attrs().OperState == netlink.OperUp
	})
	defaultRoute(t, "bond0", 1)
	for range 2 {
		must(t, s.Attach())
		if at := singleAttachment(t, s); at.Interface != "bond0" || at.Mode != fallbackMode() {
			t.Errorf("%+v", at)
		}
	}
	if w.passes(t, attackerIP) {
		t.Error("a packet of the blocked source passed")
	}
	must(t, s.Detach())
	s.Close()

	s = openTestShield(t, Options{Interfaces: []string{"*"}})
	must(t, s.Attach())
	if got := fmt.Sprint(attachedTo(t, s)); got != "[bond0]" {
		t.Errorf("attached to %s, want [bond0]", got)
	}
}
