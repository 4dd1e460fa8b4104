package bpf

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"runtime"
	"sync/atomic"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"
)

// tcpTestbed is a veth pair with an echo server in place of the MTA at one end, and several client addresses at the
// other.
type tcpTestbed struct {
	*testLink
	shield *Shield
}

const clientIP, clientIP2, otherIP = "198.18.7.1", "198.18.7.2", "198.18.7.3"

func newTCPTestbed(t *testing.T, o Options) *tcpTestbed {
	t.Helper()
	w := newVethPair(t)
	// Discard replies to spoofed sources, which would otherwise wait for ARP responses that never come.
	_, forged, err := net.ParseCIDR("198.19.0.0/16")
	must(t, err)
	must(t, netlink.RouteAdd(&netlink.Route{Dst: forged, Type: unix.RTN_BLACKHOLE}))
	must(t, netns.Set(w.attacker))
	peer := mustLinkByName(t, peerDev)
	for _, a := range []string{attackerIP, clientIP, clientIP2, otherIP} {
		addr, err := netlink.ParseAddr(a + "/16")
		must(t, err)
		must(t, netlink.AddrAdd(peer, addr))
	}
	must(t, netns.Set(w.host))
	// The test's thread is in the mail host's namespace, so the socket is too.
	l, err := net.Listen("tcp", "198.18.255.1:25")
	must(t, err)
	t.Cleanup(func() { l.Close() })
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			go func() {
				defer c.Close()
				b := make([]byte, 64)
				for {
					n, err := c.Read(b)
					if err != nil {
						return
					}
					if _, err := c.Write(b[:n]); err != nil {
						return
					}
				}
			}()
		}
	}()
	o.Interfaces = []string{hostDev}
	st := &tcpTestbed{w, openTestShield(t, o)}
	must(t, st.shield.Attach())
	return st
}

// dial connects to the server from the given address in the client namespace.
func (st *tcpTestbed) dial(t *testing.T, from string, timeout time.Duration) (*net.TCPConn, error) {
	t.Helper()
	must(t, netns.Set(st.attacker))
	defer func() { must(t, netns.Set(st.host)) }()
	d := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}, Timeout: timeout, KeepAlive: -1}
	c, err := d.DialContext(t.Context(), "tcp4", "198.18.255.1:25")
	if err != nil {
		return nil, err
	}
	t.Cleanup(func() { c.Close() })
	return c.(*net.TCPConn), nil
}

// connectRetransmits connects to the server and returns the number of SYN retransmissions.
func (st *tcpTestbed) connectRetransmits(t *testing.T, from string) (again uint32) {
	t.Helper()
	c, err := st.dial(t, from, 30*time.Second)
	must(t, err)
	raw, err := c.SyscallConn()
	must(t, err)
	must(t, errors.Join(raw.Control(func(fd uintptr) {
		var info *unix.TCPInfo
		if info, err = unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
			again = info.Total_retrans
		}
	}), err))
	must(t, checkEcho(c))
	return again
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

// flood sends n SYNs as fast as possible, from the sources that f returns.
func (st *tcpTestbed) flood(t *testing.T, n int, f func(i int) string) {
	t.Helper()
	for i := range n {
		must(t, st.send(f(i), uint32(2*i)))
	}
}

// pacedSender sends SYNs no faster than the receiver processes them. An overflowing ring would lose packets
// independently of the shield, including those of legitimate clients on the same link.
type pacedSender struct {
	testbed      *tcpTestbed
	sent         uint64
	initialCount uint64 // packet count before the first SYN was sent
}

func (st *tcpTestbed) newPacedSender(t *testing.T) *pacedSender {
	t.Helper()
	n, err := st.shield.Counters()
	must(t, err)
	return &pacedSender{testbed: st, initialCount: totalPackets(n)}
}

func totalPackets(c Counters) (sum uint64) {
	for _, n := range c {
		sum += n
	}
	return sum
}

func (c *pacedSender) send(src string) error {
	const ahead = 64
	c.sent++
	if c.sent%ahead == 0 {
		for deadline := time.Now().Add(30 * time.Second); ; runtime.Gosched() {
			n, err := c.testbed.shield.Counters()
			if err != nil || totalPackets(n)-c.initialCount+ahead >= c.sent {
				return errors.Join(err, c.testbed.send(src, uint32(2*c.sent)))
			}
			if time.Now().After(deadline) {
				return fmt.Errorf("%d sent, %d came", c.sent, totalPackets(n)-c.initialCount)
			}
		}
	}
	return c.testbed.send(src, uint32(2*c.sent))
}

func spoofedAddr(i int) string {
	return netip.AddrFrom4([4]byte{198, 19, byte(i >> 8), byte(i)}).String()
}

