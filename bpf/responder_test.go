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

	"github.com/mxshield/mxshield/bpf/internal/nettest"
)

// blockedClient is a blocked source that sends packets from one source port.
type blockedClient struct {
	fixture *admissionFixture
	prog    string
	src     string
	port    uint16
}

func (c *blockedClient) send(t *testing.T, flags byte) Reason {
	t.Helper()
	pkt := frame{src: c.src, port: 25, flags: flags}.bytes()
	at := 14 + 20
	if netip.MustParseAddr(c.src).Is6() {
		at = 14 + 40
	}
	binary.BigEndian.PutUint16(pkt[at:], c.port)

	r, _ := c.fixture.run(t, c.prog, pkt)
	return r
}

func (c *blockedClient) expectVerdict(t *testing.T, flags byte, want Reason) {
	t.Helper()
	if got := c.send(t, flags); got != want {
		t.Errorf("%s: flags %#x from %s port %d: %s, want %s", c.prog, flags, c.src, c.port, got, want)
	}
}

func (c *blockedClient) peer() netip.AddrPort {
	return netip.AddrPortFrom(netip.MustParseAddr(c.src), c.port)
}

// simulateRedirect marks the connection as redirected, as the sk_lookup program would.
func (c *blockedClient) simulateRedirect(t *testing.T) {
	t.Helper()
	visits := c.fixture.shield.tables.gen.maps[shieldMapVisits]
	key := sourceKey(c.peer().Addr())
	var visit shieldVisit
	must(t, visits.Lookup(&key, &visit))
	visit.Steered = visit.Port
	must(t, visits.Put(&key, &visit))
}

// collectBlockedSYNs returns a channel that receives the reported SYNs of blocked sources until the test ends.
func collectBlockedSYNs(t *testing.T, s *Shield) <-chan netip.AddrPort {
	t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	reports := make(chan netip.AddrPort, 1<<12)
	done := make(chan error, 1)
	go func() { done <- s.BlockedSYNs(ctx, func(p netip.AddrPort) { reports <- p }) }()
	t.Cleanup(func() {
		cancel()
		must(t, <-done)
	})
	return reports
}

