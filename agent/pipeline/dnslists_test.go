package pipeline_test

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/agent/config/dnsbl"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/daemon/wiring"
	"github.com/mxshield/mxshield/agent/detect/dnslist"
	"github.com/mxshield/mxshield/agent/lib/resolve"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/parse/maillog"
	"github.com/mxshield/mxshield/agent/pipeline"
)

// hangingResolver is a resolver that never responds.
type hangingResolver struct{ queried chan struct{} }

func (h hangingResolver) Lookup(ctx context.Context, _ string, _ uint16) (resolve.Answer, error) {
	select {
	case h.queried <- struct{}{}:
	default:
	}
	<-ctx.Done()
	return resolve.Answer{}, &resolve.Error{Kind: resolve.Timeout}
}

func (h hangingResolver) Fresh(ctx context.Context, name string, qtype uint16) (resolve.Answer, error) {
	return h.Lookup(ctx, name, qtype)
}

func (h hangingResolver) FCrDNS(ctx context.Context, _ netip.Addr) resolve.Names {
	<-ctx.Done()
	return resolve.Names{State: resolve.StateTemporary}
}

// fakeDNSBL is a resolver that responds immediately. codeFor returns the DNSBL return code for a query name, or "" if
// it is not listed.
type fakeDNSBL struct{ codeFor func(name string) string }

func (l fakeDNSBL) Lookup(_ context.Context, name string, _ uint16) (resolve.Answer, error) {
	code := l.codeFor(name)
	if name == "2.0.0.127.bl.example.net." { // the test entry of RFC 5782
		code = "127.0.0.2"
	}

	answer := resolve.Answer{TTL: time.Hour, NXDomain: code == ""}
	if code != "" {
		rr, err := dns.NewRR(name + " 60 IN A " + code)
		if err != nil {
			panic(err)
		}
		answer.Records = []dns.RR{rr}
	}
	return answer, nil
}

func (l fakeDNSBL) Fresh(ctx context.Context, name string, qtype uint16) (resolve.Answer, error) {
	return l.Lookup(ctx, name, qtype)
}

func (l fakeDNSBL) FCrDNS(context.Context, netip.Addr) resolve.Names {
	return resolve.Names{State: resolve.StateVerified}
}

// listsOption returns an Option that configures the DNSBLs in sites, with r as their resolver. If r is nil, no lists
// are configured.
func listsOption(t testing.TB, r dnslist.Resolver, sites ...string) agenttest.Option {
	return func(o *wiring.Options) {
		o.Config.DNS.DetectLists = false
		if r == nil {
			return
		}

		o.Querier = r
		for _, s := range sites {
			l, err := dnsbl.ParseSite(s)
			if err != nil {
				t.Fatal(err)
			}
			o.Config.DNS.Lists = append(o.Config.DNS.Lists, l)
		}
	}
}

// newAgentWithLists returns an agent that is configured with the given DNSBLs and runs their queries.
func newAgentWithLists(t testing.TB, r dnslist.Resolver, sites ...string) *agenttest.Agent {
	agent := agenttest.New(t, listsOption(t, r, sites...))
	agenttest.Go(t, func(ctx context.Context) { _ = agent.DNSLists.Run(ctx, agent.Driver.Submit) })
	return agent
}

// These are the values of newSourcesBatch's last argument.
const connectsOnly, wholeSessions = false, true

// newSourcesBatch returns log lines from n new sources, which differ for each round. Each source connects and, if
// sessions is true, also tries one recipient and disconnects.
func newSourcesBatch(n, round int, sessions bool) *stream.Batch {
	b := &stream.Batch{Input: "file:test", ReadTime: time.Now()}
	stamp := b.ReadTime.Format(time.Stamp)
	for i := range n {
		a := netip.AddrFrom4([4]byte{11 + byte(round), byte(i >> 16), byte(i >> 8), byte(i)})
		b.Lines = append(b.Lines, fmt.Appendf(nil, "%s mx postfix/smtpd[7]: connect from unknown[%s]", stamp, a))
		if sessions {
			rejection := fmt.Appendf(nil, "%s mx postfix/smtpd[7]: NOQUEUE: reject: RCPT from unknown[%s]: "+
				"550 5.1.1 <info%d@example.org>: Recipient address rejected: User unknown in virtual mailbox table; "+
				"from=<a@example.net> to=<info%d@example.org> proto=ESMTP helo=<mail>", stamp, a, i, i)
			disconnect := fmt.Appendf(nil, "%s mx postfix/smtpd[7]: disconnect from unknown[%s] "+
				"ehlo=1 mail=1 rcpt=0/1 quit=1 commands=3/4", stamp, a)
			b.Lines = append(b.Lines, rejection, disconnect)
		}
	}
	return b
}

