package sessions

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/lib/wake"
	"github.com/mxshield/mxshield/scripts/seeds"
	"github.com/mxshield/mxshield/scripts/testenv"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// testTimeout is how long a test waits for an expected event.
const testTimeout = time.Minute

func eventually(t *testing.T, what string, f func() bool) {
	t.Helper()
	for end := time.Now().Add(testTimeout); !f(); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("%s: not within %s", what, testTimeout)
		}
	}
}

// testNet has a mail host and a client in two network namespaces that are connected by a veth pair. The test's
// goroutine is locked to a thread in the mail host's namespace. The thread and the namespaces end with the test.
type testNet struct {
	t            *testing.T
	host, client netns.NsHandle
}

const host4, host6 = "192.0.2.25", "2001:db8:25::25"

func newTestNet(t *testing.T) *testNet {
	t.Helper()
	testenv.Require(t, testenv.Kernel)
	runtime.LockOSThread() // never unlocked: the thread ends with the goroutine

	tn := &testNet{t: t}
	for _, ns := range []*netns.NsHandle{&tn.client, &tn.host} {
		h, err := netns.New()
		if err != nil {
			t.Fatal("cannot make a network namespace:", err)
		}
		*ns = h
		t.Cleanup(func() { h.Close() })
		for _, s := range []string{"all", "default"} {
			must(t, os.WriteFile("/proc/sys/net/ipv6/conf/"+s+"/accept_dad", []byte("0"), 0))
		}
	}

	up := func(name string, addrs ...string) {
		l, err := netlink.LinkByName(name)
		must(t, err)
		must(t, netlink.LinkSetUp(l))
		for _, a := range addrs {
			addr, err := netlink.ParseAddr(a)
			must(t, err)
			addr.Flags = unix.IFA_F_NODAD
			must(t, netlink.AddrAdd(l, addr))
		}
	}
	route := func(dst, via string) {
		_, ip, _ := net.ParseCIDR(dst)
		must(t, netlink.RouteAdd(&netlink.Route{Dst: ip, Gw: net.ParseIP(via)}))
	}

	veth := &netlink.Veth{
		LinkAttrs:     netlink.LinkAttrs{Name: "eth0"},
		PeerName:      "eth0",
		PeerNamespace: netlink.NsFd(tn.client),
	}
	must(t, netlink.LinkAdd(veth))
	up("lo")
	up("eth0", host4+"/24", host6+"/64")

	// The client can use any address of two networks, which the mail host routes to it.
	tn.inNamespace(tn.client, func() {
		up("lo")
		up("eth0", "192.0.2.1/24", "2001:db8:25::1/64")
		lo, err := netlink.LinkByName("lo")
		must(t, err)
		for _, local := range []string{"198.18.0.0/16", "2001:db8:bad::/48"} {
			_, ip, _ := net.ParseCIDR(local)
			must(t, netlink.RouteAdd(&netlink.Route{
				LinkIndex: lo.Attrs().Index,
				Dst:       ip,
				Type:      unix.RTN_LOCAL,
				Table:     unix.RT_TABLE_LOCAL,
				Scope:     netlink.SCOPE_HOST,
			}))
		}
		must(t, os.WriteFile("/proc/sys/net/ipv6/ip_nonlocal_bind", []byte("1"), 0))
	})
	route("198.18.0.0/16", "192.0.2.1")
	route("2001:db8:bad::/48", "2001:db8:25::1")
	return tn
}

func (tn *testNet) inNamespace(ns netns.NsHandle, f func()) {
	tn.t.Helper()
	must(tn.t, netns.Set(ns))
	defer func() { must(tn.t, netns.Set(tn.host)) }()
	f()
}

// listen starts an echo server on the mail host.
func (tn *testNet) listen(network, addr string) {
	tn.t.Helper()
	var lc net.ListenConfig
	lc.SetMultipathTCP(false)
	l, err := lc.Listen(tn.t.Context(), network, addr)
	must(tn.t, err)
	tn.t.Cleanup(func() { l.Close() })
	go echo(l)
}

func echo(l net.Listener) {
	for {
		c, err := l.Accept()
		if err != nil {
			return
		}
		go func() {
			defer c.Close()
			b := make([]byte, 1)
			for {
				if _, err := c.Read(b); err != nil {
					return
				}
				if _, err := c.Write(b); err != nil {
					return
				}
			}
		}()
	}
}

