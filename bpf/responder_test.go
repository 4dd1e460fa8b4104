package bpf

import (
	"bytes"
	"context"
	"encoding/binary"
	"net"
	"net/netip"
	"os"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
)

// blockedClient is a blocked source that sends packets from one source port.
type blockedClient struct {
	fixture *admissionFixture
	prog    string
	src     string
	port    uint16
}

func (v *blockedClient) send(t *testing.T, flags byte) Reason {
	t.Helper()
	pkt := frame{src: v.src, port: 25, flags: flags}.bytes()
	at := 14 + 20
	if netip.MustParseAddr(v.src).Is6() {
		at = 14 + 40
	}
	binary.BigEndian.PutUint16(pkt[at:], v.port)
	r, _ := v.fixture.run(t, v.prog, pkt)
	return r
}

func (v *blockedClient) expectVerdict(t *testing.T, flags byte, want Reason) {
	t.Helper()
	if got := v.send(t, flags); got != want {
		t.Errorf("%s: flags %#x from %s port %d: %s, want %s", v.prog, flags, v.src, v.port, got, want)
	}
}

func (v *blockedClient) peer() netip.AddrPort {
	return netip.AddrPortFrom(netip.MustParseAddr(v.src), v.port)
}

// simulateRedirect marks the connection as redirected, as the sk_lookup program would.
func (v *blockedClient) simulateRedirect(t *testing.T) {
	t.Helper()
	m := v.fixture.shield.tables.gen.maps[shieldMapVisits]
	key := sourceKey(v.peer().Addr())
	var to shieldVisit
	must(t, m.Lookup(&key, &to))
	to.Steered = to.Port
	must(t, m.Put(&key, &to))
}

// collectBlockedSYNs returns a channel that receives the reported SYNs of blocked sources until the test ends.
func collectBlockedSYNs(t *testing.T, s *Shield) <-chan netip.AddrPort {
	t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	c := make(chan netip.AddrPort, 1<<12)
	done := make(chan error, 1)
	go func() { done <- s.BlockedSYNs(ctx, func(p netip.AddrPort) { c <- p }) }()
	t.Cleanup(func() {
		cancel()
		must(t, <-done)
	})
	return c
}

// The first SYN is reported and dropped, the retransmission passes if the connection was permitted, and later packets
// pass only after the connection was redirected to the responder.
func TestResponderConnectionLifecycle(t *testing.T) {
	for _, prog := range []string{"xdp", "tc", "ip"} {
		for _, src := range []string{"198.18.0.1", "198.18.1.1", "2001:db8:0:1::9", "2001:db8:1::9"} {
			t.Run(prog+" "+src, func(t *testing.T) {
				l := newAdmissionFixture(t, Options{Answers: true}, testRules).onlyProgram(prog)
				v := &blockedClient{l, prog, src, 40001}
				blocked := v.send(t, tcpSYN)
				if !blocked.Drop() {
					t.Fatalf("%s is not blocked: %s", src, blocked)
				}
				reports := collectBlockedSYNs(t, l.shield)
				must(t, l.shield.Answering(time.Now().Add(30*time.Second)))
				v.expectVerdict(t, tcpSYN, blocked)
				if got := <-reports; got != v.peer() {
					t.Errorf("reported %s, want %s", got, v.peer())
				}
				must(t, l.shield.Invite(v.peer(), 5*time.Second))
				v.expectVerdict(t, tcpACK, blocked) // no SYN has been sent yet
				other := *v
				other.port++
				other.expectVerdict(t, tcpSYN, blocked)
				v.expectVerdict(t, tcpSYN, PassAnswered)
				v.expectVerdict(t, tcpACK, blocked) // not redirected, as when forwarded to a container
				if found, err := l.shield.HasRedirected(); found || err != nil {
					t.Errorf("Steered before the redirection = %v, %v", found, err)
				}
				v.simulateRedirect(t)
				if found, err := l.shield.HasRedirected(); !found || err != nil {
					t.Errorf("Steered after the redirection = %v, %v", found, err)
				}
				v.expectVerdict(t, tcpACK, PassAnswered)
				v.expectVerdict(t, tcpACK|tcpFIN, PassAnswered)
				v.expectVerdict(t, tcpSYN, blocked)
				other.expectVerdict(t, tcpACK, blocked)
				must(t, l.shield.Prolong(v.peer(), 10*time.Second, time.Hour))
				l.advanceClock(9 * l.model.hz)
				v.expectVerdict(t, tcpACK, PassAnswered)
				l.advanceClock(2 * l.model.hz)
				v.expectVerdict(t, tcpACK, blocked) // the permission has expired
				must(t, l.shield.Answering(time.Now().Add(30*time.Second)))
				v.expectVerdict(t, tcpSYN, blocked)
				l.advanceClock(3600 * l.model.hz)
				must(t, l.shield.Answering(time.Now().Add(30*time.Second)))
				other.expectVerdict(t, tcpSYN, blocked) // reported again after the quiet period
				if got := <-reports; got != other.peer() {
					t.Errorf("reported %s, want %s: a source is reported once an hour", got, other.peer())
				}
			})
		}
	}
}

