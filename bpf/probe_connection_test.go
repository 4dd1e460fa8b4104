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
	t.Parallel()
	for _, prog := range allPrograms {
		for _, src := range blockedInEachTable {
			t.Run(prog+" "+src, func(t *testing.T) {
				filter := newAdmissionFixture(t, Options{Chances: true}, testRules).onlyProgram(prog)
				client := &blockedClient{fixture: filter, prog: prog, src: src, port: 40001}
				other := &blockedClient{fixture: filter, prog: prog, src: src, port: 40002}
				blocked := client.send(t, tcpSYN) // the reason for a drop depends on the source's table

				must(t, filter.shield.AllowProbe(client.peer().Addr(), time.Minute))
				client.wantVerdict(t, tcpSYN, blocked) // dropped without the agent's heartbeat
				must(t, filter.shield.Answering(time.Now().Add(30*time.Second)))
				other.wantVerdict(t, tcpACK, blocked) // no SYN has been sent yet
				if found, err := filter.shield.ProbeUsed(client.peer().Addr()); found || err != nil {
					t.Errorf("ProbeUsed before the SYN = %t, %v; want false", found, err)
				}

				portZero := &blockedClient{fixture: filter, prog: prog, src: src, port: 0}
				portZero.wantVerdict(t, tcpSYN, blocked) // port 0 marks an unused probe and must not match
				portZero.wantVerdict(t, tcpACK, blocked)

				// The first SYN takes the probe.
				client.wantVerdict(t, tcpSYN, PassHole)
				other.wantVerdict(t, tcpSYN, blocked)
				if found, err := filter.shield.ProbeUsed(client.peer().Addr()); !found || err != nil {
					t.Errorf("ProbeUsed after the SYN = %t, %v; want true", found, err)
				}

				client.wantVerdict(t, tcpSYN, PassHole) // retransmission after a lost SYN-ACK
				client.wantVerdict(t, tcpACK, PassHole)
				other.wantVerdict(t, tcpACK, blocked)
				client.wantVerdict(t, tcpACK|tcpFIN, PassHole)

				// Ignore ends the permission.
				must(t, filter.shield.Ignore(client.peer().Addr(), time.Hour))
				client.wantVerdict(t, tcpACK, blocked)
				client.wantVerdict(t, tcpSYN, blocked)

				// A probe that is not used in time expires.
				must(t, filter.shield.AllowProbe(client.peer().Addr(), time.Second))
				filter.advanceClock(2 * time.Second)
				client.wantVerdict(t, tcpSYN, blocked)
				filter.runProgram(t, prog, synPacket("192.0.2.1"))

				if filter.shield.AnswerAt(nil, nil) == nil {
					t.Error("AnswerAt succeeded without Options.Answers")
				}
			})
		}
	}
}

// Of a hundred simultaneous connections, exactly one reaches the MTA.
func TestProbeAllowsOneOfManyConcurrentConnections(t *testing.T) {
	t.Parallel()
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
