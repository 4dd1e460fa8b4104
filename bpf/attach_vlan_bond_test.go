package bpf

import (
	"errors"
	"fmt"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/bpf/internal/kernel"
	"github.com/mxshield/mxshield/bpf/internal/nettest"
)

// addDevice creates a device, or skips the test if the kernel lacks its driver.
func addDevice(t *testing.T, l netlink.Link) netlink.Link {
	t.Helper()
	err := netlink.LinkAdd(l)
	if errors.Is(err, unix.EOPNOTSUPP) {
		t.Skipf("needs an emulated machine (sudo make kernels): this kernel has no %s devices", l.Type())
	}
	must(t, err)
	dev := nettest.Link(t, l.Attrs().Name)
	must(t, netlink.LinkSetUp(dev))
	return dev
}

// moveAddr moves the mail host's address to dev.
func (p *linkPair) moveAddr(t *testing.T, dev netlink.Link) {
	t.Helper()
	addr, err := netlink.ParseAddr("198.18.255.1/16")
	must(t, err)
	_ = netlink.AddrDel(p.dev, addr) // the address may already have been removed
	must(t, netlink.AddrAdd(dev, addr))
}

// fallbackMode returns the mode that Auto uses if native XDP is unavailable.
func fallbackMode() Mode {
	if kernel.AtLeast(6, 6) {
		return TCX
	}
	return Clsact
}

// For a VLAN device with the default route, the program is attached natively to the parent. It is attached to the VLAN
// device itself if the config names it, or if the parent also carries traffic of other hosts.
func TestAttachChoosesVLANDeviceOrParent(t *testing.T) {
	t.Parallel()
	pair := newVethPair(t)
	vlan := func(name string, id int) netlink.Link {
		attrs := netlink.NewLinkAttrs()
		attrs.Name = name
		attrs.ParentIndex = pair.dev.Attrs().Index
		return addDevice(t, &netlink.Vlan{LinkAttrs: attrs, VlanId: id, VlanProtocol: netlink.VLAN_PROTOCOL_8021Q})
	}

	v42 := vlan("v42", frameVLANID)
	pair.moveAddr(t, v42)
	pair.tags = []uint16{tag8021Q}
	addDefaultRoute(t, "v42", 1)

	wantDropped := func(s *Shield) {
		t.Helper()
		blockAttacker(t, s)
		if pair.passes(t, attackerIP) {
			t.Error("a tagged packet of the blocked source passed")
		}
	}

	// "auto" selects the parent. Once the parent must leave native XDP, the mode Auto selects the VLAN device.
	for _, tt := range []struct {
		mode                 Mode
		wantAfterLeaveNative string
	}{{Auto, "v42"}, {Native, hostDev}} {
		s := openTestShield(t, Options{Interfaces: []string{"auto"}, Attach: tt.mode})
		for range 2 {
			must(t, s.Attach())
			wantInterface(t, s, hostDev)
			wantMode(t, s, Native)
		}

		wantDropped(s)
		s.LeaveNative([]string{hostDev}) // simulates a driver that loses the program
		must(t, s.Attach())
		wantInterface(t, s, tt.wantAfterLeaveNative)
		wantDropped(s)
		must(t, s.Detach())
		s.Close()
	}

	// A configured name, or a mode other than native XDP, selects the VLAN device.
	for _, tt := range []struct {
		opts Options
		want Mode
	}{
		{Options{Interfaces: []string{"v42"}}, fallbackMode()},
		{Options{Interfaces: []string{"auto"}, Attach: Generic}, Generic},
	} {
		s := openTestShield(t, tt.opts)
		must(t, s.Attach())
		wantInterface(t, s, "v42")
		wantMode(t, s, tt.want)
		wantDropped(s)
		must(t, s.Detach())
		s.Close()
	}

	// The VLAN device itself has no native XDP.
	s := openTestShield(t, Options{Interfaces: []string{"v42"}, Attach: Native})
	wantHint(t, s.Attach(), "v42", "the parent interface")
	s.Close()

	// Add a second VLAN that is bridged to a virtual machine.
	bridgedVLAN := vlan("v43", 43)
	br := addDevice(t, &netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: "br0"}})
	must(t, netlink.LinkSetMaster(bridgedVLAN, br))
	s = openTestShield(t, Options{Interfaces: []string{"auto"}})
	must(t, s.Attach())
	wantInterface(t, s, "v42")
	wantMode(t, s, fallbackMode())
	wantDropped(s)

	// Without the bridged VLAN, the program moves from the VLAN device to its parent.
	must(t, netlink.LinkDel(bridgedVLAN))
	must(t, s.Attach())
	wantInterface(t, s, hostDev)
	wantMode(t, s, Native)
	wantDropped(s)
}

// When a protected interface joins a bond, the program moves to the bond. A glob that matches both selects the bond.
func TestAttachMovesFromPortToBond(t *testing.T) {
	t.Parallel()
	pair := newVethPair(t)
	s := openTestShield(t, Options{Interfaces: []string{"auto"}})
	blockAttacker(t, s)
	addDefaultRoute(t, hostDev, 1)
	must(t, s.Attach())
	wantInterface(t, s, hostDev)

	attrs := netlink.NewLinkAttrs()
	attrs.Name = "bond0"
	config := netlink.NewLinkBond(attrs)
	config.Mode = netlink.BOND_MODE_ACTIVE_BACKUP
	config.Miimon = 50
	bond := addDevice(t, config)

	// Move the interface, its address and its route to the bond.
	must(t, netlink.LinkSetDown(pair.dev))
	must(t, netlink.LinkSetMaster(pair.dev, bond))
	must(t, netlink.LinkSetUp(pair.dev))
	pair.moveAddr(t, bond)
	pair.dev = nettest.Link(t, hostDev)
	bond = nettest.Link(t, "bond0")
	pair.dev.Attrs().HardwareAddr = bond.Attrs().HardwareAddr
	eventually(t, "the bond is up", func() bool {
		return nettest.Link(t, "bond0").Attrs().OperState == netlink.OperUp
	})
	addDefaultRoute(t, "bond0", 1)

	// The first Attach moves the program, and the second leaves it there.
	for range 2 {
		must(t, s.Attach())
		wantInterface(t, s, "bond0")
		wantMode(t, s, fallbackMode())
	}
	if pair.passes(t, attackerIP) {
		t.Error("a packet of the blocked source passed")
	}
	must(t, s.Detach())
	s.Close()

	// "*" matches both the bond and its port.
	s = openTestShield(t, Options{Interfaces: []string{"*"}})
	must(t, s.Attach())
	if got := fmt.Sprint(attachedTo(t, s)); got != "[bond0]" {
		t.Errorf("attached to %s, want [bond0]", got)
	}
}
