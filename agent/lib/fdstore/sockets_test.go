package fdstore

import (
	"bytes"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/scripts/testenv"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

// fakeSystemd implements systemd's side of the file descriptor store protocol.
type fakeSystemd struct {
	t    *testing.T
	path notifySocket
	conn *net.UnixConn

	mu   sync.Mutex
	held []*os.File
}

func newFakeSystemd(t *testing.T) *fakeSystemd {
	t.Helper()
	path := filepath.Join(t.TempDir(), "notify")
	conn, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: path, Net: "unixgram"})
	if err != nil {
		t.Fatal(err)
	}

	s := &fakeSystemd{t: t, path: notifySocket(path), conn: conn}
	done := make(chan struct{})
	go func() {
		defer close(done)
		s.serve()
	}()
	t.Cleanup(func() {
		conn.Close()
		<-done
		s.remove(func(*os.File) bool { return true })
	})
	return s
}

func (s *fakeSystemd) serve() {
	buf := make([]byte, 4096)
	oob := make([]byte, 256)
	for {
		n, oobLen, _, _, err := s.conn.ReadMsgUnix(buf, oob)
		if err != nil {
			return
		}

		var fds []int
		if msgs, err := unix.ParseSocketControlMessage(oob[:oobLen]); err == nil && len(msgs) == 1 {
			fds, _ = unix.ParseUnixRights(&msgs[0])
		}

		text := string(buf[:n])
		_, name, _ := strings.Cut(text, "FDNAME=")
		switch {
		case strings.HasPrefix(text, "FDSTORE=1\n"):
			s.mu.Lock()
			s.held = append(s.held, os.NewFile(uintptr(fds[0]), name))
			s.mu.Unlock()
		case strings.HasPrefix(text, "FDSTOREREMOVE=1\n"):
			s.remove(func(f *os.File) bool { return f.Name() == name })
		case text == "BARRIER=1":
			unix.Close(fds[0])
		default:
			s.t.Errorf("unexpected notification %q", text)
		}
	}
}

func (s *fakeSystemd) remove(which func(*os.File) bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.held = slices.DeleteFunc(s.held, func(f *os.File) bool { return which(f) && f.Close() == nil })
}

// awaitMessages waits until all earlier messages have been processed. Any removal does that, because it ends with a
// barrier.
func (s *fakeSystemd) awaitMessages() {
	s.t.Helper()
	if err := s.path.remove([]string{"nobody"}); err != nil {
		s.t.Fatal(err)
	}
}

// names returns the names of the stored sockets.
func (s *fakeSystemd) names() (list []string) {
	s.t.Helper()
	s.awaitMessages()

	s.mu.Lock()
	defer s.mu.Unlock()
	for _, f := range s.held {
		list = append(list, f.Name())
	}
	slices.Sort(list)
	return list
}

// startAgent simulates the start of an agent that receives the stored sockets and those in more. The agent stops when
// the test ends or when end is called.
func (s *fakeSystemd) startAgent(log *slog.Logger, more []*os.File, wanted ...net.Addr) (sockets *Sockets, end func()) {
	s.t.Helper()
	s.awaitMessages()

	files := more
	s.mu.Lock()
	for _, f := range s.held {
		files = append(files, dup(s.t, f, f.Name()))
	}
	s.mu.Unlock()

	sockets = receive(log, s.path, files, wanted)
	end = func() {
		for _, held := range sockets.heldSockets {
			held.Close()
		}
		sockets.heldSockets = nil
	}
	s.t.Cleanup(end)
	return sockets, end
}

func dup(t *testing.T, f interface{ Fd() uintptr }, name string) *os.File {
	t.Helper()
	fd, err := unix.FcntlInt(f.Fd(), unix.F_DUPFD_CLOEXEC, 3)
	if err != nil {
		t.Fatal(err)
	}
	return os.NewFile(uintptr(fd), name)
}

var discardLog = slog.New(slog.DiscardHandler)

// freePort returns a port that is free for TCP and for UDP.
func freePort(t *testing.T) uint16 {
	t.Helper()
	for range 20 {
		c, err := net.ListenUDP("udp4", &net.UDPAddr{IP: net.IPv4zero})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()

		port := c.LocalAddr().(*net.UDPAddr).AddrPort().Port()
		if l, err := net.ListenTCP("tcp4", &net.TCPAddr{Port: int(port)}); err == nil {
			l.Close()
			return port
		}
	}
	t.Fatal("no port is free")
	return 0
}

type listenerPair struct {
	udp *net.UDPConn
	tcp *net.TCPListener
}

func (p listenerPair) close() {
	p.udp.Close()
	p.tcp.Close()
}

