package bpf

import (
	"context"
	"net/netip"
	"testing"
	"time"
)

// onlyMailServers admits nothing but the given number of retransmissions of the highest priority.
func onlyMailServers(retries int) [Priorities]AdmissionLimit {
	return [Priorities]AdmissionLimit{PriorityHighest: {Share: 1, Retries: retries}}
}

// waitingClientsUntil returns the reports up to the first one about the address last.
func (l *admissionFixture) waitingClientsUntil(t *testing.T, last string) (list []WaitingClient) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	must(t, l.shield.WaitingClients(ctx, func(c WaitingClient) {
		list = append(list, c)
		if c.Source.String() == last {
			cancel()
		}
	}))
	return list
}

func TestPriorityAdmitsRetransmissionsUpToLimit(t *testing.T) {
	for _, name := range []string{"xdp", "tc", "ip"} {
		l := newAdmissionFixture(t, Options{Flood: true}, nil).onlyProgram(name)
		l.admitByPriority(t, ScopeMX, onlyMailServers(2), 10*time.Second)
		l.setPriority(t, netip.MustParsePrefix("2001:db8:1::/48"), PriorityLow, time.Minute)
		servers := []string{"192.0.2.1", "2001:db8:1::1", "192.0.2.3"}
		for _, a := range servers {
			l.expect(t, DropStranger, synPacket(a))
			l.setPriority(t, clientPrefix(netip.MustParseAddr(a)), PriorityHighest, time.Minute)
		}
		l.advanceClock(l.model.hz)
		l.expect(t, PassNotBlocked, synPacket(servers[0]))
		l.expect(t, DropStranger, synPacket(servers[0])) // one spoofed source cannot use up the limit
		l.expect(t, PassNotBlocked, synPacket(servers[1]))
		l.expect(t, DropStranger, synPacket(servers[2]))

		l.admitByPriority(t, ScopeMX, onlyMailServers(2), 10*time.Second)
		l.advanceClock(2 * l.model.hz)
		l.expect(t, PassNotBlocked, synPacket(servers[2]))
	}
}

func TestPriorityAppliesToAnyScheduleAndToParallelConnections(t *testing.T) {
	const server = "192.0.2.1"
	l := newAdmissionFixture(t, Options{Flood: true}, nil).onlyProgram("xdp")
	l.setPriority(t, netip.MustParsePrefix(server+"/32"), PriorityHighest, time.Minute)
	limits := onlyMailServers(100)
	limits[PriorityHighest].Queue = 50
	for _, pause := range []uint64{6, 18} {
		l.advanceClock(pause * l.model.hz)
		l.admitByPriority(t, ScopeMX, limits, 10*time.Second)
		for range 5 {
			l.expect(t, PassNotBlocked, synPacket(server))
		}
	}
}

// Clients that began to wait together retransmit together, so a high share must not let them exceed the limit.
func TestEveryRetransmissionCountsTowardsLimit(t *testing.T) {
	l := newAdmissionFixture(t, Options{Flood: true}, nil).onlyProgram("xdp")
	l.admitMX(t, 0, 10*time.Second)
	l.expect(t, DropStranger, synPacket("192.0.2.1"))
	l.expect(t, DropStranger, synPacket("192.0.2.2"))
	l.advanceClock(l.model.hz)
	l.admitByPriority(t, ScopeMX, [Priorities]AdmissionLimit{PriorityNormal: {Share: 1, Retries: 1}}, 10*time.Second)
	l.expect(t, PassNotBlocked, synPacket("192.0.2.1"))
	l.expect(t, DropStranger, synPacket("192.0.2.2"))
	l.expect(t, PassNotBlocked, synPacket("192.0.2.3")) // a first SYN
}

func TestDroppedSYNsAreReportedOncePerSecond(t *testing.T) {
	l := newAdmissionFixture(t, Options{Flood: true}, nil).onlyProgram("xdp")
	l.admitMX(t, 0, 10*time.Second)
	l.admitSubmission(t, 0, 10*time.Second)
	l.expect(t, DropStranger, synPacket("2001:db8::25"))
	l.expect(t, DropStranger, synPacket("2001:db8::25"))
	l.advanceClock(3 * l.model.hz)
	l.expect(t, DropStranger, synPacket("2001:db8::25"))
	l.expect(t, DropStranger, frame{src: "192.0.2.9", port: 587}.bytes())

	server := netip.MustParseAddr("2001:db8::25")
	want := [...]WaitingClient{
		{Source: server, Scope: ScopeMX},
		{Source: server, Scope: ScopeMX, Waited: 3 * time.Second},
		{Source: netip.MustParseAddr("192.0.2.9"), Scope: ScopeSubmission},
	}
	if got := l.waitingClientsUntil(t, "192.0.2.9"); len(got) != len(want) || [3]WaitingClient(got) != want {
		t.Errorf("reported %+v, want %+v", got, want)
	}
}

// Spoofed SYNs use at most half of the reports, and do not displace a client that has retransmitted its SYN.
func TestSpoofedSYNsDoNotHideWaitingClient(t *testing.T) {
	l := newAdmissionFixture(t, Options{Flood: true}, nil).onlyProgram("xdp")
	const server = "192.0.2.1"
	l.admitMX(t, 0, 10*time.Second)
	l.expect(t, DropStranger, synPacket(server))
	l.advanceClock(l.model.hz)
	for i := range 2 * waitingReportRate {
		spoofed := netip.AddrFrom4([4]byte{198, 19, byte(i >> 8), byte(i)})
		l.expect(t, DropStranger, synPacket(spoofed.String()))
		if i == 0 {
			l.waitingClientsUntil(t, spoofed.String())
			l.expect(t, DropStranger, synPacket(server))
			l.waitingClientsUntil(t, server)
			l.advanceClock(2 * l.model.hz)
		}
	}
	l.expect(t, DropStranger, synPacket(server))

	got := l.waitingClientsUntil(t, server)
	if len(got) != waitingReportRate/2+1 || got[len(got)-1].Waited != 3*time.Second {
		t.Errorf("got %d reports, the last %+v; want %d and a wait of 3 s", len(got), got[len(got)-1], waitingReportRate/2+1)
	}
}
