package flood

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/detect/history"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/lib/resolve"
	"github.com/mxshield/mxshield/agent/lib/resolve/resolvetest"
	"github.com/mxshield/mxshield/agent/parse/maillog"
	"github.com/mxshield/mxshield/bpf"
)

// placesPerDomain is the number of clients in one domain or network that may have the highest priority.
const placesPerDomain = 2

// A fakePriorityMap stands for the kernel's map of priorities.
type fakePriorityMap map[netip.Prefix]bpf.Priority

func (m fakePriorityMap) SetPriority(p netip.Prefix, priority bpf.Priority, _ time.Time) error {
	m[p] = priority
	return nil
}

func (m fakePriorityMap) RemovePenalties(list []netip.Prefix) error {
	for _, p := range list {
		delete(m, p)
	}
	return nil
}

type prioritiesFixture struct {
	*priorities
	t       *testing.T
	dns     *resolvetest.Server
	history *history.History
	kernel  fakePriorityMap
}

func newPrioritiesFixture(t *testing.T) *prioritiesFixture {
	server, resolver, _ := resolvetest.Serve(t)
	servers := []netip.AddrPort{resolvetest.Addr(resolver)}
	lookups, err := newLookups(resolve.Options{Servers: servers, Timeout: time.Minute}, nil)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(lookups.close)

	f := &prioritiesFixture{t: t, dns: server, history: history.New(score.DefaultConfig()), kernel: fakePriorityMap{}}
	f.priorities = &priorities{
		opts:       &Options{History: f.history},
		kernel:     f.kernel,
		lookups:    lookups,
		ranks:      map[netip.Prefix]rank{},
		usedPlaces: map[string]int{},
	}
	return f
}

// setName gives an address a PTR record, and the name an address record for confirmedAs.
func (f *prioritiesFixture) setName(addr, name, confirmedAs string) {
	f.dns.Set(resolvetest.ReverseName(f.t, addr), "PTR", name+".")
	qtype := "A"
	if netip.MustParseAddr(confirmedAs).Is6() {
		qtype = "AAAA"
	}
	f.dns.Set(name+".", qtype, confirmedAs)
}

// wantPriority reports a dropped SYN, and checks the priority that the kernel has after the lookup.
func (f *prioritiesFixture) wantPriority(addr string, scope uint8, want bpf.Priority) {
	f.t.Helper()
	a := netip.MustParseAddr(addr)
	f.handle(f.t.Context(), bpf.WaitingClient{Source: a, Scope: scope}, placesPerDomain)
	f.lookups.wg.Wait()

	got, ok := f.kernel[sourceOf(a)]
	if !ok {
		got = bpf.PriorityNormal
	}
	if got != want {
		f.t.Errorf("%s has priority %d, want %d", addr, got, want)
	}
}

func TestOnlyConfirmedMailServerNameGivesPriority(t *testing.T) {
	f := newPrioritiesFixture(t)
	f.setName("192.0.2.1", "mail.a.example", "192.0.2.1")
	f.setName("2001:db8::25", "mail.b.example", "2001:db8::25")
	f.setName("198.18.0.2", "mail.forged.example", "192.0.2.1")
	f.setName("198.18.7.93", "198-18-7-93.dsl.isp.example", "198.18.7.93")

	for range 2 { // the second round uses the cache
		f.wantPriority("192.0.2.1", bpf.ScopeMX, bpf.PriorityHighest)
		f.wantPriority("2001:db8::25", bpf.ScopeMX, bpf.PriorityHighest)
		f.wantPriority("198.18.0.2", bpf.ScopeMX, bpf.PriorityNormal)
		f.wantPriority("198.18.7.93", bpf.ScopeMX, bpf.PriorityNormal)
		f.wantPriority("198.18.0.4", bpf.ScopeMX, bpf.PriorityNormal)
		f.wantPriority("198.18.0.5", bpf.ScopeSubmission, bpf.PriorityNormal)
	}

	if got := f.dns.QueryCount(""); got != 8 {
		t.Errorf("sent %d queries, want 5 for PTR records and 3 to confirm them", got)
	}

	// A neighbor does not remove the priority of the /64.
	f.wantPriority("2001:db8::26", bpf.ScopeMX, bpf.PriorityHighest)
}