// TestProcessDoesNotWaitForDNS processes thousands of new sources while the resolver never responds. Some are queued
// for lookup, and the rest are dropped and counted. The test hangs if Process waits for DNS.
func TestProcessDoesNotWaitForDNS(t *testing.T) {
	t.Parallel()
	resolver := hangingResolver{make(chan struct{}, 1)}
	agent := newAgentWithLists(t, resolver, "bl.example.net")

	const queueSize = 10_000 // the default of the query engine
	const sources = 2 * queueSize
	agent.Pipeline.Process(newSourcesBatch(sources, 0, connectsOnly))

	agenttest.Eventually(t, "all sources are queued or dropped", func() bool {
		status := agent.DNSLists.Engine().Status()
		return status.Queued+status.Dropped == sources
	})
	status := agent.DNSLists.Engine().Status()
	if status.Waiting > queueSize {
		t.Errorf("%d sources wait for a lookup, want at most %d", status.Waiting, queueSize)
	}
	if status.Dropped == 0 {
		t.Error("no source was dropped, want some")
	}
	if got := agent.Pipeline.Events()[maillog.Postfix][maillog.Connect]; got != sources {
		t.Errorf("Process counted %d connections, want %d", got, sources)
	}
	<-resolver.queried // at least one query must have been sent
}

// processAndWait processes smtpd messages, and waits until the queries for their sources have finished.
func processAndWait(t *testing.T, agent *agenttest.Agent, text ...string) {
	t.Helper()
	agent.ProcessSMTPD(text...)
	for end := time.Now().Add(30 * time.Second); ; time.Sleep(time.Millisecond) {
		status := agent.DNSLists.Engine().Status()
		if status.Waiting == 0 && status.Done == status.Queued {
			break
		}
		if time.Now().After(end) {
			t.Fatalf("the queries' status is %+v, want all of them done", status)
		}
	}
}

func dnsblRejectLine(a string) string {
	return fmt.Sprintf("NOQUEUE: reject: RCPT from unknown[%[1]s]: 554 5.7.1 Service unavailable; "+
		"Client host [%[1]s] blocked using bl.example.net; from=<s@example.com> to=<r@example.org> "+
		"proto=ESMTP helo=<h>", a)
}

// checkBlocked checks whether the agent has blocked a client.
func checkBlocked(t *testing.T, agent *agenttest.Agent, when, client string, want bool) {
	t.Helper()
	if got := agent.Drops(client); got != want {
		t.Errorf("%s: Drops(%s) = %t, want %t", when, client, got, want)
	}
}

func TestDNSBLRejectionsAddNoPoints(t *testing.T) {
	t.Parallel()
	resolver := fakeDNSBL{func(n string) string {
		if n == "1.0.18.198.bl.example.net." {
			return "127.0.0.3"
		}
		return ""
	}}
	agent := newAgentWithLists(t, resolver, "bl.example.net=127.0.0.[2..11]")

	processAndWait(t, agent, slices.Repeat([]string{dnsblRejectLine("198.18.0.1")}, 50)...)
	checkBlocked(t, agent, "with 35 points and 50 rejections in one session", "198.18.0.1", false)
}

