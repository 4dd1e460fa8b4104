// Package nettest creates network namespaces, interfaces and routes for the tests of package bpf and its subpackages.
package nettest

import (
	"encoding/binary"
	"net"
	"runtime"
	"slices"
	"testing"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"

	"github.com/mxshield/mxshield/scripts/testenv"
)

// Must fails the test if err is not nil.
func Must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// NewNamespace switches the calling thread, which must be locked, to a new network namespace that ends with the test.
func NewNamespace(t testing.TB) netns.NsHandle {
	t.Helper()
	testenv.Require(t, testenv.Kernel)
	ns, err := netns.New() // also switches the thread to the new namespace
	if err != nil {
		t.Fatal("cannot make a network namespace:", err)
	}
	t.Cleanup(func() { ns.Close() })
	return ns
}

// Enter locks the test to its own thread in a new network namespace.
func Enter(t *testing.T) netns.NsHandle {
	t.Helper()
	runtime.LockOSThread() // never unlocked, so the thread exits with the goroutine
	ns := NewNamespace(t)
	Must(t, netlink.LinkSetUp(Link(t, "lo")))
	return ns
}

// Link returns the named interface.
func Link(t testing.TB, name string) netlink.Link {
	t.Helper()
	l, err := netlink.LinkByName(name)
	Must(t, err)
	return l
}

// AddBridges creates bridge interfaces and sets them up.
func AddBridges(t *testing.T, names ...string) {
	t.Helper()
	for _, name := range names {
		Must(t, netlink.LinkAdd(&netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: name}}))
		Must(t, netlink.LinkSetUp(Link(t, name)))
	}
}

// AddRoute adds r as a route to the prefix dst, through the named interface unless dev is empty.
func AddRoute(t *testing.T, r netlink.Route, dev, dst string) {
	t.Helper()
	_, ip, err := net.ParseCIDR(dst)
	Must(t, err)

	r.Dst = ip
	if dev != "" {
		r.LinkIndex = Link(t, dev).Attrs().Index
	}
	if r.Gw == nil && dev != "" && ip.IP.To4() != nil {
		r.Scope = netlink.SCOPE_LINK
	}
	Must(t, netlink.RouteAdd(&r))
}

// SetIPv4Checksum updates the checksum of an IPv4 header.
func SetIPv4Checksum(header []byte) {
	clear(header[10:12])

	var sum uint32
	for word := range slices.Chunk(header, 2) {
		sum += uint32(binary.BigEndian.Uint16(word))
	}
	sum = sum&0xffff + sum>>16
	binary.BigEndian.PutUint16(header[10:], ^uint16(sum+sum>>16))
}
