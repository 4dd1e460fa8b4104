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
	t.Parallel()
	const knownSender, queueLimit, noQueueLimit = "192.0.2.7", 4, 0
	nettest.Enter(t)
	fd, err := unix.Socket(unix.AF_INET6, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	must(t, err)
	defer unix.Close(fd)
	must(t, unix.Bind(fd, &unix.SockaddrInet6{Port: 25}))
	must(t, unix.Listen(fd, 2*queueLimit)) // connections stay in the queue until the test accepts them
	if kernelOffsets().acceptBacklog == 0 {
		t.Skip("skipped: this kernel has no BTF")
	}

	for _, name := range allPrograms {
		filter := newAdmissionFixture(t, Options{Flood: true}, nil).onlyProgram(name)
		filter.setKnownSenders(t, knownSender)
		expect := func(want Reason, pkt []byte) {
			t.Helper()
			if got := filter.runProgram(t, name, pkt); got != want {
				t.Errorf("%s: SYN %x: got %s, want %s", name, pkt, got, want)
			}
		}

		// Add one connection after another to the queue.
		must(t, filter.shield.Admit(ScopeMX, admitAll, queueLimit, time.Now().Add(5*time.Second)))
		var queue []net.Conn
		for len(queue) < queueLimit+3 {
			want := PassNotBlocked
			if len(queue) >= queueLimit {
				want = DropStranger
			}
			expect(want, synPacket("192.0.2.1"))
			expect(want, synPacket("2001:db8::1"))
			expect(PassNotBlocked, synPacket(knownSender))

			conn, err := net.Dial("tcp", "127.0.0.1:25")
			must(t, err)
			queue = append(queue, conn)
		}
		expect(PassNotBlocked, frame{src: "192.0.2.1", port: 465}.bytes()) // this port has no listener

		// Without a limit, the length of the queue does not matter.
		must(t, filter.shield.Admit(ScopeMX, admitAll, noQueueLimit, time.Now().Add(5*time.Second)))
		expect(PassNotBlocked, synPacket("192.0.2.1"))

		// Empty the queue for the next program.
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
	t.Parallel()
	nettest.Enter(t)
	if kernelOffsets().acceptBacklog == 0 {
		t.Skip("skipped: this kernel has no BTF")
	}

	// The container's listener has one connection in its queue.
	container, err := netns.Get()
	must(t, err)
	defer container.Close()
	listener, err := net.Listen("tcp", ":25")
	must(t, err)
	defer listener.Close()
	queued, err := net.Dial("tcp", "127.0.0.1:25")
	must(t, err)
	defer queued.Close()

	// The shield runs in a second namespace, which knows the first by an ID.
	nettest.Enter(t)
	const containerID, unusedID, queueLimit = 7, 8, 1
	must(t, netlink.SetNetNsIdByFd(int(container), containerID))
	filter := newAdmissionFixture(t, Options{Flood: true}, nil).onlyProgram("xdp")
	for id, want := range map[int]Reason{
		ownNamespace: PassNotBlocked,
		containerID:  DropStranger,
		unusedID:     PassNotBlocked,
	} {
		must(t, filter.shield.SetListenerNamespace(id))
		must(t, filter.shield.Admit(ScopeMX, admitAll, queueLimit, time.Now().Add(10*time.Second)))
		if got := filter.runProgram(t, "xdp", synPacket("192.0.2.1")); got != want {
			t.Errorf("namespace %d: got %s, want %s", id, got, want)
		}
	}
}
