package datapath

import (
	"net"
	"net/netip"
	"runtime"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/scripts/testenv"
)

func TestBridgePortIsThatOfNextHop(t *testing.T) {
	testenv.Require(t, testenv.Kernel)
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	runtime.LockOSThread() // never unlocked, so the thread and its namespace end with the test
	check(unix.Unshare(unix.CLONE_NEWNET))

	// Without its own MAC address, a bridge may take that of a new port, and then forgets its neighbors.
	const bridge = 100 // interface index
	attrs := netlink.LinkAttrs{Name: "br0", Index: bridge, HardwareAddr: net.HardwareAddr{2, 0, 0, 0, 0, 9}}
	check(netlink.LinkAdd(&netlink.Bridge{LinkAttrs: attrs}))

	// Each port has one neighbor.
	for i, name := range []string{"guest0", "eno1"} {
		port := &netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: name, MasterIndex: bridge}, PeerName: name + "p"}
		check(netlink.LinkAdd(port))

		mac := net.HardwareAddr{2, 0, 0, 0, 0, byte(i + 1)}
		check(netlink.NeighAdd(&netlink.Neigh{
			LinkIndex:    bridge,
			State:        netlink.NUD_PERMANENT,
			IP:           net.IPv4(192, 0, 2, byte(i+1)),
			HardwareAddr: mac,
		}))
		check(netlink.NeighAdd(&netlink.Neigh{
			LinkIndex:    port.Index,
			Family:       unix.AF_BRIDGE,
			Flags:        netlink.NTF_MASTER,
			State:        netlink.NUD_NOARP,
			HardwareAddr: mac,
		}))
	}

	for _, tt := range []struct{ client, gateway, want string }{
		{"198.51.100.7", "192.0.2.2", "eno1"},
		{"192.0.2.1", "", "guest0"},
		{"192.0.2.3", "", ""},
	} {
		route := netlink.Route{LinkIndex: bridge, Gw: net.ParseIP(tt.gateway)}
		if got := bridgePort(route, netip.MustParseAddr(tt.client)); got != tt.want {
			t.Errorf("bridgePort(via %q, %s) = %q, want %q", tt.gateway, tt.client, got, tt.want)
		}
	}
}
