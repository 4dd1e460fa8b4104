package bpf

import (
	"net/netip"
	"sync"
	"testing"
	"time"
)

// A probe lets exactly one connection of a blocked source pass, from its SYN to its FIN.
func TestProbeAllowsOneConnection(t *testing.T) {
	for _, prog := range []string{"xdp", "tc", "ip"} {
		for _, src := range []string{"198.18.0.1", "198.18.1.1", "2001:db8:0:1::9", "2001:db8:1::9"} {
			t.Run(prog+" "+src, func(t *testing.T) {
				l := newAdmissionFixture(t, Options{Chances: true}, testRules).onlyProgram(prog)
				v := &blockedClient{l, prog, src, 40001}
				other := &blockedClient{l, prog, src, 40002}
				blocked := v.send(t, tcpSYN)
				must(t, l.shield.AllowProbe(v.peer().Addr(), time.Minute))
				v.expectVerdict(t, tcpSYN, blocked) // dropped without the agent's heartbeat
				must(t, l.shield.Answering(time.Now().Add(30*time.Second)))
				other.expectVerdict(t, tcpACK, blocked) // no SYN has been sent yet
				if found, err := l.shield.ProbeUsed(v.peer().Addr()); found || err != nil {
					t.Errorf("ProbeUsed before the SYN = %v, %v", found, err)
				}
				none := &blockedClient{l, prog, src, 0}
				none.expectVerdict(t, tcpSYN, blocked) // port 0 marks an unused probe and must not match
				none.expectVerdict(t, tcpACK, blocked)
				v.expectVerdict(t, tcpSYN, PassHole)
				other.expectVerdict(t, tcpSYN, blocked)
				if found, err := l.shield.ProbeUsed(v.peer().Addr()); !found || err != nil {
					t.Errorf("ProbeUsed after the SYN = %v, %v", found, err)
				}
				v.expectVerdict(t, tcpSYN, PassHole) // retransmission after a lost SYN-ACK
				v.expectVerdict(t, tcpACK, PassHole)
				other.expectVerdict(t, tcpACK, blocked)
				v.expectVerdict(t, tcpACK|tcpFIN, PassHole)
				must(t, l.shield.Ignore(v.peer().Addr(), time.Hour))
				v.expectVerdict(t, tcpACK, blocked)
				v.expectVerdict(t, tcpSYN, blocked)
				must(t, l.shield.AllowProbe(v.peer().Addr(), time.Second))
				l.advanceClock(2 * l.model.hz)
				v.expectVerdict(t, tcpSYN, blocked) // the probe has expired
				l.run(t, prog, synPacket("192.0.2.1"))
				if l.shield.AnswerAt(nil, nil) == nil {
					t.Error("AnswerAt succeeded without Options.Answers")
				}
			})
		}
	}
}

// Of a hundred simultaneous connections, exactly one reaches the MTA.
func TestProbeAllowsOneOfManyConcurrentConnections(t *testing.T) {
	st := newTCPTestbed(t, Options{Chances: true})
	must(t, st.shield.Set(netip.MustParsePrefix(attackerIP+"/32"), ScopeMX, futureTime))
	must(t, st.shield.Answering(time.Now().Add(time.Minute)))
	must(t, st.shield.AllowProbe(netip.MustParseAddr(attackerIP), time.Minute))
	var all sync.WaitGroup
	var mu sync.Mutex
	served := 0
	for range 100 {
		all.Go(func() {
			c, err := st.dial(t, attackerIP, 1500*time.Millisecond)
			if err != nil {
				return
			}
			defer c.Close()
			_ = c.SetDeadline(time.Now().Add(1500 * time.Millisecond))
			_, _ = c.Write([]byte("NOOP"))
			if n, err := c.Read(make([]byte, 16)); n > 0 && err == nil {
				mu.Lock()
				defer mu.Unlock()
				served++
			}
		})
	}
	all.Wait()
	if served != 1 {
		t.Errorf("%d connections were served", served)
	}
}
