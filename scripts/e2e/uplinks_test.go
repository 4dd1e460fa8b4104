//go:build linux

package e2e

import (
	"errors"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/cilium/ebpf/link"
	"github.com/vishvananda/netlink"

	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// TestAllUplinksAreProtectedAutomatically checks that an attacker is dropped on every uplink although the config names
// no interface. The uplinks already have another XDP program attached, one has its own routing table, and finally a VPN
// takes over the default route.
func TestAllUplinksAreProtectedAutomatically(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	l := newLab(t)
	top, err := l.StandardTopology()
	if err != nil {
		t.Fatal(err)
	}

	// With attach: native, another XDP program is an error.
	host := top.MX[0]
	attachForeignXDP(t, host, "eth0")
	path := filepath.Join(l.Dir(), "mail.log")
	logs := "logs: [{file: " + path + "}]\n"
	const firstHost, exitFailure = 0, 1
	r := newRigOnHost(t, top, firstHost, l.Dir(), "attach: native\n"+logs)
	r.expectStartFailure("native XDP beside another program", exitFailure, "another XDP program", "attach: auto")

	// With attach: auto, the agent works beside it.
	r.writeConfig("attach: auto\n" + logs)
	attacker := netip.MustParseAddr("198.18.1.1")
	legitimate := netip.MustParseAddr("198.18.1.2")
	writeRejects(t, path, attacker, 20)
	r.start()
	r.awaitBlock(attacker)

	// Nothing listens on port 25, so a connection that is not dropped is refused immediately.
	expectProtected := func(name string, to netip.Addr) {
		t.Helper()
		r.eventually(name+" is protected", func() bool {
			for _, iface := range r.status().Interfaces {
				if iface.Name == name {
					return iface.Mode != "generic"
				}
			}
			return false
		})
		// This process relays the packets of tun and tap devices, which can take long on a busy machine.
		if lab.ConnectTimesOut(t.Context(), top.Net, legitimate, netip.AddrPortFrom(to, 25), waitTimeout) {
			t.Errorf("%s: a legitimate client is dropped", name)
		}
		if !r.connectTimesOut(attacker, netip.AddrPortFrom(to, 25)) {
			t.Errorf("%s: the attacker is not dropped", name)
		}
	}

	expectProtected("eth0", lab.MX4)

	// A second uplink appears.
	second := netip.MustParseAddr("198.51.100.25")
	addSecondUplink(t, top, second)
	expectProtected("eth1", second)

	// A VPN takes over the default route.
	vpn := netip.MustParseAddr("203.0.113.25")
	routeDefaultOverVPN(t, top, vpn)
	expectProtected("vpn0", vpn)
	expectProtected("eth0", lab.MX4) // eth0 no longer has the default route
	for _, warning := range r.status().Warnings {
		if !strings.Contains(warning, "no process is listening") {
			t.Errorf("the agent warns %q, want no warning except about the missing mail server", warning)
		}
	}
}

// attachForeignXDP attaches an XDP program that passes all packets to the named interface.
func attachForeignXDP(t *testing.T, host *lab.Host, name string) {
	t.Helper()
	const xdpPass = 2
	prog, err := ebpf.NewProgram(&ebpf.ProgramSpec{
		Name:         "somebody_else",
		Type:         ebpf.XDP,
		License:      "GPL",
		Instructions: asm.Instructions{asm.LoadImm(asm.R0, xdpPass, asm.DWord), asm.Return()},
	})
	if err != nil {
		t.Fatal(err)
	}
	defer prog.Close()

	err = host.Do(func() error {
		dev, err := netlink.LinkByName(name)
		if err != nil {
			return err
		}
		options := link.XDPOptions{Program: prog, Interface: dev.Attrs().Index, Flags: link.XDPDriverMode}
		l, err := link.AttachXDP(options)
		if err == nil {
			t.Cleanup(func() { l.Close() })
		}
		return err
	})
	mustSucceed(t, err)
}

// addSecondUplink adds the interface eth1 with the given address and a separate routing table for its replies.
func addSecondUplink(t *testing.T, top *lab.Topology, at netip.Addr) {
	t.Helper()
	host := top.MX[0]
	router := netip.MustParseAddr("198.51.100.1")
	connectWithTunTap(t, netlink.TUNTAP_MODE_TAP, host, "eth1", top.Net, "up1")
	attachForeignXDP(t, host, "eth1")

	mustSucceed(t, host.AddAddr("eth1", netip.PrefixFrom(at, 24)))
	mustSucceed(t, top.Net.AddAddr("up1", netip.PrefixFrom(router, 24)))

	err := host.Do(func() error {
		dev, err := netlink.LinkByName("eth1")
		if err != nil {
			return err
		}

		const table = 100
		rule := netlink.NewRule()
		rule.Src = netlink.NewIPNet(at.AsSlice())
		rule.Table = table
		route := &netlink.Route{LinkIndex: dev.Attrs().Index, Gw: router.AsSlice(), Table: table}
		return errors.Join(netlink.RuleAdd(rule), netlink.RouteAdd(route))
	})
	mustSucceed(t, err)
}

// routeDefaultOverVPN creates a TUN device and moves the mail host's default route to it.
func routeDefaultOverVPN(t *testing.T, top *lab.Topology, at netip.Addr) {
	t.Helper()
	connectWithTunTap(t, netlink.TUNTAP_MODE_TUN, top.MX[0], "vpn0", top.Net, "vpn0")

	route := func(h *lab.Host, dst *net.IPNet) error {
		return h.Do(func() error {
			dev, err := netlink.LinkByName("vpn0")
			if err != nil {
				return err
			}
			return netlink.RouteReplace(&netlink.Route{LinkIndex: dev.Attrs().Index, Dst: dst})
		})
	}

	mustSucceed(t, top.MX[0].AddAddr("vpn0", netip.PrefixFrom(at, 32)))
	mustSucceed(t, route(top.Net, netlink.NewIPNet(at.AsSlice())))
	defaultRoute := &net.IPNet{IP: net.IPv4zero, Mask: net.CIDRMask(0, 32)}
	mustSucceed(t, route(top.MX[0], defaultRoute))
}

// connectWithTunTap connects two hosts with TUN or TAP devices and copies packets between them in user space, as a VPN
// does.
func connectWithTunTap(t *testing.T, mode netlink.TuntapMode, a *lab.Host, aName string, b *lab.Host, bName string) {
	t.Helper()
	fileA := addTunTap(t, mode, a, aName)
	fileB := addTunTap(t, mode, b, bName)
	go relayPackets(fileA, fileB)
	go relayPackets(fileB, fileA)
}

// addTunTap adds a device to a host until the test ends, and returns the file that carries its packets.
func addTunTap(t *testing.T, mode netlink.TuntapMode, host *lab.Host, name string) (file *os.File) {
	t.Helper()
	device, err := os.OpenFile("/dev/net/tun", os.O_RDWR, 0)
	testenv.Require(t, testenv.Feature("tun devices", err))
	device.Close()

	err = host.Do(func() error {
		dev := &netlink.Tuntap{
			LinkAttrs:  netlink.LinkAttrs{Name: name},
			Mode:       mode,
			Flags:      netlink.TUNTAP_NO_PI,
			NonPersist: true,
			Queues:     1,
		}
		if err := netlink.LinkAdd(dev); err != nil {
			return err
		}
		file = dev.Fds[0]
		t.Cleanup(func() { file.Close() })

		added, err := netlink.LinkByName(name)
		if err != nil {
			return err
		}
		return netlink.LinkSetUp(added)
	})
	mustSucceed(t, err)
	return file
}

// relayPackets copies packets from one device to another until the first is closed.
func relayPackets(from, to *os.File) {
	packet := make([]byte, 2048)
	for {
		n, err := from.Read(packet)
		if err != nil {
			return // the device is closed when the test ends
		}
		_, _ = to.Write(packet[:n]) // the sender retransmits a lost packet
	}
}
