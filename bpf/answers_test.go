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

// visitor is a blocked source that sends from one port after the other.
type visitor struct {
	l    *admitLab
	prog string
	src  string
	port uint16
}

func (v *visitor) sends(t *testing.T, flags byte) Reason {
	t.Helper()
	pkt := frame{src: v.src, port: 25, flags: flags}.bytes()
	at := 14 + 20
	if netip.MustParseAddr(v.src).Is6() {
		at = 14 + 40
	}
	binary.BigEndian.PutUint16(pkt[at:], v.port)
	r, _ := v.l.run(t, v.prog, pkt)
	return r
}

func (v *visitor) want(t *testing.T, flags byte, want Reason) {
	t.Helper()
	if got := v.sends(t, flags); got != want {
		t.Errorf("%s: flags %#x from %s port %d: %s, want %s", v.prog, flags, v.src, v.port, got, want)
	}
}

func (v *visitor) peer() netip.AddrPort {
	return netip.AddrPortFrom(netip.MustParseAddr(v.src), v.port)
}

// steer does what the program at the look-up of sockets does.
func (v *visitor) steer(t *testing.T) {
	t.Helper()
	m, key := v.l.shield.tables.gen.maps[shieldMapVisits], sourceOf(v.peer().Addr())
	var to shieldVisit
	must(t, m.Lookup(&key, &to))
	to.Steered = to.Port
	must(t, m.Put(&key, &to))
}

// heard reads who knocked, until ctx of the test ends.
func heard(t *testing.T, s *Shield) <-chan netip.AddrPort {
	t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	c, done := make(chan netip.AddrPort, 1<<12), make(chan error, 1)
	go func() { done <- s.Knocks(ctx, func(p netip.AddrPort) { c <- p }) }()
	t.Cleanup(func() { cancel(); must(t, <-done) })
	return c
}

// The way of a conversation: a SYN is told and dropped, the next one passes if it was invited, and the others follow only after
// the connection was steered to the agent.
func TestVisit(t *testing.T) {
	for _, prog := range []string{"xdp", "tc", "ip"} {
		for _, src := range []string{"198.18.0.1", "198.18.1.1", "2001:db8:0:1::9", "2001:db8:1::9"} {
			t.Run(prog+" "+src, func(t *testing.T) {
				l := newAdmitLab(t, Options{Answers: true}, labRules).only(prog)
				v := &visitor{l, prog, src, 40001}
				blocked := v.sends(t, tcpSYN)
				if !blocked.Drop() {
					t.Fatalf("%s is not blocked: %s", src, blocked)
				}
				knocks := heard(t, l.shield)
				must(t, l.shield.Answering(time.Now().Add(30*time.Second)))
				v.want(t, tcpSYN, blocked)
				if got := <-knocks; got != v.peer() {
					t.Errorf("%s knocked, want %s", got, v.peer())
				}
				must(t, l.shield.Invite(v.peer(), 5*time.Second))
				v.want(t, tcpACK, blocked) // no SYN came yet
				other := *v
				other.port++
				other.want(t, tcpSYN, blocked)
				v.want(t, tcpSYN, PassAnswered)
				v.want(t, tcpACK, blocked) // forwarded to a container: nobody steered it
				if yes, err := l.shield.Steered(); yes || err != nil {
					t.Errorf("steered before: %v, %v", yes, err)
				}
				v.steer(t)
				if yes, err := l.shield.Steered(); !yes || err != nil {
					t.Errorf("steered after: %v, %v", yes, err)
				}
				v.want(t, tcpACK, PassAnswered)
				v.want(t, tcpACK|tcpFIN, PassAnswered)
				v.want(t, tcpSYN, blocked)
				other.want(t, tcpACK, blocked)
				must(t, l.shield.Prolong(v.peer(), 10*time.Second, time.Hour))
				l.sleep(9 * l.model.hz)
				v.want(t, tcpACK, PassAnswered)
				l.sleep(2 * l.model.hz)
				v.want(t, tcpACK, blocked) // it is over
				must(t, l.shield.Answering(time.Now().Add(30*time.Second)))
				v.want(t, tcpSYN, blocked)
				l.sleep(3600 * l.model.hz)
				must(t, l.shield.Answering(time.Now().Add(30*time.Second)))
				other.want(t, tcpSYN, blocked) // it may hear it again
				if got := <-knocks; got != other.peer() {
					t.Errorf("%s knocked, want %s: once an hour", got, other.peer())
				}
			})
		}
	}
}

// Only MX ports, only blocked sources, and never without an agent.
func TestNobodyKnocks(t *testing.T) {
	l := newAdmitLab(t, Options{Answers: true}, labRules).only("xdp")
	v := &visitor{l, "xdp", "198.18.0.2", 40001}
	v.want(t, tcpSYN, DropExact) // no agent wants to know
	must(t, l.shield.Invite(v.peer(), time.Minute))
	v.want(t, tcpSYN, DropExact)
	knocks := heard(t, l.shield)
	must(t, l.shield.Answering(time.Now().Add(3*time.Second)))
	l.expect(t, DropExact, frame{src: "198.18.0.2", port: 587}.bytes())
	l.expect(t, PassNotBlocked, syn("192.0.2.1"))
	v.want(t, tcpSYN, PassAnswered)
	l.sleep(4 * l.model.hz) // the agent hangs
	v.want(t, tcpSYN, DropExact)
	must(t, l.shield.Answering(time.Now().Add(3*time.Second)))
	v.want(t, tcpSYN, PassAnswered)
	must(t, l.shield.Answering(time.Time{}))
	v.want(t, tcpSYN, DropExact)
	must(t, l.shield.Answering(time.Now().Add(3*time.Second)))
	must(t, l.shield.Ignore(v.peer().Addr(), time.Hour))
	v.want(t, tcpSYN, DropExact)
	last := &visitor{l, "xdp", "198.18.0.1", 5}
	last.want(t, tcpSYN, DropExact)
	if got := <-knocks; got != last.peer() {
		t.Errorf("%s knocked first", got)
	}
}

