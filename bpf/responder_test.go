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

// send runs a segment with the given TCP flags to port 25 through the program, and returns its reason.
func (c *blockedClient) send(t *testing.T, flags byte) Reason {
	t.Helper()
	pkt := frame{src: c.src, port: 25, flags: flags}.bytes()
	tcpHeader := pkt[len(pkt)-tcpHeaderLen:]
	binary.BigEndian.PutUint16(tcpHeader, c.port) // the source port
	return c.fixture.runProgram(t, c.prog, pkt)
}

func (c *blockedClient) wantVerdict(t *testing.T, flags byte, want Reason) {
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
	t.Parallel()
	for _, prog := range allPrograms {
		for _, src := range blockedInEachTable {
			t.Run(prog+" "+src, func(t *testing.T) {
				filter := newAdmissionFixture(t, Options{Answers: true}, testRules).onlyProgram(prog)
				client := &blockedClient{fixture: filter, prog: prog, src: src, port: 40001}
				blocked := client.send(t, tcpSYN)
				if !blocked.Drop() {
					t.Fatalf("%s is not blocked: %s", src, blocked)
				}

				// The SYN is reported.
				reports := collectBlockedSYNs(t, filter.shield)
				must(t, filter.shield.Answering(time.Now().Add(30*time.Second)))
				client.wantVerdict(t, tcpSYN, blocked)
				if got := <-reports; got != client.peer() {
					t.Errorf("reported %s, want %s", got, client.peer())
				}

				// The retransmission passes once it is permitted.
				must(t, filter.shield.Invite(client.peer(), 5*time.Second))
				client.wantVerdict(t, tcpACK, blocked) // no SYN has been sent yet
				other := *client
				other.port++
				other.wantVerdict(t, tcpSYN, blocked)
				client.wantVerdict(t, tcpSYN, PassAnswered)
				client.wantVerdict(t, tcpACK, blocked) // not redirected, as when forwarded to a container
				if found, err := filter.shield.HasRedirected(); found || err != nil {
					t.Errorf("HasRedirected before the redirection = %t, %v; want false", found, err)
				}

				client.simulateRedirect(t)
				if found, err := filter.shield.HasRedirected(); !found || err != nil {
					t.Errorf("HasRedirected after the redirection = %t, %v; want true", found, err)
				}
				client.wantVerdict(t, tcpACK, PassAnswered)
				client.wantVerdict(t, tcpACK|tcpFIN, PassAnswered)
				client.wantVerdict(t, tcpSYN, blocked)
				other.wantVerdict(t, tcpACK, blocked)

				// The permission can be prolonged, but expires.
				const quietPeriod = time.Hour // during which the source is not reported again
				must(t, filter.shield.Prolong(client.peer(), 10*time.Second, quietPeriod))
				filter.advanceClock(9 * time.Second)
				client.wantVerdict(t, tcpACK, PassAnswered)
				filter.advanceClock(2 * time.Second)
				client.wantVerdict(t, tcpACK, blocked) // the permission has expired
				must(t, filter.shield.Answering(time.Now().Add(30*time.Second)))
				client.wantVerdict(t, tcpSYN, blocked)

				filter.advanceClock(quietPeriod)
				must(t, filter.shield.Answering(time.Now().Add(30*time.Second)))
				other.wantVerdict(t, tcpSYN, blocked) // reported again after the quiet period
				if got := <-reports; got != other.peer() {
					t.Errorf("reported %s, want %s: a source is reported once an hour", got, other.peer())
				}
			})
		}
	}
}

