package bpf

import (
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/bpf/internal/nettest"
)

func newTestProbe(t *testing.T) *ProcessProbe {
	t.Helper()
	if kernelOffsets().acceptBacklog == 0 {
		t.Skip("skipped: this kernel has no BTF")
	}
	probe, err := NewProcessProbe()
	must(t, err)
	t.Cleanup(probe.Close)
	return probe
}

// acceptBlocking connects to a dual-stack listener, and returns the server's socket, which Go's poller does not watch.
func acceptBlocking(t *testing.T, address string) (fd int, client net.Conn) {
	t.Helper()
	listener, err := unix.Socket(unix.AF_INET6, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	must(t, err)
	t.Cleanup(func() { unix.Close(listener) })
	must(t, unix.Bind(listener, &unix.SockaddrInet6{Port: 25}))
	must(t, unix.Listen(listener, 1))

	client, err = net.Dial("tcp", address)
	must(t, err)
	t.Cleanup(func() { client.Close() })
	fd, _, err = unix.Accept(listener)
	must(t, err)
	t.Cleanup(func() { unix.Close(fd) })
	return fd, client
}

// waitInPoll returns a function that polls a socket for the given events.
func waitInPoll(events int16) func(fd int) error {
	return func(fd int) error {
		_, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: events}}, noTimeout)
		return err
	}
}

// waitLikeRelay polls a socket together with a pipe to the mail server.
func waitLikeRelay(fd int) error {
	var pipe [2]int
	_ = unix.Pipe2(pipe[:], unix.O_CLOEXEC)
	defer unix.Close(pipe[0])
	defer unix.Close(pipe[1])

	files := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}, {Fd: int32(pipe[0]), Events: unix.POLLIN}}
	_, err := unix.Poll(files, noTimeout)
	return err
}

func waitInSelect(fd int) error {
	var readable unix.FdSet
	readable.Set(fd)
	_, err := unix.Select(fd+1, &readable, nil, nil, nil)
	return err
}

func waitInRead(fd int) error {
	_, err := unix.Read(fd, make([]byte, 1))
	return err
}

func waitInEpoll(fd int) error {
	epoll, _ := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	defer unix.Close(epoll)
	_ = unix.EpollCtl(epoll, unix.EPOLL_CTL_ADD, fd, &unix.EpollEvent{Events: unix.EPOLLIN})
	_, err := unix.EpollWait(epoll, make([]unix.EpollEvent, 1), noTimeout)
	return err
}

const noTimeout = -1

// A server blocks on a connection in various system calls. The probe must tell whether it waits for the client's data.
func TestProcessProbeTellsWhetherServerWaitsForClient(t *testing.T) {
	for name, tt := range map[string]struct {
		address string
		wait    func(fd int) error // returns when the client has disconnected
		want    ProcessState
	}{
		"poll, as in Postfix":    {"127.0.0.1:25", waitInPoll(unix.POLLIN), ProcessWaiting},
		"poll, IPv6":             {"[::1]:25", waitInPoll(unix.POLLIN), ProcessWaiting},
		"read":                   {"127.0.0.1:25", waitInRead, ProcessWaiting},
		"delay in Exim's ACL":    {"127.0.0.1:25", waitInPoll(unix.POLLRDHUP), ProcessBusy},
		"select, as in Sendmail": {"127.0.0.1:25", waitInSelect, ProcessWaiting},
		"relay process":          {"127.0.0.1:25", waitLikeRelay, ProcessUnknown},
		"epoll":                  {"127.0.0.1:25", waitInEpoll, ProcessUnknown},
	} {
		t.Run(name, func(t *testing.T) {
			nettest.Enter(t)
			probe := newTestProbe(t)
			fd, client := acceptBlocking(t, tt.address)
			local := netip.MustParseAddrPort(tt.address)
			peer := netip.MustParseAddrPort(client.LocalAddr().String())

			if got := probe.State(ownNamespace, local, peer); got != ProcessBusy {
				t.Errorf("before the wait: state %d, want %d", got, ProcessBusy)
			}
			otherPeer := netip.AddrPortFrom(peer.Addr(), 1)
			if got := probe.State(ownNamespace, local, otherPeer); got != ProcessUnknown {
				t.Errorf("connection that does not exist: state %d, want %d", got, ProcessUnknown)
			}

			done := make(chan struct{})
			go func() {
				defer close(done)
				for tt.wait(fd) == unix.EINTR { // a signal has interrupted the wait
				}
			}()
			defer func() {
				client.Close()
				<-done
			}()

			// Require the state 20 times in a row, because the goroutine may not have started waiting yet.
			deadline := time.Now().Add(time.Minute)
			for matches := 0; matches < 20; {
				got := probe.State(ownNamespace, local, peer)
				if got == tt.want {
					matches++
				} else {
					matches = 0
				}
				if time.Now().After(deadline) {
					t.Fatalf("during the wait: state %d, want %d", got, tt.want)
				}
				time.Sleep(time.Millisecond)
			}
		})
	}
}

// A connection in another network namespace is found only through that namespace's ID.
func TestProcessProbeFindsConnectionInContainer(t *testing.T) {
	nettest.Enter(t)
	probe := newTestProbe(t)
	container, err := netns.Get()
	must(t, err)
	defer container.Close()
	_, client := acceptBlocking(t, "127.0.0.1:25")
	local := netip.MustParseAddrPort("127.0.0.1:25")
	peer := netip.MustParseAddrPort(client.LocalAddr().String())

	nettest.Enter(t)
	const containerID = 7
	must(t, netlink.SetNetNsIdByFd(int(container), containerID))
	for id, want := range map[int]ProcessState{ownNamespace: ProcessUnknown, containerID: ProcessBusy} {
		if got := probe.State(id, local, peer); got != want {
			t.Errorf("namespace %d: state %d, want %d", id, got, want)
		}
	}
}