// However many knock, the agent hears of 20 a second.
func TestKnockBudget(t *testing.T) {
	l := newAdmitLab(t, Options{Answers: true}, []Rule{rule("198.19.0.0/16", ScopeMX, future)}).only("xdp")
	l.sleep(l.model.hz) // the bucket is full
	knocks := heard(t, l.shield)
	must(t, l.shield.Answering(time.Now().Add(30*time.Second)))
	const seconds = 5
	for second := range seconds {
		for i := range 500 {
			l.run(t, "xdp", syn(netip.AddrFrom4([4]byte{198, 19, byte(second), byte(i)}).String()))
		}
		l.sleep(l.model.hz)
	}
	l.run(t, "xdp", syn("198.19.255.255"))
	n := 0
	for (<-knocks).Addr().String() != "198.19.255.255" {
		n++
	}
	if n < seconds*AnswersPerSecond-1 || n > seconds*AnswersPerSecond {
		t.Errorf("%d knocked in %d seconds, want %d a second", n, seconds, AnswersPerSecond)
	}
}

func TestNoAnswers(t *testing.T) {
	s := openTest(t, Options{})
	if s.Answering(time.Now()) == nil || s.AnswerAt(nil, nil) == nil || s.Knocks(t.Context(), nil) == nil {
		t.Error("a shield without Answers answers")
	}
}

const greeting = "told"

// answerStreet is a street whose agent invites all who knock. Its mail server echoes, and the agent greets.
type answerStreet struct {
	*street
	agent *net.TCPListener
	told  chan netip.AddrPort
}

func newAnswerStreet(t *testing.T) *answerStreet {
	t.Helper()
	st := &answerStreet{street: newStreet(t, Options{Answers: true}), told: make(chan netip.AddrPort, 100)}
	must(t, st.s.Set(netip.MustParsePrefix(attackerIP+"/32"), ScopeMX, future))
	must(t, st.s.Set(netip.MustParsePrefix(otherIP+"/32"), ScopeMX, future))
	must(t, netlink.LinkSetUp(byName(t, "lo")))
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
			st.told <- peer
			_ = st.s.Prolong(peer, 10*time.Second, time.Hour)
			_, _ = c.Write([]byte(greeting))
			c.Close()
		}
	}()
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- st.s.Knocks(ctx, func(p netip.AddrPort) { _ = st.s.Invite(p, 10*time.Second) }) }()
	t.Cleanup(func() { cancel(); <-done })
	must(t, st.s.Answering(time.Now().Add(time.Minute)))
	return st
}

// hears connects and returns who answers: the agent, the mail server or nobody.
func (st *answerStreet) hears(t *testing.T, from string, patience time.Duration) string {
	t.Helper()
	c, err := st.dial(t, from, patience)
	if err != nil {
		return "nobody"
	}
	defer c.Close()
	must(t, c.SetDeadline(time.Now().Add(patience)))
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

// A blocked source reaches the agent, others the mail server, with and without SYN cookies. When the agent is gone, or the packets
// do not pass by the program that steers them, the blocked source reaches nobody.
func TestAnswersOnTheWire(t *testing.T) {
	t.Parallel()
	const patience = 3500 * time.Millisecond // for a SYN that comes after a second
	for _, cookies := range []string{"1", "2"} {
		t.Run("tcp_syncookies="+cookies, func(t *testing.T) {
			t.Parallel()
			st := newAnswerStreet(t)
			if err := os.WriteFile("/proc/sys/net/ipv4/tcp_syncookies", []byte(cookies), 0); err != nil {
				t.Skip("skipped:", err)
			}
			if got := st.hears(t, attackerIP, patience); got != "nobody" {
				t.Errorf("before the agent's program is attached %s answers", got)
			}
			must(t, st.s.AnswerAt(st.agent, nil))
			if got := st.hears(t, otherIP, patience); got != "agent" {
				t.Errorf("%s answers a blocked source", got)
			}
			if got := st.hears(t, honestIP, patience); got != "mail server" {
				t.Errorf("%s answers an honest one", got)
			}
			if got := st.hears(t, otherIP, patience); got != "nobody" {
				t.Errorf("%s answers a blocked source twice", got)
			}
			must(t, st.agent.Close())
			must(t, st.s.Set(netip.MustParsePrefix(honestIP2+"/32"), ScopeMX, future))
			if got := st.hears(t, honestIP2, patience); got != "nobody" {
				t.Errorf("without the agent %s answers", got)
			}
			// With SYN cookies a late ACK of a connection that is gone may open it a second time.
			for len(st.told) > 0 {
				if peer := <-st.told; peer.Addr().String() != otherIP {
					t.Errorf("the agent answered %s", peer)
				}
			}
			if got := st.hears(t, honestIP, patience); got != "mail server" {
				t.Errorf("%s answers an honest one", got)
			}
		})
	}
}