func TestLookupFailsOverToSecondResolver(t *testing.T) {
	f := newPrioritiesFixture(t)
	f.setName("192.0.2.1", "mail.a.example", "192.0.2.1")

	dead, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer dead.Close()
	deadServer := netip.MustParseAddrPort(dead.LocalAddr().String())
	servers := []netip.AddrPort{deadServer, resolvetest.Addr(f.lookups.resolver)}
	f.lookups, err = newLookups(resolve.Options{Servers: servers, Timeout: 2 * time.Second}, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer f.lookups.close()

	f.wantPriority("192.0.2.1", bpf.ScopeMX, bpf.PriorityHighest)
}

// The third mail server in one domain, one /24 or one /48 gets only the high priority, until a place has expired.
func TestHighestPriorityIsCappedByDomainAndNetwork(t *testing.T) {
	f := newPrioritiesFixture(t)
	for i, want := range []bpf.Priority{bpf.PriorityHighest, bpf.PriorityHighest, bpf.PriorityHigh} {
		for addr, name := range map[string]string{
			fmt.Sprintf("198.18.%d.1", i):      fmt.Sprintf("mail.sub%d.attacker.example", i),
			fmt.Sprintf("198.19.0.%d", i+1):    fmt.Sprintf("mail.four%d.example", i),
			fmt.Sprintf("2001:db8:1:%d::1", i): fmt.Sprintf("mail.six%d.example", i),
		} {
			f.setName(addr, name, addr)
			f.wantPriority(addr, bpf.ScopeMX, want)
		}
	}

	f.setName("192.0.2.1", "mail.other.example", "192.0.2.1")
	f.wantPriority("192.0.2.1", bpf.ScopeMX, bpf.PriorityHighest)
	f.wantPriority("198.18.0.1", bpf.ScopeMX, bpf.PriorityHighest) // keeps its place

	f.expire(time.Now().Add(identityTTL + time.Second))
	for what, n := range map[string]int{
		"kernel entries": len(f.kernel),
		"ranks":          len(f.ranks),
		"used places":    len(f.usedPlaces),
		"cached lookups": len(f.lookups.cache),
	} {
		if n != 0 {
			t.Errorf("%d %s remain after they have expired, want none", n, what)
		}
	}
	f.wantPriority("198.18.2.1", bpf.ScopeMX, bpf.PriorityHighest)
}

func TestOffenderHasLowestPriorityUntilUnblocked(t *testing.T) {
	f := newPrioritiesFixture(t)
	a := netip.MustParseAddr("192.0.2.1")
	f.setName("192.0.2.1", "mail.a.example", "192.0.2.1")
	f.history.ObserveStall(score.Stall{Source: a}, time.Now().Add(-time.Minute))
	f.wantPriority("192.0.2.1", bpf.ScopeMX, bpf.PriorityLow)

	f.history.ResetMany([]netip.Prefix{sourceOf(a)})
	f.wantPriority("192.0.2.1", bpf.ScopeSubmission, bpf.PriorityNormal)
	f.wantPriority("192.0.2.1", bpf.ScopeMX, bpf.PriorityHighest)
}

// A DNSBL listing has positive points, and a DNSWL listing negative ones.
func TestListingsOverrideName(t *testing.T) {
	for id, want := range map[identity]bpf.Priority{
		{name: serverName, host: "mail.a.example", listPoints: 30}: bpf.PriorityLow,
		{name: noServerName, listPoints: -20}:                      bpf.PriorityHighest,
		{name: unknownName}:                                        bpf.PriorityNormal,
	} {
		if got := new(priorities).rankOf(netip.MustParsePrefix("192.0.2.1/32"), id).priority; got != want {
			t.Errorf("rankOf(%+v) has priority %d, want %d", id, got, want)
		}
	}
}

// One client keeps the server waiting for so long that its whole /48 is in debt. A message from that network pays the
// debt.
func TestDebtsLowerThePriority(t *testing.T) {
	f := newPrioritiesFixture(t)
	f.setName("2001:db8:1:1::1", "mail.one.example", "2001:db8:1:1::1")
	f.setName("2001:db8:1:2::1", "mail.two.example", "2001:db8:1:2::1")
	idle := &session{
		source:   netip.MustParsePrefix("2001:db8:1:1::/64"),
		progress: &progress{openedAt: time.Now(), waited: networkDebtLimit},
	}
	const onSubmission = false
	f.debts.charge(idle, onSubmission, time.Now())

	f.wantPriority("2001:db8:1:1::1", bpf.ScopeMX, bpf.PriorityLow)  // the client itself
	f.wantPriority("2001:db8:1:2::1", bpf.ScopeMX, bpf.PriorityHigh) // a mail server in its network
	f.wantPriority("2001:db8:1:3::1", bpf.ScopeMX, bpf.PriorityLow)  // a client without a name in its network
	f.wantPriority("2001:db8:2::1", bpf.ScopeMX, bpf.PriorityNormal) // a client elsewhere

	f.debts.observe(&maillog.Event{Kind: maillog.Delivered, Source: netip.MustParseAddr("2001:db8:1:3::1")}, time.Now())
	f.wantPriority("2001:db8:1:3::1", bpf.ScopeMX, bpf.PriorityHighest)
	f.wantPriority("2001:db8:1:2::1", bpf.ScopeMX, bpf.PriorityHighest)
}

// However many sources are spoofed, the queries stay within the limit, and leave room for clients that retransmit.
func TestSpoofedSourcesCauseLimitedQueries(t *testing.T) {
	f := newPrioritiesFixture(t)
	f.lookups.queries.SetLimit(0) // only the burst remains, so that the result does not depend on time

	const concurrent = 16 // lookups that may start before the limit takes effect
	for i := range 100_000 {
		source := netip.AddrFrom4([4]byte{198, 18 + byte(i>>16), byte(i >> 8), byte(i)})
		f.handle(t.Context(), bpf.WaitingClient{Source: source, Scope: bpf.ScopeMX}, placesPerDomain)
		if i%concurrent == 0 {
			f.lookups.wg.Wait()
		}
	}
	f.lookups.wg.Wait()

	// First SYNs may use only half of the burst.
	if got := f.dns.QueryCount(""); got < queryBurst/2 || got > queryBurst/2+concurrent {
		t.Errorf("sent %d queries, want about %d", got, queryBurst/2)
	}

	server := netip.MustParseAddr("192.0.2.1")
	f.setName("192.0.2.1", "mail.a.example", "192.0.2.1")
	retransmission := bpf.WaitingClient{Source: server, Scope: bpf.ScopeMX, Waited: time.Second}
	f.handle(t.Context(), retransmission, placesPerDomain)
	f.lookups.wg.Wait()
	if got := f.of(sourceOf(server), time.Now()).priority; got != bpf.PriorityHighest {
		t.Errorf("a mail server that retransmits has priority %d, want %d", got, bpf.PriorityHighest)
	}
}

// Lookups that get no answer are limited in number, and leave the client's name unknown.
func TestUnansweredLookupsAreLimited(t *testing.T) {
	f := newPrioritiesFixture(t)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	for i := range 2 * maxLookups {
		a := netip.AddrFrom4([4]byte{198, 18, 0, byte(i)})
		f.dns.DropQueries(resolvetest.ReverseName(t, a.String()))
		f.lookups.getAndRefresh(ctx, a, urgentLookup, nil)
	}
	cancel()
	f.lookups.wg.Wait()

	if got := len(f.lookups.cache); got != maxLookups {
		t.Errorf("started %d lookups, want %d", got, maxLookups)
	}
	if got := f.lookups.cached(netip.MustParseAddr("198.18.0.0")); got.name != unknownName {
		t.Errorf("the result is %+v, want an unknown name", got)
	}
}