// dial opens a session from the client, and checks that it works.
func (tn *testNet) dial(from, to string) net.Conn {
	tn.t.Helper()
	var c net.Conn
	tn.inNamespace(tn.client, func() {
		d := net.Dialer{Timeout: 5 * time.Second, LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}, KeepAlive: -1}
		d.SetMultipathTCP(false)
		var err error
		c, err = d.Dial("tcp", to)
		must(tn.t, err)
	})
	tn.t.Cleanup(func() { c.Close() })

	if !isAlive(c) {
		tn.t.Fatalf("the session from %s to %s has no echo, want one", from, to)
	}
	return c
}

// isAlive reports whether the server still echoes data on connection c.
func isAlive(c net.Conn) bool {
	_ = c.SetDeadline(time.Now().Add(testTimeout))
	if _, err := c.Write([]byte{'x'}); err != nil {
		return false
	}
	_, err := c.Read(make([]byte, 1))
	return err == nil
}

// awaitReset waits for connection c to end and reports whether the peer reset it.
func awaitReset(c net.Conn) bool {
	_ = c.SetDeadline(time.Now().Add(testTimeout))
	_, err := c.Read(make([]byte, 1))
	return errors.Is(err, syscall.ECONNRESET)
}

// startCloser runs a Closer in the namespace of the mail host until the test ends.
func (tn *testNet) startCloser(cl *Closer) {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() {
		defer close(done)
		runtime.LockOSThread()
		if err := netns.Set(tn.host); err != nil {
			tn.t.Errorf("cannot enter the namespace of the mail host: %v", err)
			return
		}
		_ = cl.Run(ctx)
	}()
	tn.t.Cleanup(func() {
		cancel()
		<-done
	})
}

var ports = []uint16{25, 587}

// A fakeFilter holds the peers whose connections are drained.
type fakeFilter struct {
	drained  sync.Map
	isActive atomic.Bool
}

func (f *fakeFilter) ActivateDraining(active bool) error {
	f.isActive.Store(active)
	return nil
}

func (f *fakeFilter) Drain(peer netip.AddrPort, _ uint16, d time.Duration) error {
	f.drained.Store(peer.String(), d > 0)
	return nil
}

func (f *fakeFilter) drains(client net.Conn) bool {
	isDrained, _ := f.drained.Load(client.LocalAddr().String())
	return isDrained == true && f.isActive.Load()
}

// newCloser returns a Closer for which a change is pending. It resets sessions at once.
func newCloser(isBlocked func(*Session) bool) *Closer {
	cl := New(Options{
		MailboxPorts: append(ports, 588),
		Filter:       &fakeFilter{},
		IsBlocked:    isBlocked,
		Changed:      wake.New(),
		Log:          slog.New(slog.DiscardHandler),
	})
	cl.opts.Changed.Notify()
	return cl
}

func always(*Session) bool { return true }

