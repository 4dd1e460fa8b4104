package bpf

import (
	"net"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/bpf/internal/nettest"
)

// While four connections are in the accept queue, unknown clients are dropped on that port and known senders pass.
func TestFullAcceptQueueAdmitsOnlyKnownSenders(t *testing.T) {
	nettest.Enter(t)
	fd, err := unix.Socket(unix.AF_INET6, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	must(t, err)
	defer unix.Close(fd)
	must(t, unix.Bind(fd, &unix.SockaddrInet6{Port: 25}))
	must(t, unix.Listen(fd, 8)) // never accepts, so that the queue fills up
	if kernelOffsets().acceptBacklog == 0 {
		t.Skip("skipped: this kernel has no BTF")
	}

	for _, name := range []string{"xdp", "tc", "ip"} {
		filter := newAdmissionFixture(t, Options{Flood: true}, nil).onlyProgram(name)
		filter.setKnownSenders(t, "192.0.2.7")
		expect := func(want Reason, pkt []byte) {
			t.Helper()
			if got, _ := filter.run(t, name, pkt); got != want {
				t.Errorf("%s: got %s, want %s", name, got, want)
			}
		}

		must(t, filter.shield.Admit(ScopeMX, 1, 4, time.Now().Add(5*time.Second)))
		var queue []net.Conn
		for i := range 7 {
			want := PassNotBlocked
			if i >= 4 {
				want = DropStranger
			}
			expect(want, synPacket("192.0.2.1"))
			expect(want, synPacket("2001:db8::1"))
			expect(PassNotBlocked, synPacket("192.0.2.7"))
			conn, err := net.Dial("tcp", "127.0.0.1:25")
			must(t, err)
			queue = append(queue, conn)
		}
		expect(PassNotBlocked, frame{src: "192.0.2.1", port: 465}.bytes()) // this port has no listener

		// Without a limit, the length of the queue does not matter.
		must(t, filter.shield.Admit(ScopeMX, 1, 0, time.Now().Add(5*time.Second)))
		expect(PassNotBlocked, synPacket("192.0.2.1"))

		for _, conn := range queue {
			served, _, err := unix.Accept(fd)
			must(t, err)
			unix.Close(served)
			conn.Close()
		}
	}
}

// The accept queue of a mail server in a container is found through the ID of its network namespace.
func TestAcceptQueueInOtherNamespaceLimitsUnknownClients(t *testing.T) {
	nettest.Enter(t)
	if kernelOffsets().acceptBacklog == 0 {
		t.Skip("skipped: this kernel has no BTF")
	}

	container, err := netns.Get()
	must(t, err)
	defer container.Close()
	listener, err := net.Listen("tcp", ":25")
	must(t, err)
	defer listener.Close()
	queued, err := net.Dial("tcp", "127.0.0.1:25")
	must(t, err)
	defer queued.Close()

	nettest.Enter(t)
	const containerID = 7
	must(t, netlink.SetNetNsIdByFd(int(container), containerID))
	filter := newAdmissionFixture(t, Options{Flood: true}, nil).onlyProgram("xdp")
	for id, want := range map[int]Reason{
		-1:              PassNotBlocked,
		containerID:     DropStranger,
		containerID + 1: PassNotBlocked,
	} {
		must(t, filter.shield.SetListenerNamespace(id))
		must(t, filter.shield.Admit(ScopeMX, 1, 1, time.Now().Add(10*time.Second)))
		if got, _ := filter.run(t, "xdp", synPacket("192.0.2.1")); got != want {
			t.Errorf("namespace %d: got %s, want %s", id, got, want)
		}
	}
}
