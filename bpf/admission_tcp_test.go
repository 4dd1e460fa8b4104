package bpf

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"runtime"
	"sync/atomic"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/bpf/internal/nettest"
)

// tcpTestbed is a veth pair with an echo server in place of the MTA at one end, and several client addresses at the
// other.
type tcpTestbed struct {
	*linkPair
	shield *Shield
}

const clientIP, clientIP2, otherIP = "198.18.7.1", "198.18.7.2", "198.18.7.3"

func newTCPTestbed(t *testing.T, opts Options) *tcpTestbed {
	t.Helper()
	pair := newVethPair(t)

	// Discard replies to spoofed sources, which would otherwise wait for ARP responses that never come.
	_, spoofed, err := net.ParseCIDR("198.19.0.0/16")
	must(t, err)
	must(t, netlink.RouteAdd(&netlink.Route{Dst: spoofed, Type: unix.RTN_BLACKHOLE}))

	must(t, netns.Set(pair.attacker))
	peer := nettest.Link(t, peerDev)
	for _, a := range []string{attackerIP, clientIP, clientIP2, otherIP} {
		addr, err := netlink.ParseAddr(a + "/16")
		must(t, err)
		must(t, netlink.AddrAdd(peer, addr))
	}
	must(t, netns.Set(pair.host))

	// The test's thread is in the mail host's namespace, so the socket is too.
	listener, err := net.Listen("tcp", "198.18.255.1:25")
	must(t, err)
	t.Cleanup(func() { listener.Close() })
	go serveEcho(listener)

	opts.Interfaces = []string{hostDev}
	bed := &tcpTestbed{pair, openTestShield(t, opts)}
	must(t, bed.shield.Attach())
	return bed
}

// serveEcho returns each client's input to it, until the listener is closed.
func serveEcho(listener net.Listener) {
	for {
		conn, err := listener.Accept()
		if err != nil {
			return
		}
		go func() {
			defer conn.Close()
			_, _ = io.Copy(conn, struct{ io.Reader }{conn}) // hides WriteTo, so that no splice is used
		}()
	}
}

// renewHoldLease sends the agent's heartbeat, which enables the first-SYN delay for ten seconds.
func (bed *tcpTestbed) renewHoldLease(t *testing.T) {
	t.Helper()
	until := time.Now().Add(10 * time.Second)
	must(t, bed.shield.HoldAlive(until, until))
}

// dial connects to the server from the given address in the client namespace.
func (bed *tcpTestbed) dial(t *testing.T, from string, timeout time.Duration) (*net.TCPConn, error) {
	t.Helper()
	must(t, netns.Set(bed.attacker))
	defer func() { must(t, netns.Set(bed.host)) }()
	d := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}, Timeout: timeout, KeepAlive: -1}
	c, err := d.DialContext(t.Context(), "tcp4", "198.18.255.1:25")
	if err != nil {
		return nil, err
	}
	t.Cleanup(func() { c.Close() })
	return c.(*net.TCPConn), nil
}

// connectRetransmits connects to the server and returns the number of SYN retransmissions.
func (bed *tcpTestbed) connectRetransmits(t *testing.T, from string) uint32 {
	t.Helper()
	c, err := bed.dial(t, from, 30*time.Second)
	must(t, err)

	raw, err := c.SyscallConn()
	must(t, err)

	var info *unix.TCPInfo
	must(t, raw.Control(func(fd uintptr) {
		info, err = unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO)
	}))
	must(t, err)

	must(t, checkEcho(c))
	return info.Total_retrans
}

func checkEcho(c net.Conn) error {
	if err := c.SetDeadline(time.Now().Add(10 * time.Second)); err != nil {
		return err
	}
	b := []byte("NOOP")
	if _, err := c.Write(b); err != nil {
		return err
	}
	_, err := c.Read(b)
	return err
}

// flood sends n SYNs from src as fast as possible.
func (bed *tcpTestbed) flood(t *testing.T, src string, n int) {
	t.Helper()
	for i := range n {
		must(t, bed.send(src, uint32(2*i)))
	}
}

// pacedSender sends SYNs no faster than the receiver processes them. An overflowing ring would lose packets
// independently of the shield, including those of legitimate clients on the same link.
type pacedSender struct {
	testbed      *tcpTestbed
	sent         uint64
	initialCount uint64 // packet count before the first SYN was sent
}

func (bed *tcpTestbed) newPacedSender(t *testing.T) *pacedSender {
	t.Helper()
	return &pacedSender{testbed: bed, initialCount: mustCounters(t, bed.shield).Packets()}
}

func (p *pacedSender) send(src string) error {
	p.sent++
	if p.sent%maxPacketsInFlight == 0 {
		if err := p.awaitReceiver(); err != nil {
			return err
		}
	}
	return p.testbed.send(src, uint32(2*p.sent))
}

// sendSpoofed sends n SYNs, each from another source.
func (p *pacedSender) sendSpoofed(n int) error {
	for i := range n {
		if err := p.send(spoofedAddr(i)); err != nil {
			return err
		}
	}
	return nil
}

const maxPacketsInFlight = 64

// awaitReceiver waits until the shield has counted all but maxPacketsInFlight of the packets sent.
func (p *pacedSender) awaitReceiver() error {
	for deadline := time.Now().Add(30 * time.Second); ; runtime.Gosched() {
		counters, err := p.testbed.shield.Counters()
		if err != nil {
			return err
		}

		received := counters.Packets() - p.initialCount
		if received+maxPacketsInFlight >= p.sent {
			return nil
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("only %d of %d packets arrived", received, p.sent)
		}
	}
}

