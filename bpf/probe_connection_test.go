package bpf

import (
	"net/netip"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// A probe lets exactly one connection of a blocked source pass, from its SYN to its FIN.
func TestProbeAllowsOneConnection(t *testing.T) {
	for _, prog := range []string{"xdp", "tc", "ip"} {
		for _, src := range []string{"198.18.0.1", "198.18.1.1", "2001:db8:0:1::9", "2001:db8:1::9"} {
			t.Run(prog+" "+src, func(t *testing.T) {
				filter := newAdmissionFixture(t, Options{Chances: true}, testRules).onlyProgram(prog)
				client := &blockedClient{filter, prog, src, 40001}
				other := &blockedClient{filter, prog, src, 40002}
				blocked := client.send(t, tcpSYN)

				must(t, filter.shield.AllowProbe(client.peer().Addr(), time.Minute))
				client.expectVerdict(t, tcpSYN, blocked) // dropped without the agent's heartbeat
				must(t, filter.shield.Answering(time.Now().Add(30*time.Second)))
				other.expectVerdict(t, tcpACK, blocked) // no SYN has been sent yet
				if found, err := filter.shield.ProbeUsed(client.peer().Addr()); found || err != nil {
					t.Errorf("ProbeUsed before the SYN = %t, %v; want false", found, err)
				}

				none := &blockedClient{filter, prog, src, 0}
				none.expectVerdict(t, tcpSYN, blocked) // port 0 marks an unused probe and must not match
				none.expectVerdict(t, tcpACK, blocked)

				// The first SYN takes the probe.
				client.expectVerdict(t, tcpSYN, PassHole)
				other.expectVerdict(t, tcpSYN, blocked)
				if found, err := filter.shield.ProbeUsed(client.peer().Addr()); !found || err != nil {
					t.Errorf("ProbeUsed after the SYN = %t, %v; want true", found, err)
				}

				client.expectVerdict(t, tcpSYN, PassHole) // retransmission after a lost SYN-ACK
				client.expectVerdict(t, tcpACK, PassHole)
				other.expectVerdict(t, tcpACK, blocked)
				client.expectVerdict(t, tcpACK|tcpFIN, PassHole)

				// Ignore ends the permission.
				must(t, filter.shield.Ignore(client.peer().Addr(), time.Hour))
				client.expectVerdict(t, tcpACK, blocked)
				client.expectVerdict(t, tcpSYN, blocked)

				must(t, filter.shield.AllowProbe(client.peer().Addr(), time.Second))
				filter.advanceClock(2 * filter.model.hz)
				client.expectVerdict(t, tcpSYN, blocked) // the probe has expired
				filter.run(t, prog, synPacket("192.0.2.1"))

				if filter.shield.AnswerAt(nil, nil) == nil {
					t.Error("AnswerAt succeeded without Options.Answers")
				}
			})
		}
	}
}

// Of a hundred simultaneous connections, exactly one reaches the MTA.
func TestProbeAllowsOneOfManyConcurrentConnections(t *testing.T) {
	bed := newTCPTestbed(t, Options{Chances: true})
	must(t, bed.shield.Set(netip.MustParsePrefix(attackerIP+"/32"), ScopeMX, futureTime))
	must(t, bed.shield.Answering(time.Now().Add(time.Minute)))
	must(t, bed.shield.AllowProbe(netip.MustParseAddr(attackerIP), time.Minute))

	var all sync.WaitGroup
	var served atomic.Int32
	for range 100 {
		all.Go(func() {
			conn, err := bed.dial(t, attackerIP, 1500*time.Millisecond)
			if err != nil {
				return
			}
			defer conn.Close()

			_ = conn.SetDeadline(time.Now().Add(1500 * time.Millisecond))
			_, _ = conn.Write([]byte("NOOP"))
			if n, err := conn.Read(make([]byte, 16)); n > 0 && err == nil {
				served.Add(1)
			}
		})
	}
	all.Wait()

	if got := served.Load(); got != 1 {
		t.Errorf("%d connections were served, want 1", got)
	}
}