func TestOldLogLinesCauseNoDNSBLQueries(t *testing.T) {
	t.Parallel()
	agent := newAgentWithLists(t, hangingResolver{make(chan struct{}, 1)}, "bl.example.net")

	b := &stream.Batch{Input: "file:test", ReadTime: time.Now()}
	for _, ago := range []time.Duration{3 * time.Hour, 2 * time.Hour} {
		for _, s := range []string{"connect from unknown[198.18.0.1]", dnsblRejectLine("198.18.0.1")} {
			b.Lines = append(b.Lines, []byte(b.ReadTime.Add(-ago).Format(time.RFC3339)+" mx postfix/smtpd[7]: "+s))
		}
	}
	agent.Pipeline.Process(b)

	if got := agent.DNSLists.Engine().Status().Queued; got != 0 {
		t.Errorf("%d sources were queued for a lookup, want 0", got)
	}
	if got := agent.Pipeline.Events()[maillog.Postfix][maillog.DNSBLReject]; got != 2 {
		t.Errorf("Process counted %d DNSBL rejections, want 2", got)
	}
}

// TestDNSWLRaisesThreshold checks that a source listed on a DNSWL needs twice as many points to be blocked.
func TestDNSWLRaisesThreshold(t *testing.T) {
	t.Parallel()
	resolver := fakeDNSBL{func(name string) string {
		if name == "1.0.18.198.bl.example.net." {
			return "127.0.9.3"
		}
		return ""
	}}
	agent := newAgentWithLists(t, resolver, "bl.example.net=127.0.[0..15].[2..3]*-3")
	// offend makes a client try one unknown recipient repeatedly.
	offend := func(a string, times int) {
		processAndWait(t, agent, "connect from unknown["+a+"]")
		processAndWait(t, agent, slices.Repeat([]string{agenttest.UnknownRecipient(a)}, times)...)
	}

	offend("198.18.0.1", 30)
	offend("198.18.0.2", 30)
	checkBlocked(t, agent, "on the DNSWL, above the threshold", "198.18.0.1", false)
	checkBlocked(t, agent, "not on the DNSWL, above the threshold", "198.18.0.2", true)

	offend("198.18.0.1", 20)
	checkBlocked(t, agent, "on the DNSWL, above twice the threshold", "198.18.0.1", true)
}

// TestStatusWarnsOfUnreachableResolver checks that the status shows a warning while no DNS server responds, and clears
// it when one does.
func TestStatusWarnsOfUnreachableResolver(t *testing.T) {
	t.Parallel()
	conn, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()

	var passed atomic.Int64
	now := func() time.Time { return time.Now().Add(time.Duration(passed.Load())) }
	resolver, err := resolve.New(resolve.Options{
		Servers: []netip.AddrPort{netip.MustParseAddrPort(conn.LocalAddr().String())},
		Timeout: 20 * time.Millisecond,
		Now:     now,
	})
	if err != nil {
		t.Fatal(err)
	}
	defer resolver.Close()

	noListings := fakeDNSBL{func(string) string { return "" }}
	agent := agenttest.New(t, agenttest.Resolver(resolver), listsOption(t, noListings, "bl.example.net"))

	warns := func() bool {
		var s control.Status
		warnings := map[string]string{}
		agent.DNSLists.Status(&s, warnings)
		return strings.Contains(warnings["resolvers"], "no DNS resolver is responding")
	}

	if warns() {
		t.Error("got a warning before the first query, want none")
	}

	// The server does not respond.
	for i := 0; !resolver.Unreachable(); i++ {
		_, _ = resolver.Lookup(t.Context(), fmt.Sprintf("n%d.example.org.", i), dns.TypeA)
	}
	if warns() {
		t.Error("got a warning before the delay has passed, want none")
	}

	passed.Store(int64(pipeline.UnreachableWarnDelay))
	if !warns() {
		t.Error("got no warning after the delay, want one")
	}

	// The server starts to respond.
	go func() {
		_ = dns.ActivateAndServe(nil, conn, dns.HandlerFunc(func(w dns.ResponseWriter, q *dns.Msg) {
			_ = w.WriteMsg(new(dns.Msg).SetReply(q))
		}))
	}()
	for i := 0; resolver.Unreachable(); i++ {
		_, _ = resolver.Lookup(t.Context(), fmt.Sprintf("m%d.example.org.", i), dns.TypeA)
	}
	if warns() {
		t.Error("got a warning after the server has responded, want none")
	}
}