// Blocked sessions are closed for IPv4, IPv6 and IPv4-mapped addresses. Sessions on other ports stay open, as do those
// of other sources, and outgoing connections to a blocked source.
func TestCloserClosesOnlyBlockedSessions(t *testing.T) {
	t.Parallel()
	tn := newTestNet(t)
	tn.listen("tcp4", "192.0.2.25:25")
	tn.listen("tcp6", "[::]:587") // also accepts IPv4, as IPv4-mapped addresses, unless the kernel is set otherwise
	tn.listen("tcp6", "["+host6+"]:25")
	tn.listen("tcp4", "192.0.2.25:2525")

	// The mail host has an outgoing connection to a blocked source.
	var l net.Listener
	tn.inNamespace(tn.client, func() {
		var lc net.ListenConfig
		lc.SetMultipathTCP(false)
		var err error
		l, err = lc.Listen(t.Context(), "tcp4", "198.18.0.66:25")
		must(t, err)
	})
	defer l.Close()
	go echo(l)

	d := net.Dialer{Timeout: 5 * time.Second, LocalAddr: &net.TCPAddr{IP: net.ParseIP(host4)}}
	d.SetMultipathTCP(false)
	outgoing, err := d.Dial("tcp4", "198.18.0.66:25")
	must(t, err)
	defer outgoing.Close()

	// Go's tcp6 listener does not accept IPv4, so create a dual-stack socket explicitly.
	tn.listenDualStack(588)

	type session struct {
		what string
		c    net.Conn
	}
	open := func(what, from, to string) session {
		return session{what + ": " + from + " -> " + to, tn.dial(from, to)}
	}
	toClose := []session{
		open("IPv4", "198.18.0.66", host4+":25"),
		open("IPv4 again", "198.18.0.66", host4+":25"),
		open("IPv6", "2001:db8:bad:1::7", "["+host6+"]:25"),
		open("the same /64", "2001:db8:bad:1:ffff::9", "["+host6+"]:587"),
		open("mapped", "198.18.0.66", host4+":588"),
		open("CIDR", "198.18.7.1", host4+":25"),
		open("CIDR", "198.18.7.200", host4+":25"),
	}
	toKeep := []session{
		open("another source", "198.18.0.67", host4+":25"),
		open("another /64", "2001:db8:bad:2::7", "["+host6+"]:25"),
		open("another port", "198.18.0.66", host4+":2525"),
		open("exception in the CIDR range", "198.18.7.7", host4+":25"),
		open("blocked later", "198.18.9.9", host4+":25"),
		open("of another scope", "198.18.0.99", host4+":588"),
		{"outgoing connection", outgoing},
	}

	// All clients are blocked, except for those in the switch.
	var isLater atomic.Bool
	cl := newCloser(func(s *Session) bool {
		if s.Local.Is4In6() || s.Peer.Addr().Is4In6() {
			t.Errorf("the session from %s to %s has a mapped address", s.Peer, s.Local)
		}
		switch s.Peer.Addr().String() {
		case "198.18.7.7", "198.18.0.67", "2001:db8:bad:2::7":
			return false
		case "198.18.0.99":
			return s.Port == 25
		case "198.18.9.9":
			return isLater.Load()
		}
		return true
	})

	tn.startCloser(cl)
	for _, s := range toClose {
		if !awaitReset(s.c) {
			t.Errorf("%s: the session is open, want a reset", s.what)
		}
	}
	eventually(t, "all are counted", func() bool { return cl.Status().Closed == uint64(len(toClose)) })
	for _, s := range toKeep {
		if !isAlive(s.c) {
			t.Errorf("%s: the session is closed, want it to stay open", s.what)
		}
	}

	// A later block closes only the session of its client.
	isLater.Store(true)
	cl.opts.Changed.Notify()
	for _, s := range toKeep {
		if strings.HasPrefix(s.what, "blocked later") {
			if !awaitReset(s.c) {
				t.Errorf("%s: the session is open after the later block, want a reset", s.what)
			}
		} else if !isAlive(s.c) {
			t.Errorf("%s: the session is closed after the later block, want it to stay open", s.what)
		}
	}
	if err := cl.Status().Err; err != nil {
		t.Errorf("the status has the error %v, want none", err)
	}
}

// listenDualStack listens on an IPv6 socket that also accepts IPv4.
func (tn *testNet) listenDualStack(port int) {
	t := tn.t
	t.Helper()
	lc := net.ListenConfig{Control: func(_, _ string, c syscall.RawConn) error {
		var err error
		cerr := c.Control(func(fd uintptr) {
			err = unix.SetsockoptInt(int(fd), unix.IPPROTO_IPV6, unix.IPV6_V6ONLY, 0)
		})
		return errors.Join(cerr, err)
	}}
	lc.SetMultipathTCP(false)
	l, err := lc.Listen(t.Context(), "tcp6", fmt.Sprintf("[::]:%d", port))
	must(t, err)
	t.Cleanup(func() { l.Close() })
	go echo(l)
}

