package containers

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/scripts/testenv"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

// idleEnv makes the test binary wait until its input ends. It then stands for a server or for a container's init.
const idleEnv = "MXSHIELD_TEST_IDLE"

func TestMain(m *testing.M) {
	if os.Getenv(idleEnv) != "" {
		_, _ = io.Copy(io.Discard, os.Stdin)
		return
	}
	os.Exit(m.Run())
}

// A testNamespace is a network namespace with one idle process.
type testNamespace struct {
	t    *testing.T
	file *os.File
}

// idleCommand returns a command for an idle process with the given name, which ends with the test.
func idleCommand(t *testing.T, name string, args ...string) *exec.Cmd {
	t.Helper()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(t.TempDir(), name)
	if err := os.Symlink(self, path); err != nil {
		t.Fatal(err)
	}

	cmd := exec.CommandContext(t.Context(), path, args...)
	cmd.Env = append(os.Environ(), idleEnv+"=1")
	if _, err := cmd.StdinPipe(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Wait() })
	return cmd
}

func newTestNamespace(t *testing.T) *testNamespace {
	t.Helper()
	testenv.Require(t, testenv.Kernel)

	cmd := idleCommand(t, "init")
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWNET}
	if err := cmd.Start(); err != nil {
		t.Fatal("cannot create a network namespace: ", err)
	}

	file, err := os.Open(fmt.Sprintf("/proc/%d/ns/net", cmd.Process.Pid))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { file.Close() })

	n := &testNamespace{t, file}
	n.configure("lo")
	return n
}

// newTestHost returns a namespace with the interfaces eth0 and eth1.
func newTestHost(t *testing.T) *testNamespace {
	t.Helper()
	n := newTestNamespace(t)
	n.do(func() error {
		return netlink.LinkAdd(&netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: "eth0"}, PeerName: "eth1"})
	})
	n.configure("eth0", "192.0.2.25/24")
	n.configure("eth1")
	return n
}

// do calls f in the namespace. An error ends the test.
func (n *testNamespace) do(f func() error) {
	n.t.Helper()
	err := runInNamespace(n.file, f)
	if errors.Is(err, unix.EOPNOTSUPP) {
		n.t.Skip("needs an emulated machine (sudo make kernels): this kernel lacks this type of interface")
	}
	if err != nil {
		n.t.Fatal(err)
	}
}

// configure brings an interface up and adds addresses to it.
func (n *testNamespace) configure(name string, prefixes ...string) {
	n.t.Helper()
	n.do(func() error {
		link, err := netlink.LinkByName(name)
		if err != nil {
			return err
		}
		for _, p := range prefixes {
			addr, _ := netlink.ParseAddr(p)
			addr.Flags = unix.IFA_F_NODAD
			err = errors.Join(err, netlink.AddrAdd(link, addr))
		}
		return errors.Join(err, netlink.LinkSetUp(link))
	})
}

// addContainer returns a namespace that is attached to n by an interface of the given kind. A veth has no parent.
func (n *testNamespace) addContainer(kind, parent, prefix string) *testNamespace {
	n.t.Helper()
	container := newTestNamespace(n.t)
	n.do(func() error {
		inside := netlink.NsFd(container.file.Fd())
		if kind == "veth" {
			attrs := netlink.LinkAttrs{Name: fmt.Sprint("veth", container.file.Fd())}
			return netlink.LinkAdd(&netlink.Veth{LinkAttrs: attrs, PeerName: "net0", PeerNamespace: inside})
		}

		link, err := netlink.LinkByName(parent)
		if err != nil {
			return err
		}
		attrs := netlink.LinkAttrs{Name: "net0", ParentIndex: link.Attrs().Index, Namespace: inside}
		if kind == "ipvlan" {
			return netlink.LinkAdd(&netlink.IPVlan{LinkAttrs: attrs})
		}
		return netlink.LinkAdd(&netlink.Macvlan{LinkAttrs: attrs})
	})
	container.configure("net0", prefix)
	return container
}

// serve starts a process that listens on the addresses. The first word of command is its name.
func (n *testNamespace) serve(command string, addrs ...string) {
	n.t.Helper()
	words := strings.Fields(command)
	cmd := idleCommand(n.t, words[0], words[1:]...)

	n.do(func() error {
		for _, addr := range addrs {
			l, err := net.Listen("tcp", addr)
			if err != nil {
				return err
			}
			defer l.Close()
			f, err := l.(*net.TCPListener).File()
			if err != nil {
				return err
			}
			defer f.Close()
			cmd.ExtraFiles = append(cmd.ExtraFiles, f)
		}
		return cmd.Start()
	})
}

// find returns the containers and the notes of a Tracker that runs in n and protects eth0.
func (n *testNamespace) find() (t *Tracker, notes string) {
	n.t.Helper()
	n.t.Setenv("PATH", "") // hide the machine's postconf
	o := defaultOptions()
	o.Interfaces = []string{"eth0"}

	n.do(func() error {
		t = Find(n.t.Context(), o)
		notes = strings.Join(t.Notes(), "\n")
		return t.lastErr
	})
	n.t.Cleanup(t.Close)
	return t, notes
}

// multicastLists returns the result of readMulticastLists in n.
func (n *testNamespace) multicastLists() (lists string) {
	n.t.Helper()
	n.do(func() error {
		lists = readMulticastLists()
		return nil
	})
	return lists
}