func listen(t *testing.T, sockets *Sockets, at netip.AddrPort) listenerPair {
	t.Helper()
	udp, err := sockets.ListenUDP("udp", net.UDPAddrFromAddrPort(at))
	if err != nil {
		t.Fatal(err)
	}
	tcp, err := sockets.ListenTCP("tcp", net.TCPAddrFromAddrPort(at))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(listenerPair{udp, tcp}.close)
	return listenerPair{udp, tcp}
}

func udpAndTCPAddrs(at netip.AddrPort) []net.Addr {
	return []net.Addr{net.UDPAddrFromAddrPort(at), net.TCPAddrFromAddrPort(at)}
}

// isPortInUse reports whether the port cannot be bound, even with SO_REUSEADDR and SO_REUSEPORT.
func isPortInUse(at netip.AddrPort) bool {
	for _, kind := range []int{unix.SOCK_DGRAM, unix.SOCK_STREAM} {
		fd, err := unix.Socket(unix.AF_INET, kind|unix.SOCK_CLOEXEC, 0)
		if err != nil {
			panic(err)
		}
		defer unix.Close(fd)
		_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1)
		_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEPORT, 1)
		if unix.Bind(fd, &unix.SockaddrInet4{Addr: at.Addr().As4(), Port: int(at.Port())}) == nil {
			return false
		}
	}
	return true
}

// Requests that arrive while no agent runs are answered by the next agent, and no other program can bind the port.
func TestPortsStayOpenAcrossRestart(t *testing.T) {
	for _, host := range []string{"127.0.0.1", "0.0.0.0", "::", "::1"} {
		t.Run(host, func(t *testing.T) {
			probe, err := net.Listen("tcp", net.JoinHostPort(host, "0"))
			testenv.Require(t, testenv.Feature("the address "+host, err))
			probe.Close()

			systemd := newFakeSystemd(t)
			at := netip.AddrPortFrom(netip.MustParseAddr(host), freePort(t))
			target := netip.AddrPortFrom(netip.MustParseAddr("127.0.0.1"), at.Port())
			if host == "::1" {
				target = at
			}

			// The first agent opens the port and exits.
			first, end := systemd.startAgent(discardLog, nil, udpAndTCPAddrs(at)...)
			listen(t, first, at).close()
			end()

			// Clients arrive while no agent runs.
			query, err := net.Dial("udp", target.String())
			if err != nil {
				t.Fatal(err)
			}
			defer query.Close()
			if _, err := query.Write([]byte("are you there")); err != nil {
				t.Fatal(err)
			}
			conn, err := net.Dial("tcp", target.String())
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
			if target.Addr().Is4() && !isPortInUse(target) {
				t.Error("another program can bind the port")
			}

			// The next agent adopts both sockets, and finds the clients waiting.
			next, _ := systemd.startAgent(discardLog, nil, udpAndTCPAddrs(at)...)
			if len(next.heldSockets) != 2 {
				t.Fatalf("adopted %d sockets, want 2", len(next.heldSockets))
			}
			listeners := listen(t, next, at)
			buf := make([]byte, 100)
			_ = listeners.udp.SetReadDeadline(time.Now().Add(10 * time.Second))
			if n, _, err := listeners.udp.ReadFrom(buf); err != nil || string(buf[:n]) != "are you there" {
				t.Errorf("ReadFrom() = %q, %v; want the query that was sent during the restart", buf[:n], err)
			}

			_ = listeners.tcp.SetDeadline(time.Now().Add(10 * time.Second))
			accepted, err := listeners.tcp.Accept()
			if err != nil {
				t.Fatalf("cannot accept the connection that was made during the restart: %v", err)
			}
			accepted.Close()

			// A server may fail and then listen again in the same process.
			listeners.close()
			listen(t, next, at)
			if names := systemd.names(); len(names) != 2 {
				t.Errorf("systemd holds %v, want 2 sockets", names)
			}
		})
	}
}

// Sockets that the new config does not need are closed, in systemd too, before any new one is opened. Otherwise,
// binding 0.0.0.0 would conflict with 127.0.0.1.
func TestUnusedSocketsAreClosedAfterAddressChange(t *testing.T) {
	systemd := newFakeSystemd(t)
	at := netip.AddrPortFrom(netip.MustParseAddr("127.0.0.1"), freePort(t))
	old, end := systemd.startAgent(discardLog, nil, udpAndTCPAddrs(at)...)
	listen(t, old, at).close()
	end()

	// The address changes to 0.0.0.0.
	wide := netip.AddrPortFrom(netip.IPv4Unspecified(), at.Port())
	next, end := systemd.startAgent(discardLog, nil, udpAndTCPAddrs(wide)...)
	listen(t, next, wide).close()
	end()

	// The listeners are removed from the config.
	_, end = systemd.startAgent(discardLog, nil)
	if isPortInUse(at) {
		t.Error("an agent without listeners keeps the port open")
	}
	if names := systemd.names(); names != nil {
		t.Errorf("systemd holds %v for an agent without listeners, want nothing", names)
	}
	end()
}