func TestCloserClosesQueuedAndHalfClosedConnections(t *testing.T) {
	t.Parallel()
	tn := newTestNet(t)
	var lc net.ListenConfig
	lc.SetMultipathTCP(false)
	l, err := lc.Listen(t.Context(), "tcp4", "192.0.2.25:25")
	must(t, err)
	defer l.Close()

	var waiting, half net.Conn
	tn.inNamespace(tn.client, func() {
		for _, c := range []*net.Conn{&waiting, &half} {
			d := net.Dialer{Timeout: 5 * time.Second, LocalAddr: &net.TCPAddr{IP: net.ParseIP("198.18.0.66")}}
			d.SetMultipathTCP(false)
			*c, err = d.Dial("tcp", "192.0.2.25:25")
			must(t, err)
		}
	})
	defer waiting.Close()
	defer half.Close()
	must(t, half.(*net.TCPConn).CloseWrite())

	count := func() (n int) {
		c, err := dialDiag()
		must(t, err)
		defer c.close()
		const states = stateEstablished | stateSynRecv | stateCloseWait
		must(t, c.dump(states, ports, func(*socket, []byte) { n++ }))
		return n
	}
	eventually(t, "both connections exist", func() bool { return count() == 2 })

	cl := newCloser(always)
	tn.startCloser(cl)
	if !awaitReset(waiting) {
		t.Error("the queued connection is open, want a reset")
	}
	if !awaitReset(half) {
		t.Error("the half-closed connection is open, want a reset")
	}
	eventually(t, "both connections are closed", func() bool { return count() == 0 && cl.Status().Closed == 2 })
}

func TestCloserScansAtMostOncePerInterval(t *testing.T) {
	t.Parallel()
	tn := newTestNet(t)
	tn.listen("tcp4", "192.0.2.25:25")
	tn.dial("198.18.0.1", host4+":25")

	var scans atomic.Int64
	cl := newCloser(func(*Session) bool {
		scans.Add(1)
		return false
	})

	start := time.Now()
	tn.startCloser(cl)
	eventually(t, "three scans have run", func() bool {
		cl.opts.Changed.Notify()
		return scans.Load() >= 3
	})
	if took := time.Since(start); took < 2*scanInterval {
		t.Errorf("three scans ran in %s, want at least %s", took, 2*scanInterval)
	}
}

// A handshake may have been in progress during the first scan.
func TestCloserScansAgainAfterAChange(t *testing.T) {
	t.Parallel()
	tn := newTestNet(t)
	tn.listen("tcp4", "192.0.2.25:25")
	c := tn.dial("198.18.0.1", host4+":25")

	var scans atomic.Int64
	tn.startCloser(newCloser(func(*Session) bool { return scans.Add(1) > 1 }))
	if !awaitReset(c) {
		t.Error("the session that the first scan missed is open, want a reset")
	}
}

// dropCapNetAdmin removes CAP_NET_ADMIN from the effective capabilities of the calling thread.
func dropCapNetAdmin() error {
	header := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	var caps [2]unix.CapUserData
	if err := unix.Capget(&header, &caps[0]); err != nil {
		return err
	}
	caps[0].Effective &^= 1 << unix.CAP_NET_ADMIN
	return unix.Capset(&header, &caps[0])
}

// Without CAP_NET_ADMIN, the Closer logs one warning and stops trying.
func TestCloserWarnsOnceWithoutCapNetAdmin(t *testing.T) {
	tn := newTestNet(t)
	tn.listen("tcp4", "192.0.2.25:25")
	c := tn.dial("198.18.0.1", host4+":25")

	var log bytes.Buffer
	cl := newCloser(always)
	cl.opts.Log = slog.New(slog.NewTextHandler(&log, nil))

	done := make(chan struct{})
	go func() {
		defer close(done)
		runtime.LockOSThread() // capabilities are per thread
		if err := netns.Set(tn.host); err != nil {
			t.Errorf("cannot enter the namespace of the mail host: %v", err)
			return
		}
		if err := dropCapNetAdmin(); err != nil {
			t.Errorf("cannot drop CAP_NET_ADMIN: %v", err)
			return
		}

		for range 5 {
			if cl.scan(ports) {
				t.Error("scan = true, want no further scan")
			}
		}
	}()
	<-done

	status := cl.Status()
	if !strings.Contains(hint.Of(status.Err), "CAP_NET_ADMIN") {
		t.Errorf("the status has the error %v, want one with a hint about CAP_NET_ADMIN", status.Err)
	}
	if status.Closed != 0 {
		t.Errorf("the status counts %d closed sessions, want 0", status.Closed)
	}
	if n := strings.Count(log.String(), "level=WARN"); n != 1 {
		t.Errorf("%d warnings, want 1: %s", n, log.String())
	}
	if !isAlive(c) {
		t.Error("the session was closed without permission, want it to stay open")
	}
}

