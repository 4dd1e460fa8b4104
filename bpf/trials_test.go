package bpf

import (
	"context"
	"net/netip"
	"testing"
	"time"
)

type trialSYN struct {
	peer   netip.AddrPort
	port   uint16
	isOpen bool
}

// collectTrialSYNs returns a channel that receives the reported SYNs until the test ends.
func collectTrialSYNs(t *testing.T, s *Shield) <-chan trialSYN {
	t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	reports := make(chan trialSYN, 1<<12)
	done := make(chan error, 1)
	go func() {
		done <- s.TrialSYNs(ctx, func(peer netip.AddrPort, port uint16, isOpen bool) {
			reports <- trialSYN{peer, port, isOpen}
		})
	}()
	t.Cleanup(func() {
		cancel()
		must(t, <-done)
	})
	return reports
}

// wantReport checks the next reported SYN. Reports arrive in order, so this also shows that none was made in between.
func wantReport(t *testing.T, reports <-chan trialSYN, from *blockedClient, isOpen bool) {
	t.Helper()
	want := trialSYN{from.peer(), 25, isOpen}
	select {
	case got := <-reports:
		if got != want {
			t.Fatalf("the next reported SYN is %v, want %v", got, want)
		}
	case <-time.After(time.Minute):
		t.Fatalf("the SYN from %s was not reported", want.peer)
	}
}

func TestTrialAdmitsOnlyItsConnection(t *testing.T) {
	for _, prog := range []string{"xdp", "tc", "ip"} {
		t.Run(prog, func(t *testing.T) {
			filter := newAdmissionFixture(t, Options{Trials: true, Answers: prog == "tc"}, testRules).onlyProgram(prog)
			reports := collectTrialSYNs(t, filter.shield)
			for _, src := range []string{"198.18.0.1", "198.18.1.1", "2001:db8:0:1::9", "2001:db8:1::9"} {
				client := &blockedClient{filter, prog, src, 40001}
				other := &blockedClient{filter, prog, src, 40002}
				blocked := other.send(t, tcpSYN) // not reported, because trials are inactive
				must(t, filter.shield.ActivateTrials(true))
				other.expectVerdict(t, tcpACK, blocked) // not reported, because it is no SYN
				client.expectVerdict(t, tcpSYN, blocked)
				wantReport(t, reports, client, false)

				// An offer admits the next two connections.
				must(t, filter.shield.OfferTrial(client.peer().Addr(), 2, time.Minute))
				third := &blockedClient{filter, prog, src, 40003}
				for _, c := range []*blockedClient{third, client} {
					c.expectVerdict(t, tcpACK, blocked)
					c.expectVerdict(t, tcpSYN, PassHole)
					c.expectVerdict(t, tcpACK, PassHole)
					wantReport(t, reports, c, true)
				}

				must(t, filter.shield.OfferTrial(client.peer().Addr(), 2, time.Minute)) // for a late report
				other.expectVerdict(t, tcpSYN, blocked)

				// After the offer, only an admitted connection to the right port passes.
				must(t, filter.shield.DeferTrial(client.peer().Addr(), time.Minute))
				must(t, filter.shield.AdmitTrial(client.peer(), 25, time.Minute))
				must(t, filter.shield.AdmitTrial(third.peer(), 587, time.Minute))
				filter.advanceClock(trialLeaseSeconds * filter.model.hz)
				third.expectVerdict(t, tcpACK, blocked)
				for c, want := range map[*blockedClient]bool{client: true, third: false, other: false} {
					if got := filter.shield.IsAdmitted(c.peer(), 25); got != want {
						t.Errorf("IsAdmitted(%s) = %t, want %t", c.peer(), got, want)
					}
				}

				for _, flags := range []byte{tcpSYN, tcpACK, tcpACK | tcpFIN} {
					client.expectVerdict(t, flags, PassHole)
					other.expectVerdict(t, flags, blocked)
				}
				client.expectVerdict(t, tcpSYN, blocked) // a new connection from the same port needs an offer
				(&blockedClient{filter, prog, src, 0}).expectVerdict(t, tcpACK, blocked)

				// The admission ends when it is revoked, when it expires, and when trials become inactive.
				must(t, filter.shield.AdmitTrial(client.peer(), 25, 0))
				client.expectVerdict(t, tcpACK, blocked)
				must(t, filter.shield.AdmitTrial(client.peer(), 25, time.Minute))
				filter.advanceClock(61 * filter.model.hz)
				client.expectVerdict(t, tcpSYN, blocked)
				wantReport(t, reports, client, false)

				must(t, filter.shield.AdmitTrial(client.peer(), 25, time.Minute))
				must(t, filter.shield.ActivateTrials(false))
				client.expectVerdict(t, tcpACK, blocked)
			}
		})
	}
}