// SYNs are reported only for blocked sources, only on MX ports, and only while the agent's heartbeat is current.
func TestBlockedSYNReportsRequireHeartbeatAndMXPort(t *testing.T) {
	l := newAdmissionFixture(t, Options{Answers: true}, testRules).onlyProgram("xdp")
	v := &blockedClient{l, "xdp", "198.18.0.2", 40001}
	v.expectVerdict(t, tcpSYN, DropExact) // no heartbeat yet, so the SYN is not reported
	must(t, l.shield.Invite(v.peer(), time.Minute))
	v.expectVerdict(t, tcpSYN, DropExact)
	reports := collectBlockedSYNs(t, l.shield)
	must(t, l.shield.Answering(time.Now().Add(3*time.Second)))
	l.expect(t, DropExact, frame{src: "198.18.0.2", port: 587}.bytes())
	l.expect(t, PassNotBlocked, synPacket("192.0.2.1"))
	v.expectVerdict(t, tcpSYN, PassAnswered)
	l.advanceClock(4 * l.model.hz) // lets the heartbeat expire, as if the agent hung
	v.expectVerdict(t, tcpSYN, DropExact)
	must(t, l.shield.Answering(time.Now().Add(3*time.Second)))
	v.expectVerdict(t, tcpSYN, PassAnswered)
	must(t, l.shield.Answering(time.Time{}))
	v.expectVerdict(t, tcpSYN, DropExact)
	must(t, l.shield.Answering(time.Now().Add(3*time.Second)))
	must(t, l.shield.Ignore(v.peer().Addr(), time.Hour))
	v.expectVerdict(t, tcpSYN, DropExact)
	last := &blockedClient{l, "xdp", "198.18.0.1", 5}
	last.expectVerdict(t, tcpSYN, DropExact)
	if got := <-reports; got != last.peer() {
		t.Errorf("unexpected first report: %s", got)
	}
}

// At most 20 SYNs of blocked sources are reported per second.
func TestBlockedSYNReportsAreRateLimited(t *testing.T) {
	l := newAdmissionFixture(t, Options{Answers: true}, []Rule{rule("198.19.0.0/16", ScopeMX, futureTime)}).onlyProgram("xdp")
	l.advanceClock(l.model.hz) // lets the token bucket fill up
	reports := collectBlockedSYNs(t, l.shield)
	must(t, l.shield.Answering(time.Now().Add(30*time.Second)))
	const seconds = 5
	for second := range seconds {
		for i := range 500 {
			l.run(t, "xdp", synPacket(netip.AddrFrom4([4]byte{198, 19, byte(second), byte(i)}).String()))
		}
		l.advanceClock(l.model.hz)
	}
	l.run(t, "xdp", synPacket("198.19.255.255"))
	n := 0
	for (<-reports).Addr().String() != "198.19.255.255" {
		n++
	}
	if n < seconds*AnswersPerSecond-1 || n > seconds*AnswersPerSecond {
		t.Errorf("%d SYNs reported in %d seconds, want %d per second", n, seconds, AnswersPerSecond)
	}
}

func TestResponderMethodsFailWhenDisabled(t *testing.T) {
	s := openTestShield(t, Options{})
	if s.Answering(time.Now()) == nil || s.AnswerAt(nil, nil) == nil || s.BlockedSYNs(t.Context(), nil) == nil {
		t.Error("a responder method succeeded without Options.Answers")
	}
}

const greeting = "told"

// responderTestbed is a tcpTestbed whose agent permits every reported connection. The MTA echoes its input, and the
// responder sends a greeting.
type responderTestbed struct {
	*tcpTestbed
	agent    *net.TCPListener
	accepted chan netip.AddrPort
}