// spoofedAddr cycles through the addresses of 198.19.0.0/16.
func spoofedAddr(i int) string {
	return nthAddr("198.19.0.0", i%(1<<16)).String()
}

// A flooding source is rate limited, but its open session continues and other sources connect without delay.
func TestSourceRateLimitWithRealTCP(t *testing.T) {
	t.Parallel()
	bed := newTCPTestbed(t, Options{SYNPerSource: 2})
	bed.shield.admission.freeze(frozenJiffies) // stops token refills, so that a slow machine cannot affect the result
	open, err := bed.dial(t, attackerIP, 10*time.Second)
	must(t, err)

	bed.flood(t, attackerIP, 5000)
	_, err = bed.dial(t, attackerIP, 150*time.Millisecond)
	var netErr net.Error
	if !errors.As(err, &netErr) || !netErr.Timeout() {
		t.Errorf("dial from the flooding source: %v, want a timeout", err)
	}
	must(t, checkEcho(open))

	for range 5 { // stays within the burst size of ten
		bed.connectRetransmits(t, clientIP)
	}

	// Expect 5001 SYNs plus those of the last dial, minus a burst of ten and any packets lost on the link.
	if limited := mustCounters(t, bed.shield)[DropLimitedSource]; limited < 1000 || limited > 4999 {
		t.Errorf("%d SYNs were rate limited, want 1000 to 4999", limited)
	}

	// An allowlisted source is not rate limited.
	must(t, bed.shield.SetAllowed(prefixes(attackerIP+"/32")))
	bed.connectRetransmits(t, attackerIP)
}

// A flood from spoofed sources exhausts the total limit without affecting open sessions or allowlisted sources.
func TestTotalRateLimitWithRealTCP(t *testing.T) {
	t.Parallel()
	bed := newTCPTestbed(t, Options{SYNTotal: 20})
	must(t, bed.shield.SetAllowed(prefixes(clientIP+"/32")))
	open, err := bed.dial(t, otherIP, 10*time.Second)
	must(t, err)

	sender := bed.newPacedSender(t)
	stop := repeatInBackground(func() error {
		if sender.sent > 5_000_000 {
			return errors.New("the test has not ended after five million packets")
		}
		return sender.send(spoofedAddr(int(sender.sent)))
	})

	eventually(t, "the total limit is exhausted", func() bool {
		return mustCounters(t, bed.shield)[DropLimitedTotal] > 1000
	})

	for range 20 {
		must(t, checkEcho(open))
		if n := bed.connectRetransmits(t, clientIP); n > 0 {
			t.Errorf("an allowlisted source needed %d retransmissions, want none", n)
		}
	}
	must(t, stop())
}

// The first connection of a source needs a second SYN, and later ones do not. Without an agent, no SYN is held.
func TestFirstSYNDelayWithRealTCP(t *testing.T) {
	t.Parallel()
	bed := newTCPTestbed(t, Options{Hold: true})
	ctx, cancel := context.WithCancel(t.Context())
	var reported atomic.Int32
	done := make(chan error, 1)
	go func() {
		done <- bed.shield.FirstSeen(ctx, func(f HeldSYN) {
			if f.Source.String() == clientIP {
				reported.Add(1)
			}
		})
	}()

	bed.renewHoldLease(t)
	// Two retransmissions are possible if a busy machine processes the first SYN a tenth of a second late.
	if n := bed.connectRetransmits(t, clientIP); n < 1 || n > 2 {
		t.Errorf("a new source needed %d retransmissions, want 1 or 2", n)
	}
	eventually(t, "the held SYN is reported", func() bool { return reported.Load() == 1 })

	if n := bed.connectRetransmits(t, clientIP); n != 0 {
		t.Errorf("the second connection needed %d retransmissions, want none", n)
	}

	// Simulate a crashed agent by ending its heartbeat. The next new source must not be delayed.
	must(t, bed.shield.HoldAlive(time.Time{}, time.Time{}))
	if n := bed.connectRetransmits(t, clientIP2); n != 0 {
		t.Errorf("without the agent, a connection needed %d retransmissions, want none", n)
	}
	cancel()
	must(t, <-done)

	// During a spoofed flood, legitimate clients connect and are delayed at most once.
	const flood = 30_000
	bed.renewHoldLease(t)
	sender := bed.newPacedSender(t)
	go func() { done <- sender.sendSpoofed(flood) }()

	maxRetransmits := map[string]uint32{clientIP: 0, clientIP2: 2, otherIP: 2} // only clientIP was held before
	for range 3 {
		for _, src := range []string{clientIP, clientIP2, otherIP} {
			bed.renewHoldLease(t)
			if n := bed.connectRetransmits(t, src); n > maxRetransmits[src] {
				t.Errorf("%s needed %d retransmissions, want at most %d", src, n, maxRetransmits[src])
			}
		}
	}
	must(t, <-done)

	held := mustCounters(t, bed.shield)[DropHeld]
	if held > flood/10 { // the budget is 200 per second, plus retransmissions
		t.Errorf("%d SYNs were held, want at most %d", held, flood/10)
	}
	t.Logf("%d of %d spoofed SYNs were held", held, flood)
}