// withData returns a packet with one byte of TCP data.
func withData(f frame) []byte {
	packet := append(f.bytes(), 'x')
	if netip.MustParseAddr(f.src).Is4() {
		packet[14+3]++
	} else {
		packet[14+5]++
	}
	return packet
}

func TestDrainedConnectionPassesOnlySegmentsWithoutData(t *testing.T) {
	for _, prog := range []string{"xdp", "tc", "ip"} {
		filter := newAdmissionFixture(t, Options{Trials: true, Flood: true}, testRules).onlyProgram(prog)
		must(t, filter.shield.ActivateDraining(true))
		must(t, filter.shield.AdmitByPriority(ScopeMX, [Priorities]AdmissionLimit{}, time.Now().Add(time.Minute)))

		for src, isBlocked := range map[string]bool{
			"198.18.0.1": true, "2001:db8:0:1::9": true,
			"192.0.2.9": false, "2001:db9::9": false,
		} {
			wantPass := func(what string, packet []byte, want bool) {
				t.Helper()
				if reason, _ := filter.run(t, prog, packet); reason.Drop() == want {
					t.Errorf("%s, %s: %s gets %s, want it to pass: %t", prog, src, what, reason, want)
				}
			}
			peer := netip.AddrPortFrom(netip.MustParseAddr(src), 40000)
			ack := frame{src: src, port: 25, flags: tcpACK, ihl: 6}
			fragment := frame{
				src:   src,
				port:  25,
				flags: tcpACK,
				frag:  0x2000,
				exts:  []extHeader{{typ: protoFragment, frag: 1}},
			}

			must(t, filter.shield.Drain(peer, 25, time.Minute))
			wantPass("an ACK", ack.bytes(), true)
			wantPass("an ACK with Ethernet padding", append(ack.bytes(), 0, 0), true)
			wantPass("data", withData(ack), false)
			wantPass("a first fragment", fragment.bytes(), false)
			if filter.shield.IsAdmitted(peer, 25) {
				t.Errorf("%s, %s: a drained connection counts as admitted", prog, src)
			}

			must(t, filter.shield.Drain(peer, 25, 0))
			wantPass("an ACK after the draining", ack.bytes(), !isBlocked)
			wantPass("data after the draining", withData(ack), !isBlocked)
		}
	}
}

func TestTrialReportsAreRateLimited(t *testing.T) {
	filter := newAdmissionFixture(t, Options{Trials: true}, testRules).onlyProgram("xdp")
	reports := collectTrialSYNs(t, filter.shield)
	must(t, filter.shield.ActivateTrials(true))
	flooder := &blockedClient{filter, "xdp", "198.18.0.1", 40001}
	later := &blockedClient{filter, "xdp", "198.18.1.1", 40002}

	for range 2 * trialSYNsPerSecond {
		flooder.send(t, tcpSYN)
	}
	filter.advanceClock(filter.model.hz)
	later.send(t, tcpSYN)

	for range trialSYNsPerSecond {
		wantReport(t, reports, flooder, false)
	}
	wantReport(t, reports, later, false)
}