func newResponderTestbed(t *testing.T) *responderTestbed {
	t.Helper()
	st := &responderTestbed{
		tcpTestbed: newTCPTestbed(t, Options{Answers: true}),
		accepted:   make(chan netip.AddrPort, 100),
	}
	must(t, st.shield.Set(netip.MustParsePrefix(attackerIP+"/32"), ScopeMX, futureTime))
	must(t, st.shield.Set(netip.MustParsePrefix(otherIP+"/32"), ScopeMX, futureTime))
	must(t, netlink.LinkSetUp(mustLinkByName(t, "lo")))
	var lc net.ListenConfig
	lc.SetMultipathTCP(false)
	l, err := lc.Listen(t.Context(), "tcp4", "127.0.0.1:0")
	must(t, err)
	t.Cleanup(func() { l.Close() })
	st.agent = l.(*net.TCPListener)
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			peer := c.RemoteAddr().(*net.TCPAddr).AddrPort()
			st.accepted <- peer
			_ = st.shield.Prolong(peer, 10*time.Second, time.Hour)
			_, _ = c.Write([]byte(greeting))
			c.Close()
		}
	}()
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() {
		done <- st.shield.BlockedSYNs(ctx, func(p netip.AddrPort) { _ = st.shield.Invite(p, 10*time.Second) })
	}()
	t.Cleanup(func() {
		cancel()
		<-done
	})
	must(t, st.shield.Answering(time.Now().Add(time.Minute)))
	return st
}

// serverReached connects and returns which server replied: "agent", "mail server" or "nobody".
func (st *responderTestbed) serverReached(t *testing.T, from string, timeout time.Duration) string {
	t.Helper()
	c, err := st.dial(t, from, timeout)
	if err != nil {
		return "nobody"
	}
	defer c.Close()
	must(t, c.SetDeadline(time.Now().Add(timeout)))
	_, _ = c.Write([]byte("NOOP"))
	b := make([]byte, 16)
	n, _ := c.Read(b)
	switch {
	case n == 0:
		return "nobody"
	case bytes.Equal(b[:n], []byte(greeting)):
		return "agent"
	}
	return "mail server"
}

// A blocked source reaches the responder and other sources reach the MTA, with and without SYN cookies. Without the
// agent's socket or the sk_lookup program, a blocked source reaches neither.
func TestBlockedSourceIsRedirectedToResponder(t *testing.T) {
	t.Parallel()
	const timeout = 3500 * time.Millisecond // allows for a SYN retransmission after a second
	for _, cookies := range []string{"1", "2"} {
		t.Run("tcp_syncookies="+cookies, func(t *testing.T) {
			t.Parallel()
			st := newResponderTestbed(t)
			if err := os.WriteFile("/proc/sys/net/ipv4/tcp_syncookies", []byte(cookies), 0); err != nil {
				t.Fatal(err)
			}
			if got := st.serverReached(t, attackerIP, timeout); got != "nobody" {
				t.Errorf("before AnswerAt, a blocked source reached %s", got)
			}
			must(t, st.shield.AnswerAt(st.agent, nil))
			if got := st.serverReached(t, otherIP, timeout); got != "agent" {
				t.Errorf("a blocked source reached %s, want agent", got)
			}
			if got := st.serverReached(t, clientIP, timeout); got != "mail server" {
				t.Errorf("a legitimate source reached %s, want mail server", got)
			}
			if got := st.serverReached(t, otherIP, timeout); got != "nobody" {
				t.Errorf("the second connection of a blocked source reached %s", got)
			}
			must(t, st.agent.Close())
			must(t, st.shield.Set(netip.MustParsePrefix(clientIP2+"/32"), ScopeMX, futureTime))
			if got := st.serverReached(t, clientIP2, timeout); got != "nobody" {
				t.Errorf("without the agent, a blocked source reached %s", got)
			}
			// With SYN cookies, a late ACK can reopen a closed connection.
			for len(st.accepted) > 0 {
				if peer := <-st.accepted; peer.Addr().String() != otherIP {
					t.Errorf("the agent answered %s", peer)
				}
			}
			if got := st.serverReached(t, clientIP, timeout); got != "mail server" {
				t.Errorf("a legitimate source reached %s, want mail server", got)
			}
		})
	}
}
