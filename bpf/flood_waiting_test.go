package bpf

import (
	"context"
	"maps"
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

// Three mail servers retransmit their SYNs, but the limit admits only two. The third passes once the limit is renewed.
func TestPriorityAdmitsRetransmissionsUpToLimit(t *testing.T) {
	t.Parallel()
	for _, name := range allPrograms {
		filter := newAdmissionFixture(t, Options{Flood: true}, nil).onlyProgram(name)
		filter.admitByPriority(t, ScopeMX, onlyMailServers(2), 10*time.Second)
		// The priority of a server must override the low one of its network.
		filter.setPriority(t, netip.MustParsePrefix("2001:db8:1::/48"), PriorityLow, time.Minute)
		servers := []string{"192.0.2.1", "2001:db8:1::1", "192.0.2.3"}
		for _, a := range servers {
			filter.wantVerdict(t, DropStranger, synPacket(a))
			filter.setPriority(t, clientPrefix(netip.MustParseAddr(a)), PriorityHighest, time.Minute)
		}

		filter.advanceClock(time.Second)
		filter.wantVerdict(t, PassNotBlocked, synPacket(servers[0]))
		filter.wantVerdict(t, DropStranger, synPacket(servers[0])) // one spoofed source cannot use up the limit
		filter.wantVerdict(t, PassNotBlocked, synPacket(servers[1]))
		filter.wantVerdict(t, DropStranger, synPacket(servers[2]))

		filter.admitByPriority(t, ScopeMX, onlyMailServers(2), 10*time.Second)
		filter.advanceClock(2 * time.Second)
		filter.wantVerdict(t, PassNotBlocked, synPacket(servers[2]))
	}
}

// A mail server with the highest priority passes whenever it sends its SYNs, also several in one second.
func TestPriorityAppliesToAnyScheduleAndToParallelConnections(t *testing.T) {
	t.Parallel()
	const server = "192.0.2.1"
	filter := newAdmissionFixture(t, Options{Flood: true}, nil).onlyProgram("xdp")
	filter.setPriority(t, netip.MustParsePrefix(server+"/32"), PriorityHighest, time.Minute)
	limits := onlyMailServers(100)
	limits[PriorityHighest].Queue = 50

	for _, pause := range []time.Duration{6 * time.Second, 18 * time.Second} {
		filter.advanceClock(pause)
		filter.admitByPriority(t, ScopeMX, limits, 10*time.Second)
		for range 5 {
			filter.wantVerdict(t, PassNotBlocked, synPacket(server))
		}
	}
}

// Clients that began to wait together retransmit together, so a high share must not let them exceed the limit.
func TestEveryRetransmissionCountsTowardsLimit(t *testing.T) {
	t.Parallel()
	filter := newAdmissionFixture(t, Options{Flood: true}, nil).onlyProgram("xdp")
	filter.admitMX(t, admitNone, 10*time.Second)
	filter.wantVerdict(t, DropStranger, synPacket("192.0.2.1"))
	filter.wantVerdict(t, DropStranger, synPacket("192.0.2.2"))

	filter.advanceClock(time.Second)
	limits := [Priorities]AdmissionLimit{PriorityNormal: {Share: 1, Retries: 1}}
	filter.admitByPriority(t, ScopeMX, limits, 10*time.Second)
	filter.wantVerdict(t, PassNotBlocked, synPacket("192.0.2.1"))
	filter.wantVerdict(t, DropStranger, synPacket("192.0.2.2"))
	filter.wantVerdict(t, PassNotBlocked, synPacket("192.0.2.3")) // a first SYN
}

func TestDroppedSYNsAreReportedOncePerSecond(t *testing.T) {
	t.Parallel()
	filter := newAdmissionFixture(t, Options{Flood: true}, nil).onlyProgram("xdp")
	filter.admitMX(t, admitNone, 10*time.Second)
	filter.admitSubmission(t, admitNone, 10*time.Second)
	filter.wantVerdict(t, DropStranger, synPacket("2001:db8::25"))
	filter.wantVerdict(t, DropStranger, synPacket("2001:db8::25"))
	filter.advanceClock(3 * time.Second)
	filter.wantVerdict(t, DropStranger, synPacket("2001:db8::25"))
	filter.wantVerdict(t, DropStranger, frame{src: "192.0.2.9", port: 587}.bytes())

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
	t.Parallel()
	filter := newAdmissionFixture(t, Options{Flood: true}, nil).onlyProgram("xdp")
	const server = "192.0.2.1"
	filter.admitMX(t, admitNone, 10*time.Second)
	filter.wantVerdict(t, DropStranger, synPacket(server))
	filter.advanceClock(time.Second)

	// The server retransmits among spoofed SYNs. Read the reports so far, and let the report budget refill.
	spoofed := func(i int) string { return nthAddr("198.19.0.0", i).String() }
	filter.wantVerdict(t, DropStranger, synPacket(spoofed(0)))
	filter.waitingClientsUntil(t, spoofed(0))
	filter.wantVerdict(t, DropStranger, synPacket(server))
	filter.waitingClientsUntil(t, server)
	filter.advanceClock(2 * time.Second)

	// The spoofed SYNs would need twice the budget. Then the server retransmits again, 3 s after its first SYN.
	for i := 1; i < 2*waitingReportRate; i++ {
		filter.wantVerdict(t, DropStranger, synPacket(spoofed(i)))
	}
	filter.wantVerdict(t, DropStranger, synPacket(server))

	got := filter.waitingClientsUntil(t, server)
	const wantSpoofed = waitingReportRate / 2
	if want := wantSpoofed + 1; len(got) != want {
		t.Fatalf("got %d reports, want %d", len(got), want)
	}
	if last := got[len(got)-1]; last.Waited != 3*time.Second {
		t.Errorf("last report = %+v, want a wait of 3s", last)
	}
}

// Beyond the limit of new waits, the same share of the clients is tracked each time, and another share minutes later.
func TestSpoofedSYNsLeaveStableShareTracked(t *testing.T) {
	t.Parallel()
	const clients = 2000
	filter := newAdmissionFixture(t, Options{Flood: true}, nil)
	state := filter.shield.admission.kernelState
	hz := filter.shield.jiffies.hz
	budget := tokenBucketParams(waitTokenRate, waitTokenRate/2, hz)
	filter.advanceJiffies(256*hz - state.Frozen%(256*hz))

	// sendSYNs returns the clients that pass, which are those whose SYN is recognized as a retransmission.
	sendSYNs := func() map[int]bool {
		filter.advanceClock(time.Second)
		limits := [Priorities]AdmissionLimit{PriorityLow: {Share: 1, Retries: clients}}
		filter.admitByPriority(t, ScopeMX, limits, 10*time.Second)

		passed := map[int]bool{}
		tokens := 0
		for i := range clients {
			level := state.Frozen<<rateShift + budget.Ahead*3/4 // as twice the limit leaves it
			state.NewWaits = level
			if !filter.runProgram(t, "xdp", synFromSource(i)).Drop() {
				passed[i] = true
			}
			tokens += int((state.NewWaits - level) / budget.Each)
		}
		if len(passed) == 0 && tokens == 0 {
			t.Errorf("%d first SYNs took no token, want one for %d tracked clients", clients, waitsPerToken)
		}
		return passed
	}
	for i := 0; i < clients; i += 256 {
		filter.setPriority(t, netip.PrefixFrom(nthAddr("198.18.0.0", i), 24), PriorityLow, time.Hour)
	}

	sendSYNs()
	tracked := sendSYNs()
	if n := len(tracked); n < clients*4/10 || n > clients*6/10 {
		t.Errorf("%d of %d clients are tracked, want half", n, clients)
	}

	filter.advanceClock(256 * time.Second)
	sendSYNs()
	maps.Copy(tracked, sendSYNs())
	if n := len(tracked); n < clients*8/10 {
		t.Errorf("%d of %d clients are tracked in one of two delivery attempts, want 88%%", n, clients)
	}
}