// A flooding source is rate limited, but its open session continues and other sources connect without delay.
func TestSourceRateLimitWithRealTCP(t *testing.T) {
	st := newTCPTestbed(t, Options{SYNPerSource: 2})
	st.shield.admission.freeze(1 << 40) // stops token refills, so that a slow machine cannot affect the result
	open, err := st.dial(t, attackerIP, 10*time.Second)
	must(t, err)
	st.flood(t, 5000, func(int) string { return attackerIP })
	var ne net.Error
	if _, err := st.dial(t, attackerIP, 150*time.Millisecond); !errors.As(err, &ne) || !ne.Timeout() {
		t.Errorf("dial from the flooding source: %v, want a timeout", err)
	}
	must(t, checkEcho(open))
	for range 5 { // stays within the burst size of ten
		st.connectRetransmits(t, clientIP)
	}
	n, err := st.shield.Counters()
	must(t, err)
	// Expect 5001 SYNs plus those of the last dial, minus a burst of ten and any packets lost on the link.
	if limited := n[DropLimitedSource]; limited < 1000 || limited > 4999 {
		t.Errorf("%d SYNs were rate limited, want 1000 to 4999", limited)
	}
	// An allowlisted source is not rate limited.
	must(t, st.shield.SetAllowed(prefixes(attackerIP+"/32")))
	st.connectRetransmits(t, attackerIP)
}

// A flood from spoofed sources exhausts the total limit without affecting open sessions or allowlisted sources.
func TestTotalRateLimitWithRealTCP(t *testing.T) {
	st := newTCPTestbed(t, Options{SYNTotal: 20})
	must(t, st.shield.SetAllowed(prefixes(clientIP+"/32")))
	open, err := st.dial(t, otherIP, 10*time.Second)
	must(t, err)
	stop := make(chan struct{})
	done := make(chan error, 1)
	c := st.newPacedSender(t)
	go func() {
		for i := 0; ; i++ {
			select {
			case <-stop:
				done <- nil
				return
			default:
			}
			if err := c.send(spoofedAddr(i)); err != nil || i == 5_000_000 {
				done <- errors.Join(err, fmt.Errorf("%d sent", i))
				return
			}
		}
	}()
	eventually(t, "the total limit is exhausted", func() bool {
		n, err := st.shield.Counters()
		must(t, err)
		return n[DropLimitedTotal] > 1000
	})
	for range 20 {
		must(t, checkEcho(open))
		if n := st.connectRetransmits(t, clientIP); n > 0 {
			t.Errorf("an allowlisted source needed %d retransmissions", n)
		}
	}
	close(stop)
	must(t, <-done)
}

// The first connection of a source needs a second SYN, and later ones do not. Without an agent, no SYN is held.
func TestFirstSYNDelayWithRealTCP(t *testing.T) {
	st := newTCPTestbed(t, Options{Hold: true})
	ctx, cancel := context.WithCancel(t.Context())
	var reported atomic.Int32
	done := make(chan error, 1)
	go func() {
		done <- st.shield.FirstSeen(ctx, func(f HeldSYN) {
			if f.Source.String() == clientIP {
				reported.Add(1)
			}
		})
	}()
	must(t, st.shield.HoldAlive(time.Now().Add(10*time.Second), time.Now().Add(10*time.Second)))
	// Two retransmissions are possible if a busy machine processes the first SYN a tenth of a second late.
	if n := st.connectRetransmits(t, clientIP); n < 1 || n > 2 {
		t.Errorf("a new source needed %d retransmissions, want 1 or 2", n)
	}
	eventually(t, "the held SYN is reported", func() bool { return reported.Load() == 1 })
	if n := st.connectRetransmits(t, clientIP); n != 0 {
		t.Errorf("the second connection needed %d retransmissions", n)
	}
	// Simulate a crashed agent by ending its heartbeat. The next new source must not be delayed.
	must(t, st.shield.HoldAlive(time.Time{}, time.Time{}))
	if n := st.connectRetransmits(t, clientIP2); n != 0 {
		t.Errorf("without the agent, a connection needed %d retransmissions", n)
	}
	cancel()
	must(t, <-done)

	// During a spoofed flood, legitimate clients connect and are delayed at most once.
	const flood = 30_000
	must(t, st.shield.HoldAlive(time.Now().Add(10*time.Second), time.Now().Add(10*time.Second)))
	c := st.newPacedSender(t)
	go func() {
		for i := range flood {
			if err := c.send(spoofedAddr(i)); err != nil {
				done <- err
				return
			}
		}
		done <- nil
	}()
	for range 3 {
		for _, src := range []string{clientIP, clientIP2, otherIP} {
			must(t, st.shield.HoldAlive(time.Now().Add(10*time.Second), time.Now().Add(10*time.Second)))
			if n := st.connectRetransmits(t, src); n > 2 || n > 0 && src == clientIP {
				t.Errorf("%s needed %d retransmissions", src, n)
			}
		}
	}
	must(t, <-done)
	n, err := st.shield.Counters()
	must(t, err)
	if n[DropHeld] > flood/10 { // the budget is 200 per second, plus retransmissions
		t.Errorf("%d SYNs were held, more than the budget allows", n[DropHeld])
	}
	t.Logf("%d of %d spoofed SYNs were held", n[DropHeld], flood)
}