// SYNs are reported only for blocked sources, only on MX ports, and only while the agent's heartbeat is current.
func TestBlockedSYNReportsRequireHeartbeatAndMXPort(t *testing.T) {
	t.Parallel()
	filter := newAdmissionFixture(t, Options{Answers: true}, testRules).onlyProgram("xdp")
	client := &blockedClient{fixture: filter, prog: "xdp", src: "198.18.0.2", port: 40001}

	// Without a heartbeat, the SYN is not reported, and a permission has no effect.
	client.wantVerdict(t, tcpSYN, DropExact)
	must(t, filter.shield.Invite(client.peer(), time.Minute))
	client.wantVerdict(t, tcpSYN, DropExact)

	// With a heartbeat, the permission applies. Neither another port nor an unblocked source is reported.
	reports := collectBlockedSYNs(t, filter.shield)
	must(t, filter.shield.Answering(time.Now().Add(3*time.Second)))
	filter.wantVerdict(t, DropExact, frame{src: "198.18.0.2", port: 587}.bytes())
	filter.wantVerdict(t, PassNotBlocked, synPacket("192.0.2.1"))
	client.wantVerdict(t, tcpSYN, PassAnswered)

	// The permission ends with the heartbeat, whether that expires or is withdrawn.
	filter.advanceClock(4 * time.Second)
	client.wantVerdict(t, tcpSYN, DropExact)
	must(t, filter.shield.Answering(time.Now().Add(3*time.Second)))
	client.wantVerdict(t, tcpSYN, PassAnswered)
	must(t, filter.shield.Answering(time.Time{}))
	client.wantVerdict(t, tcpSYN, DropExact)
	must(t, filter.shield.Answering(time.Now().Add(3*time.Second)))

	// An ignored source is not reported.
	must(t, filter.shield.Ignore(client.peer().Addr(), time.Hour))
	client.wantVerdict(t, tcpSYN, DropExact)

	// Reports arrive in order, so if this SYN is the first, none of the earlier ones was reported.
	last := &blockedClient{fixture: filter, prog: "xdp", src: "198.18.0.1", port: 5}
	last.wantVerdict(t, tcpSYN, DropExact)
	if got := <-reports; got != last.peer() {
		t.Errorf("first report = %s, want %s", got, last.peer())
	}
}

// At most 20 SYNs of blocked sources are reported per second.
func TestBlockedSYNReportsAreRateLimited(t *testing.T) {
	t.Parallel()
	rules := []Rule{rule("198.19.0.0/16", ScopeMX, futureTime)}
	filter := newAdmissionFixture(t, Options{Answers: true}, rules).onlyProgram("xdp")
	filter.advanceClock(time.Second) // lets the token bucket fill up
	reports := collectBlockedSYNs(t, filter.shield)
	must(t, filter.shield.Answering(time.Now().Add(30*time.Second)))

	// Send far more SYNs than can be reported, from a new /24 in each second.
	const seconds = 5
	for second := range seconds {
		for i := range 500 {
			src := netip.AddrFrom4([4]byte{198, 19, byte(second), byte(i % 256)})
			filter.runProgram(t, "xdp", synPacket(src.String()))
		}
		filter.advanceClock(time.Second)
	}

	// Count the reports up to that of a final SYN.
	const marker = "198.19.255.255"
	filter.runProgram(t, "xdp", synPacket(marker))
	n := 0
	for (<-reports).Addr().String() != marker {
		n++
	}
	if n < seconds*AnswersPerSecond-1 || n > seconds*AnswersPerSecond {
		t.Errorf("%d SYNs reported in %d seconds, want %d per second", n, seconds, AnswersPerSecond)
	}
}

func TestResponderMethodsFailWhenDisabled(t *testing.T) {
	t.Parallel()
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

	go bed.serveResponder()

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

// serveResponder records and greets each redirected client, until the listener is closed.
func (bed *responderTestbed) serveResponder() {
	for {
		conn, err := bed.agent.Accept()
		if err != nil {
			return
		}
		peer := conn.RemoteAddr().(*net.TCPAddr).AddrPort()
		bed.accepted <- peer
		_ = bed.shield.Prolong(peer, 10*time.Second, time.Hour)
		_, _ = conn.Write([]byte(greeting))
		conn.Close()
	}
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

	// The kernel sends SYN cookies only when the queue overflows (1), or always (2).
	for _, cookies := range []string{"1", "2"} {
		t.Run("tcp_syncookies="+cookies, func(t *testing.T) {
			t.Parallel()
			bed := newResponderTestbed(t)
			must(t, os.WriteFile("/proc/sys/net/ipv4/tcp_syncookies", []byte(cookies), 0))

			// The testbed blocks attackerIP and otherIP.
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