// Missing permission and missing kernel support for SOCK_DESTROY or TCP sock_diag are permanent errors with a hint.
func TestClassifyErrorDetectsPermanentErrors(t *testing.T) {
	for _, err := range []error{unix.EOPNOTSUPP, unix.ENOENT, unix.EPROTONOSUPPORT, unix.EPERM} {
		got, permanent := classifyError(fmt.Errorf("cannot close a connection: %w", err))
		if !permanent {
			t.Errorf("classifyError(%v) reports a temporary error, want a permanent one", err)
		}
		if hint.Of(got) == "" {
			t.Errorf("classifyError(%v) has no hint, want one", err)
		}
		if !errors.Is(got, err) {
			t.Errorf("classifyError(%v) = %v, want it to wrap its argument", err, got)
		}
	}

	for _, err := range []error{nil, unix.ENOBUFS, unix.EAGAIN} {
		if got, permanent := classifyError(err); permanent || got != err {
			t.Errorf("classifyError(%v) = %v, %t, want the same error and false", err, got, permanent)
		}
	}
}

func TestListenersFindsOnlyGivenPorts(t *testing.T) {
	tn := newTestNet(t)
	listening := func() bool {
		t.Helper()
		on, err := new(Set).ListeningPorts(ports)
		must(t, err)
		return len(on) > 0
	}

	if listening() {
		t.Error("ListeningPorts found a port in an empty namespace, want none")
	}

	tn.listen("tcp4", "192.0.2.25:2525")
	if listening() {
		t.Error("ListeningPorts found a port with a listener on 2525, want none")
	}

	tn.listen("tcp6", "["+host6+"]:587")
	if !listening() {
		t.Error("ListeningPorts found no port, want 587")
	}
}

// runFilter interprets inet_diag bytecode as the kernel's inet_diag_bc_run does and reports whether it accepts the
// port. It fails the test on an invalid instruction.
func runFilter(t *testing.T, code []byte, port uint16) bool {
	t.Helper()
	// An instruction has a code, and the distances to jump if it is true (one byte) or false (two bytes). A comparison
	// keeps its port in the last field of a second instruction. A jump beyond the end rejects the port.
	no := func(at int) int { return int(binary.NativeEndian.Uint16(code[at+2:])) }
	at := 0
	for at < len(code) {
		yes := true
		switch code[at] {
		case opJump:
			yes = false
		case opSourceGE:
			yes = int(port) >= no(at+4)
		case opSourceLE:
			yes = int(port) <= no(at+4)
		default:
			t.Fatalf("the instruction at %d has the code %d, want a jump or a comparison", at, code[at])
		}
		if yes {
			at += int(code[at+1])
		} else {
			at += no(at)
		}
	}
	return at == len(code)
}

func TestPortFilterAcceptsExactlyGivenPorts(t *testing.T) {
	seed := seeds.ForTest(t)
	rng := rand.New(rand.NewPCG(seed, 0))
	for n := 1; n <= 16; n++ {
		list := []uint16{1, 65535}[:min(n, 2)] // the lowest and the highest port come first
		for len(list) < n {
			list = append(list, uint16(1+rng.IntN(65535)))
		}

		code := portFilter(list)
		for port := range 1 << 16 {
			got := runFilter(t, code, uint16(port))
			if want := slices.Contains(list, uint16(port)); got != want {
				t.Fatalf("portFilter(%v) accepts port %d: %t, want %t", list, port, got, want)
			}
		}

		// The running kernel must accept the filter too.
		c, err := dialDiag()
		must(t, err)
		if err := c.dump(stateListen, list, func(*socket, []byte) {}); err != nil {
			t.Errorf("dump with a filter for %d ports: %v", n, err)
		}
		c.close()
	}
}

func FuzzParse(f *testing.F) {
	f.Add(make([]byte, sizeofDiagMsg))
	f.Add(bytes.Repeat([]byte{10}, 100))
	f.Fuzz(func(t *testing.T, b []byte) {
		var s socket
		if !s.parse(b) {
			return
		}
		if s.local.Addr().Is4In6() || s.remote.Addr().Is4In6() {
			t.Errorf("parse(%x) gives the addresses %s and %s, want no IPv4-mapped one", b, s.local, s.remote)
		}
	})
}