// The first SYN is reported and dropped, the retransmission passes if the connection was permitted, and later packets
// pass only after the connection was redirected to the responder.
func TestResponderConnectionLifecycle(t *testing.T) {
	for _, prog := range []string{"xdp", "tc", "ip"} {
		for _, src := range []string{"198.18.0.1", "198.18.1.1", "2001:db8:0:1::9", "2001:db8:1::9"} {
			t.Run(prog+" "+src, func(t *testing.T) {
				filter := newAdmissionFixture(t, Options{Answers: true}, testRules).onlyProgram(prog)
				client := &blockedClient{filter, prog, src, 40001}
				blocked := client.send(t, tcpSYN)
				if !blocked.Drop() {
					t.Fatalf("%s is not blocked: %s", src, blocked)
				}

				// The SYN is reported.
				reports := collectBlockedSYNs(t, filter.shield)
				must(t, filter.shield.Answering(time.Now().Add(30*time.Second)))
				client.expectVerdict(t, tcpSYN, blocked)
				if got := <-reports; got != client.peer() {
					t.Errorf("reported %s, want %s", got, client.peer())
				}

				// The retransmission passes once it is permitted.
				must(t, filter.shield.Invite(client.peer(), 5*time.Second))
				client.expectVerdict(t, tcpACK, blocked) // no SYN has been sent yet
				other := *client
				other.port++
				other.expectVerdict(t, tcpSYN, blocked)
				client.expectVerdict(t, tcpSYN, PassAnswered)
				client.expectVerdict(t, tcpACK, blocked) // not redirected, as when forwarded to a container
				if found, err := filter.shield.HasRedirected(); found || err != nil {
					t.Errorf("HasRedirected before the redirection = %t, %v; want false", found, err)
				}

				client.simulateRedirect(t)
				if found, err := filter.shield.HasRedirected(); !found || err != nil {
					t.Errorf("HasRedirected after the redirection = %t, %v; want true", found, err)
				}
				client.expectVerdict(t, tcpACK, PassAnswered)
				client.expectVerdict(t, tcpACK|tcpFIN, PassAnswered)
				client.expectVerdict(t, tcpSYN, blocked)
				other.expectVerdict(t, tcpACK, blocked)

				// The permission can be prolonged, but expires.
				must(t, filter.shield.Prolong(client.peer(), 10*time.Second, time.Hour))
				filter.advanceClock(9 * filter.model.hz)
				client.expectVerdict(t, tcpACK, PassAnswered)
				filter.advanceClock(2 * filter.model.hz)
				client.expectVerdict(t, tcpACK, blocked) // the permission has expired
				must(t, filter.shield.Answering(time.Now().Add(30*time.Second)))
				client.expectVerdict(t, tcpSYN, blocked)

				filter.advanceClock(3600 * filter.model.hz)
				must(t, filter.shield.Answering(time.Now().Add(30*time.Second)))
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
	filter := newAdmissionFixture(t, Options{Answers: true}, testRules).onlyProgram("xdp")
	client := &blockedClient{filter, "xdp", "198.18.0.2", 40001}
	client.expectVerdict(t, tcpSYN, DropExact) // no heartbeat yet, so the SYN is not reported
	must(t, filter.shield.Invite(client.peer(), time.Minute))
	client.expectVerdict(t, tcpSYN, DropExact)

	reports := collectBlockedSYNs(t, filter.shield)
	must(t, filter.shield.Answering(time.Now().Add(3*time.Second)))
	filter.expect(t, DropExact, frame{src: "198.18.0.2", port: 587}.bytes())
	filter.expect(t, PassNotBlocked, synPacket("192.0.2.1"))
	client.expectVerdict(t, tcpSYN, PassAnswered)

	filter.advanceClock(4 * filter.model.hz) // lets the heartbeat expire, as if the agent hung
	client.expectVerdict(t, tcpSYN, DropExact)
	must(t, filter.shield.Answering(time.Now().Add(3*time.Second)))
	client.expectVerdict(t, tcpSYN, PassAnswered)
	must(t, filter.shield.Answering(time.Time{}))
	client.expectVerdict(t, tcpSYN, DropExact)
	must(t, filter.shield.Answering(time.Now().Add(3*time.Second)))

	must(t, filter.shield.Ignore(client.peer().Addr(), time.Hour))
	client.expectVerdict(t, tcpSYN, DropExact)
	last := &blockedClient{filter, "xdp", "198.18.0.1", 5}
	last.expectVerdict(t, tcpSYN, DropExact)
	if got := <-reports; got != last.peer() {
		t.Errorf("first report = %s, want %s", got, last.peer())
	}
}

// At most 20 SYNs of blocked sources are reported per second.
func TestBlockedSYNReportsAreRateLimited(t *testing.T) {
	rules := []Rule{rule("198.19.0.0/16", ScopeMX, futureTime)}
	filter := newAdmissionFixture(t, Options{Answers: true}, rules).onlyProgram("xdp")
	filter.advanceClock(filter.model.hz) // lets the token bucket fill up
	reports := collectBlockedSYNs(t, filter.shield)
	must(t, filter.shield.Answering(time.Now().Add(30*time.Second)))

	const seconds = 5
	for second := range seconds {
		for i := range 500 {
			filter.run(t, "xdp", synPacket(netip.AddrFrom4([4]byte{198, 19, byte(second), byte(i)}).String()))
		}
		filter.advanceClock(filter.model.hz)
	}

	filter.run(t, "xdp", synPacket("198.19.255.255"))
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
	for method, err := range map[string]error{
		"Answering":   s.Answering(time.Now()),
		"AnswerAt":    s.AnswerAt(nil, nil),
		"BlockedSYNs": s.BlockedSYNs(t.Context(), nil),
	} {
		if err == nil {
			t.Errorf("%s succeeded without Options.Answers, want an error", method)
		}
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
	bed := &responderTestbed{
		tcpTestbed: newTCPTestbed(t, Options{Answers: true}),
		accepted:   make(chan netip.AddrPort, 100),
	}
	must(t, bed.shield.Set(netip.MustParsePrefix(attackerIP+"/32"), ScopeMX, futureTime))
	must(t, bed.shield.Set(netip.MustParsePrefix(otherIP+"/32"), ScopeMX, futureTime))

	must(t, netlink.LinkSetUp(nettest.Link(t, "lo")))
	var config net.ListenConfig
	config.SetMultipathTCP(false)
	listener, err := config.Listen(t.Context(), "tcp4", "127.0.0.1:0")
	must(t, err)
	t.Cleanup(func() { listener.Close() })
	bed.agent = listener.(*net.TCPListener)

	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			peer := conn.RemoteAddr().(*net.TCPAddr).AddrPort()
			bed.accepted <- peer
			_ = bed.shield.Prolong(peer, 10*time.Second, time.Hour)
			_, _ = conn.Write([]byte(greeting))
			conn.Close()
		}
	}()

	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() {
		done <- bed.shield.BlockedSYNs(ctx, func(p netip.AddrPort) { _ = bed.shield.Invite(p, 10*time.Second) })
	}()
	t.Cleanup(func() {
		cancel()
		<-done
	})
	must(t, bed.shield.Answering(time.Now().Add(time.Minute)))
	return bed
}

// serverReached connects and returns which server replied: "agent", "mail server" or "nobody".
func (bed *responderTestbed) serverReached(t *testing.T, from string, timeout time.Duration) string {
	t.Helper()
	conn, err := bed.dial(t, from, timeout)
	if err != nil {
		return "nobody"
	}
	defer conn.Close()

	must(t, conn.SetDeadline(time.Now().Add(timeout)))
	_, _ = conn.Write([]byte("NOOP"))
	b := make([]byte, 16)
	n, _ := conn.Read(b)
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
			bed := newResponderTestbed(t)
			must(t, os.WriteFile("/proc/sys/net/ipv4/tcp_syncookies", []byte(cookies), 0))

			if got := bed.serverReached(t, attackerIP, timeout); got != "nobody" {
				t.Errorf("before AnswerAt, a blocked source reached %s, want nobody", got)
			}

			must(t, bed.shield.AnswerAt(bed.agent, nil))
			if got := bed.serverReached(t, otherIP, timeout); got != "agent" {
				t.Errorf("a blocked source reached %s, want agent", got)
			}
			if got := bed.serverReached(t, clientIP, timeout); got != "mail server" {
				t.Errorf("a legitimate source reached %s, want mail server", got)
			}
			if got := bed.serverReached(t, otherIP, timeout); got != "nobody" {
				t.Errorf("the second connection of a blocked source reached %s, want nobody", got)
			}

			must(t, bed.agent.Close())
			must(t, bed.shield.Set(netip.MustParsePrefix(clientIP2+"/32"), ScopeMX, futureTime))
			if got := bed.serverReached(t, clientIP2, timeout); got != "nobody" {
				t.Errorf("without the agent, a blocked source reached %s, want nobody", got)
			}

			// With SYN cookies, a late ACK can reopen a closed connection.
			for len(bed.accepted) > 0 {
				if peer := <-bed.accepted; peer.Addr().String() != otherIP {
					t.Errorf("the agent answered %s, want only %s", peer, otherIP)
				}
			}
			if got := bed.serverReached(t, clientIP, timeout); got != "mail server" {
				t.Errorf("a legitimate source reached %s, want mail server", got)
			}
		})
	}
}
