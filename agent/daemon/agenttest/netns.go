package agenttest

import (
	"runtime"
	"testing"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/scripts/testenv"
)

// NewNetns moves the calling test into a new network namespace.
func NewNetns(t *testing.T) {
	t.Helper()
	testenv.Require(t, testenv.Kernel)

	runtime.LockOSThread() // never unlocked, so the thread and its namespace end with the goroutine
	ns, err := netns.New()
	if err != nil {
		t.Fatal("cannot create a network namespace:", err)
	}
	t.Cleanup(func() { ns.Close() })

	LinkUp(t, "lo")
}

// LinkUp brings the named interface up.
func LinkUp(t *testing.T, name string) netlink.Link {
	t.Helper()
	link, err := netlink.LinkByName(name)
	must(t, err)
	must(t, netlink.LinkSetUp(link))
	return link
}

// MountBPFFS mounts a BPF file system in which a test can pin BPF objects, and returns the mount point.
func MountBPFFS(t *testing.T) string {
	t.Helper()
	testenv.Require(t, testenv.Kernel)
	dir := t.TempDir()
	if err := unix.Mount("bpf", dir, "bpf", 0, ""); err != nil {
		t.Fatal("cannot mount a bpf file system:", err)
	}

	t.Cleanup(func() {
		if err := unix.Unmount(dir, 0); err != nil {
			t.Error(err)
		}
	})
	return dir
}

// Veth creates a veth interface, and returns a function that sends a frame to it.
func Veth(t *testing.T, name string) (send func([]byte) error) {
	t.Helper()
	must(t, netlink.LinkAdd(&netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: name}, PeerName: "peer0"}))
	peer := LinkUp(t, "peer0").Attrs().Index

	wire, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, 0)
	must(t, err)
	t.Cleanup(func() { unix.Close(wire) })
	return func(frame []byte) error { return unix.Sendto(wire, frame, 0, &unix.SockaddrLinklayer{Ifindex: peer}) }
}