// If only one of the TCP and UDP sockets can be opened, it is closed again, because the agent would not serve it.
func TestFailedTCPListenReleasesUDPSocket(t *testing.T) {
	systemd := newFakeSystemd(t)
	at := netip.AddrPortFrom(netip.MustParseAddr("127.0.0.1"), freePort(t))
	other, err := net.Listen("tcp4", at.String())
	if err != nil {
		t.Fatal(err)
	}
	defer other.Close()

	sockets, _ := systemd.startAgent(discardLog, nil, udpAndTCPAddrs(at)...)
	udp, err := sockets.ListenUDP("udp", net.UDPAddrFromAddrPort(at))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := sockets.ListenTCP("tcp", net.TCPAddrFromAddrPort(at)); err == nil {
		t.Fatal("ListenTCP succeeded on a port that is in use")
	}

	udp.Close()
	c, err := net.ListenPacket("udp4", at.String())
	if err != nil {
		t.Fatal("the UDP socket is still open: ", err)
	}
	c.Close()
}

// unitSocket returns a socket that is bound as systemd binds those of a .socket unit. It does not listen.
func unitSocket(t *testing.T, kind int, at netip.AddrPort) *os.File {
	t.Helper()
	fd, err := unix.Socket(unix.AF_INET, kind|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	f := os.NewFile(uintptr(fd), "mxshield-agent.socket")
	t.Cleanup(func() { f.Close() })

	if err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1); err != nil {
		t.Fatal(err)
	}
	if err := unix.Bind(fd, &unix.SockaddrInet4{Addr: at.Addr().As4(), Port: int(at.Port())}); err != nil {
		t.Fatal(err)
	}
	return f
}

// Sockets of a .socket unit are used if their addresses are configured. systemd opens them with SO_REUSEADDR, which
// lets other programs share the UDP port, so the package clears that option.
func TestSocketUnitSocketsAreAdopted(t *testing.T) {
	systemd := newFakeSystemd(t)
	at := netip.AddrPortFrom(netip.MustParseAddr("127.0.0.1"), freePort(t))
	udp := unitSocket(t, unix.SOCK_DGRAM, at)
	tcp := unitSocket(t, unix.SOCK_STREAM, at)
	if err := unix.Listen(int(tcp.Fd()), unix.SOMAXCONN); err != nil {
		t.Fatal(err)
	}
	if isPortInUse(at) {
		t.Fatal("test precondition failed: the UDP port cannot be shared")
	}

	passed := []*os.File{dup(t, udp, udp.Name()), dup(t, tcp, tcp.Name())}
	sockets, end := systemd.startAgent(discardLog, passed, udpAndTCPAddrs(at)...)
	listen(t, sockets, at).close()
	end()

	if !isPortInUse(at) {
		t.Error("another program can share the port")
	}
	if names := systemd.names(); names != nil {
		t.Errorf("the unit's sockets were also added to the store: %v", names)
	}
}

func TestUnsuitableFilesAreIgnoredWithWarning(t *testing.T) {
	systemd := newFakeSystemd(t)
	at := netip.AddrPortFrom(netip.MustParseAddr("127.0.0.1"), freePort(t))
	unconfigured := dup(t, unitSocket(t, unix.SOCK_DGRAM, at), "other.socket") // the agent wants only TCP
	notListening := unitSocket(t, unix.SOCK_STREAM, at)

	pipe, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer w.Close()

	local, err := net.Dial("udp", at.String())
	if err != nil {
		t.Fatal(err)
	}
	defer local.Close()
	connected, err := local.(*net.UDPConn).File()
	if err != nil {
		t.Fatal(err)
	}

	var log bytes.Buffer
	logger := slog.New(slog.NewTextHandler(&log, nil))
	passed := []*os.File{pipe, connected, notListening, unconfigured}
	sockets, _ := systemd.startAgent(logger, passed, net.TCPAddrFromAddrPort(at))

	if len(sockets.heldSockets) != 0 {
		t.Errorf("adopted the unsuitable socket %v", sockets.heldSockets[0])
	}
	for _, want := range []string{
		"not a TCP or UDP socket",
		"is connected",
		"is not listening",
		`other.socket error="the config has no listener on udp ` + at.String(),
	} {
		if !strings.Contains(log.String(), want) {
			t.Errorf("the log does not contain %q:\n%s", want, &log)
		}
	}
}

func TestSocketsCloseWithoutSystemd(t *testing.T) {
	at := netip.AddrPortFrom(netip.MustParseAddr("127.0.0.1"), freePort(t))
	sockets := receive(discardLog, "", nil, udpAndTCPAddrs(at))
	listen(t, sockets, at).close()
	if isPortInUse(at) {
		t.Error("the port is still in use")
	}
}
