package bpf

import (
	"context"
	"net/netip"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
)

// onlyMailServers admits nothing but the given number of retransmissions of the highest priority.
func onlyMailServers(retries int) [Priorities]AdmissionLimit {
	return [Priorities]AdmissionLimit{PriorityHighest: {Share: 1, Retries: retries}}
}

// waitingClientsUntil returns the reports up to the first one about the address last.
func (f *admissionFixture) waitingClientsUntil(t *testing.T, last string) (list []WaitingClient) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	must(t, f.shield.WaitingClients(ctx, func(c WaitingClient) {
		list = append(list, c)
		if c.Source.String() == last {
			cancel()
		}
	}))
	return list
}

func TestPriorityAdmitsRetransmissionsUpToLimit(t *testing.T) {
	for _, name := range []string{"xdp", "tc", "ip"} {
		filter := newAdmissionFixture(t, Options{Flood: true}, nil).onlyProgram(name)
		filter.admitByPriority(t, ScopeMX, onlyMailServers(2), 10*time.Second)
		filter.setPriority(t, netip.MustParsePrefix("2001:db8:1::/48"), PriorityLow, time.Minute)
		servers := []string{"192.0.2.1", "2001:db8:1::1", "192.0.2.3"}
		for _, a := range servers {
			filter.expect(t, DropStranger, synPacket(a))
			filter.setPriority(t, clientPrefix(netip.MustParseAddr(a)), PriorityHighest, time.Minute)
		}

		filter.advanceClock(filter.model.hz)
		filter.expect(t, PassNotBlocked, synPacket(servers[0]))
		filter.expect(t, DropStranger, synPacket(servers[0])) // one spoofed source cannot use up the limit
		filter.expect(t, PassNotBlocked, synPacket(servers[1]))
		filter.expect(t, DropStranger, synPacket(servers[2]))

		filter.admitByPriority(t, ScopeMX, onlyMailServers(2), 10*time.Second)
		filter.advanceClock(2 * filter.model.hz)
		filter.expect(t, PassNotBlocked, synPacket(servers[2]))
	}
}

func TestPriorityAppliesToAnyScheduleAndToParallelConnections(t *testing.T) {
	const server = "192.0.2.1"
	filter := newAdmissionFixture(t, Options{Flood: true}, nil).onlyProgram("xdp")
	filter.setPriority(t, netip.MustParsePrefix(server+"/32"), PriorityHighest, time.Minute)
	limits := onlyMailServers(100)
	limits[PriorityHighest].Queue = 50

	for _, pause := range []uint64{6, 18} {
		filter.advanceClock(pause * filter.model.hz)
		filter.admitByPriority(t, ScopeMX, limits, 10*time.Second)
		for range 5 {
			filter.expect(t, PassNotBlocked, synPacket(server))
		}
	}
}

// Clients that began to wait together retransmit together, so a high share must not let them exceed the limit.
func TestEveryRetransmissionCountsTowardsLimit(t *testing.T) {
	filter := newAdmissionFixture(t, Options{Flood: true}, nil).onlyProgram("xdp")
	filter.admitMX(t, 0, 10*time.Second)
	filter.expect(t, DropStranger, synPacket("192.0.2.1"))
	filter.expect(t, DropStranger, synPacket("192.0.2.2"))

	filter.advanceClock(filter.model.hz)
	limits := [Priorities]AdmissionLimit{PriorityNormal: {Share: 1, Retries: 1}}
	filter.admitByPriority(t, ScopeMX, limits, 10*time.Second)
	filter.expect(t, PassNotBlocked, synPacket("192.0.2.1"))
	filter.expect(t, DropStranger, synPacket("192.0.2.2"))
	filter.expect(t, PassNotBlocked, synPacket("192.0.2.3")) // a first SYN
}

func TestDroppedSYNsAreReportedOncePerSecond(t *testing.T) {
	filter := newAdmissionFixture(t, Options{Flood: true}, nil).onlyProgram("xdp")
	filter.admitMX(t, 0, 10*time.Second)
	filter.admitSubmission(t, 0, 10*time.Second)
	filter.expect(t, DropStranger, synPacket("2001:db8::25"))
	filter.expect(t, DropStranger, synPacket("2001:db8::25"))
	filter.advanceClock(3 * filter.model.hz)
	filter.expect(t, DropStranger, synPacket("2001:db8::25"))
	filter.expect(t, DropStranger, frame{src: "192.0.2.9", port: 587}.bytes())

	server := netip.MustParseAddr("2001:db8::25")
	want := []WaitingClient{
		{Source: server, Scope: ScopeMX},
		{Source: server, Scope: ScopeMX, Waited: 3 * time.Second},
		{Source: netip.MustParseAddr("192.0.2.9"), Scope: ScopeSubmission},
	}
	got := filter.waitingClientsUntil(t, "192.0.2.9")
	if diff := cmp.Diff(want, got, cmpopts.EquateComparable(netip.Addr{})); diff != "" {
		t.Errorf("WaitingClients mismatch (-want +got):\n%s", diff)
	}
}

// Spoofed SYNs use at most half of the reports, and do not displace a client that has retransmitted its SYN.
func TestSpoofedSYNsDoNotHideWaitingClient(t *testing.T) {
	filter := newAdmissionFixture(t, Options{Flood: true}, nil).onlyProgram("xdp")
	const server = "192.0.2.1"
	filter.admitMX(t, 0, 10*time.Second)
	filter.expect(t, DropStranger, synPacket(server))
	filter.advanceClock(filter.model.hz)

	for i := range 2 * waitingReportRate {
		spoofed := netip.AddrFrom4([4]byte{198, 19, byte(i >> 8), byte(i)})
		filter.expect(t, DropStranger, synPacket(spoofed.String()))
		if i == 0 {
			filter.waitingClientsUntil(t, spoofed.String())
			filter.expect(t, DropStranger, synPacket(server))
			filter.waitingClientsUntil(t, server)
			filter.advanceClock(2 * filter.model.hz)
		}
	}
	filter.expect(t, DropStranger, synPacket(server))

	got := filter.waitingClientsUntil(t, server)
	if want := waitingReportRate/2 + 1; len(got) != want {
		t.Fatalf("got %d reports, want %d", len(got), want)
	}
	if last := got[len(got)-1]; last.Waited != 3*time.Second {
		t.Errorf("last report = %+v, want a wait of 3s", last)
	}
}