// A container on a macvlan or ipvlan network is found through its parent interface. It counts as the mail server unless
// the host itself listens on port 25 of a public address.
func TestFindsContainerByItsParent(t *testing.T) {
	const (
		unprotectedParent = "parent eth1 is not protected"
		second            = "is a second mail server"
	)
	for _, kind := range []string{"macvlan", "ipvlan"} {
		for _, tc := range []struct {
			name         string
			parent       string // only eth0 is protected
			prefix       string // the container's address
			hostListener string
			serving      bool // the container counts as the mail server
			note         string
		}{
			{
				name:         "null client on the host",
				parent:       "eth0",
				prefix:       "192.0.2.30/24",
				hostListener: "127.0.0.1:25",
				serving:      true,
			},
			{
				name:         "IPv6",
				parent:       "eth0",
				prefix:       "2001:db8::30/64",
				hostListener: "[::1]:25",
				serving:      true,
			},
			{
				name:         "unprotected parent",
				parent:       "eth1",
				prefix:       "198.51.100.30/24",
				hostListener: "127.0.0.1:25",
				serving:      true,
				note:         unprotectedParent,
			},
			{
				name:         "mail server on the host",
				parent:       "eth0",
				prefix:       "192.0.2.30/24",
				hostListener: ":25",
				note:         second,
			},
		} {
			t.Run(kind+"/"+tc.name, func(t *testing.T) {
				host := newTestHost(t)
				host.serve("exim4", tc.hostListener)

				before := host.multicastLists()
				host.addContainer(kind, tc.parent, tc.prefix).serve("maddy", ":25")
				if host.multicastLists() == before {
					t.Error("the start of the container left the multicast lists unchanged, want a change")
				}

				tracker, notes := host.find()
				addr := netip.MustParsePrefix(tc.prefix).Addr()
				if len(tracker.tracked) != 1 {
					t.Fatalf("Find tracks %d containers, want 1", len(tracker.tracked))
				}
				if got := tracker.tracked[0].Addr; got != addr {
					t.Fatalf("Find tracks a container at %s, want %s", got, addr)
				}
				if id := tracker.ServerNetnsID(); (id >= 0) != tc.serving {
					t.Errorf("ServerNetnsID returned %d; want a container: %t", id, tc.serving)
				}
				for _, note := range []string{unprotectedParent, second} {
					if want := note == tc.note; strings.Contains(notes, note) != want {
						t.Errorf("the notes are %q; want %q in them: %t", notes, note, want)
					}
				}
			})
		}
	}
}

// Any user can create a namespace with a macvlan interface on a parent of its own, even with the index of eth0.
func TestIgnoresMacvlanOnForeignParent(t *testing.T) {
	host := newTestHost(t)
	foreign := newTestHost(t)
	foreign.addContainer("macvlan", "eth0", "192.0.2.30/24").serve("exim4", ":25", ":2525")

	if tracker, notes := host.find(); len(tracker.tracked) > 0 || notes != "" {
		t.Errorf("Find tracks %d containers with the notes %q, want none", len(tracker.tracked), notes)
	}
}

// Find reports the ports that accept SMTP from outside but are not protected, and no other listener.
func TestFindsUnprotectedSMTPPorts(t *testing.T) {
	host := newTestHost(t)
	host.serve("exim4", "192.0.2.25:8025", "127.0.0.1:10025", "[::1]:10026")
	host.serve("stalwart", ":25", ":26", ":443", ":8080")
	host.serve("dovecot", ":587", ":24", ":143", ":993", ":4190", ":12345")
	host.serve("node", ":2525")
	host.serve("docker-proxy -container-ip 172.17.0.2 -container-port 25", ":2526")
	host.serve("docker-proxy -container-ip 172.17.0.2 -container-port 80", ":8081")
	host.addContainer("veth", "", "172.17.0.2/16").serve("exim4", ":25", ":10025")
	host.addContainer("macvlan", "eth0", "10.0.0.30/24").serve("smtpd", ":2525")

	tracker, notes := host.find()
	want := map[netip.Addr][]uint16{
		{}:                               {26, 2526, 8025}, // the host itself
		netip.MustParseAddr("10.0.0.30"): {2525},
	}
	if diff := cmp.Diff(want, tracker.lastReport.Unprotected); diff != "" {
		t.Errorf("unprotected ports of Find mismatch (-want +got):\n%s", diff)
	}
	if want := "container 10.0.0.30 accepts SMTP on unprotected port 2525"; !strings.Contains(notes, want) {
		t.Errorf("the notes are %q, want %q in them", notes, want)
	}
}

// A packet for bond0.7 arrives on eth0 and passes bond0, so a filter on any of the three sees it. A filter on an
// interface above bond0.7 does not.
func TestPassesFilterFollowsStackedInterfaces(t *testing.T) {
	eth0 := &netlink.Device{LinkAttrs: netlink.LinkAttrs{Name: "eth0", Index: 1, MasterIndex: 2, NetNsID: -1}}
	bond := &netlink.Bond{LinkAttrs: netlink.LinkAttrs{Name: "bond0", Index: 2, NetNsID: -1}}
	vlan := &netlink.Vlan{LinkAttrs: netlink.LinkAttrs{Name: "bond0.7", Index: 3, ParentIndex: 2, NetNsID: -1}}
	shim := &netlink.Macvlan{LinkAttrs: netlink.LinkAttrs{Name: "shim", Index: 4, ParentIndex: 3, NetNsID: -1}}
	links := []netlink.Link{eth0, bond, vlan, shim}

	for filtered, want := range map[string]bool{"eth0": true, "bond0": true, "bond0.7": true, "shim": false} {
		if got := passesFilter(vlan, links, []string{filtered}); got != want {
			t.Errorf("with the filter on %s, passesFilter(bond0.7) = %t, want %t", filtered, got, want)
		}
	}
}
