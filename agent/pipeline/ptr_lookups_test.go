package pipeline_test

import (
	"context"
	"encoding/json"
	"fmt"
	"math"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/lib/resolve"
	"github.com/mxshield/mxshield/agent/lib/resolve/resolvetest"
	"github.com/mxshield/mxshield/agent/pipeline"
)

// cacheVerifiedName waits until the resolver has cached the forward-confirmed name of a client. The agent's own lookup
// then succeeds even on a machine that is too busy for its short timeout.
func cacheVerifiedName(t *testing.T, resolver *resolve.Resolver, client string) {
	t.Helper()
	agenttest.Eventually(t, "the name of "+client+" is verified", func() bool {
		return resolver.FCrDNS(t.Context(), netip.MustParseAddr(client)).State == resolve.StateVerified
	})
}

// TestAllowlistedDomainRequiresFCrDNS makes four hosts try 500 unknown recipients each. The one with a
// forward-confirmed name in an allowlisted domain is not blocked, and `why` gives the reason. The others have an
// unconfirmed name, another name or none, and are blocked.
func TestAllowlistedDomainRequiresFCrDNS(t *testing.T) {
	t.Parallel()
	server, resolver, _ := resolvetest.Serve(t)
	agent := agenttest.New(t, agenttest.Resolver(resolver), agenttest.Allow("domain:yahoo.test"))
	server.Set(resolvetest.ReverseName(t, "198.18.0.1"), "PTR", "mta1.yahoo.test.")
	server.Set("mta1.yahoo.test.", "A", "198.18.0.1")
	server.Set(resolvetest.ReverseName(t, "198.18.0.2"), "PTR", "mta2.yahoo.test.") // has no A record
	server.Set(resolvetest.ReverseName(t, "198.18.0.4"), "PTR", "mail.notyahoo.test.")
	server.Set("mail.notyahoo.test.", "A", "198.18.0.4")
	cacheVerifiedName(t, resolver, "198.18.0.1")

	stop := agent.RunLookups(t)
	for _, a := range []string{"198.18.0.1", "198.18.0.2", "198.18.0.3", "198.18.0.4"} {
		agent.ProcessDictionaryAttack(a, 500)
	}

	for _, a := range []string{"198.18.0.2", "198.18.0.3", "198.18.0.4"} {
		agenttest.Eventually(t, a+" is blocked", func() bool { return agent.Drops(a) })
	}

	client := netip.MustParsePrefix("198.18.0.1/32")
	agenttest.Eventually(t, "the allowlisted host is in the block table's rules", func() bool {
		return agent.Table.Decide(client, time.Now()).Rule == "sender_allow"
	})
	agenttest.Eventually(t, "all verdicts are decided", func() bool { return agent.PTRLookups.Pending() == 0 })

	why, err := agent.Server.Why(client)
	if err != nil {
		t.Fatalf("Why(%s): %v", client, err)
	}
	if why.Decision.Drop {
		t.Errorf("Why(%s) reports a block, want none", client)
	}
	for _, want := range []string{
		"would be blocked because its score has reached the threshold (500 unknown recipients",
		"allowlisted by domain:yahoo.test",
	} {
		if !strings.Contains(why.Words, want) {
			t.Errorf("Why(%s) says %q, want %q in it", client, why.Words, want)
		}
	}
	if len(why.History) != 1 || why.History[0].Action != "spare" {
		t.Errorf("Why(%s) has the history %+v, want one exemption", client, why.History)
	}

	// The allowlist match survives a restart without any DNS query.
	stop()
	agent.Commit(t)
	rule, ok := agent.Restart(t).DNSAllowlist.Covers(client.Addr())
	if want := "domain:yahoo.test"; !ok || rule != want {
		t.Errorf("after a restart, Covers(%s) = %q, %t, want %q, true", client.Addr(), rule, ok, want)
	}
}

// TestVerdictWaitsForReverseLookup checks that a verdict waits, and is persisted, while DNS does not respond. After the
// timeout the source is blocked and the lookup is retried. Once its name resolves, the source is unblocked.
func TestVerdictWaitsForReverseLookup(t *testing.T) {
	t.Parallel()
	server, resolver, ahead := resolvetest.Serve(t)
	agent := agenttest.New(t, agenttest.Resolver(resolver), agenttest.Allow("domain:yahoo.test"))
	rev := resolvetest.ReverseName(t, "198.18.0.1")
	server.DropQueries(rev)

	// No lookups run yet, so this would hang if processing waited for one.
	agent.ProcessDictionaryAttack("198.18.0.1", 100)
	if agent.Drops("198.18.0.1") {
		t.Fatal("the source is blocked before its lookup, want the verdict to wait")
	}
	if got := agent.PTRLookups.Pending(); got != 1 {
		t.Fatalf("%d verdicts wait, want 1", got)
	}

	// Simulate a kill. The next agent must resume the verdict.
	agent.Commit(t)

	next := agent.Restart(t)
	if next.PTRLookups.Pending() != 1 {
		t.Fatalf("%d verdicts wait after a restart, want 1", next.PTRLookups.Pending())
	}

	next.RunLookups(t)
	agenttest.Eventually(t, "the source is blocked after the timeout", func() bool { return next.Drops("198.18.0.1") })
	agenttest.Eventually(t, "a retry of the lookup is scheduled", func() bool { return next.PTRLookups.Retries() == 1 })
	agenttest.Eventually(t, "the restored evidence is stored", func() bool {
		e := next.Evidence.Stored(netip.MustParsePrefix("198.18.0.1/32"))
		return e != nil && math.Round(e.Score) >= e.Threshold // points decay if a new second begins during the attack
	})

	// The retry finds an allowlisted name.
	server.Set(rev, "PTR", "mta1.yahoo.test.")
	server.Set("mta1.yahoo.test.", "A", "198.18.0.1")
	ahead.Store(int64(time.Minute)) // expire the cached failure in the resolver
	cacheVerifiedName(t, resolver, "198.18.0.1")
	next.PTRLookups.RetryLookups(t.Context(), time.Now().Add(pipeline.FirstRetry))
	agenttest.Eventually(t, "the source is unblocked", func() bool { return !next.Drops("198.18.0.1") })
	if got := next.PTRLookups.Retries(); got != 0 {
		t.Errorf("%d retries are scheduled after a successful lookup, want 0", got)
	}
}

func TestVerdictDoesNotWaitForUnreachableResolver(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("skipped in short mode: slow")
	}

	server, resolver, _ := resolvetest.Serve(t)
	agent := agenttest.New(t, agenttest.Resolver(resolver), agenttest.Allow("domain:yahoo.test"))
	for _, name := range []string{"a.test.", "b.test.", "c.test."} {
		server.DropQueries(name)
	}

	if resolver.Unreachable() {
		t.Error("before the first query, Unreachable = true, want false")
	}

	for _, name := range []string{"a.test.", "b.test.", "c.test."} {
		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
		if _, err := resolver.Lookup(ctx, name, dns.TypeA); err == nil {
			t.Error("the lookup succeeded, want a timeout")
		}
		cancel()
	}
	if !resolver.Unreachable() {
		t.Error("after three timeouts, Unreachable = false, want true")
	}

	agent.ProcessDictionaryAttack("198.18.0.1", 50)
	checkBlocked(t, agent, "without a resolver", "198.18.0.1", true)
	if got := agent.PTRLookups.Retries(); got != 1 {
		t.Errorf("%d retries are scheduled, want 1", got)
	}

	if _, err := resolver.Lookup(t.Context(), "d.test.", dns.TypeA); err != nil {
		t.Fatalf("Lookup of a name that the server answers: %v", err)
	}
	if resolver.Unreachable() {
		t.Error("after a response, Unreachable = true, want false")
	}
}

// TestPendingVerdictsAreLimited checks that many verdicts can wait concurrently, but no more than
// MaxPendingLookups.
func TestPendingVerdictsAreLimited(t *testing.T) {
	t.Parallel()
	server, resolver, _ := resolvetest.Serve(t)
	agent := agenttest.New(t, agenttest.Resolver(resolver), agenttest.Allow("domain:yahoo.test"))
	var clients []string
	for i := range 2 * pipeline.MaxPendingLookups {
		a := fmt.Sprintf("198.%d.%d.1", 18+i/200, i%200)
		server.DropQueries(resolvetest.ReverseName(t, a))
		clients = append(clients, a)
	}

	for _, a := range clients {
		agent.ProcessDictionaryAttack(a, 50)
	}
	if got := agent.PTRLookups.Pending(); got != pipeline.MaxPendingLookups {
		t.Fatalf("%d verdicts are pending, want %d", got, pipeline.MaxPendingLookups)
	}
	checkBlocked(t, agent, "beyond the limit", clients[len(clients)-1], true)

	stop := agent.RunLookups(t)
	stop() // stopping the agent decides all pending verdicts
	for _, a := range clients {
		if !agent.Drops(a) {
			t.Fatalf("%s is not blocked after the stop, want a block", a)
		}
	}
	if agent.PTRLookups.Pending() != 0 {
		t.Errorf("%d verdicts are still pending, want 0", agent.PTRLookups.Pending())
	}
}

// TestAllowlistLookupAddsNoPoints checks that a PTR lookup made only for the allowlist never raises the score of a
// source.
func TestAllowlistLookupAddsNoPoints(t *testing.T) {
	t.Parallel()
	server, resolver, _ := resolvetest.Serve(t)
	agent := agenttest.New(t, agenttest.Resolver(resolver), agenttest.Allow("domain:yahoo.test"))
	agent.RunLookups(t)

	for range 30 {
		agent.ProcessSMTPD("connect from unknown[198.18.0.9]")
	}
	agenttest.Eventually(t, "the PTR lookup has finished", func() bool {
		return agent.DNSLists.Engine().Status().Done == 1
	})

	queries := server.QueryCount(resolvetest.ReverseName(t, "198.18.0.9"))
	if queries != 1 {
		t.Errorf("%d PTR queries, want 1", queries)
	}
	status, ok := agent.LookupScore(netip.MustParseAddr("198.18.0.9"), time.Now())
	if ok && status.Evidence.Score > 0 {
		t.Errorf("the score is %g, want 0: %+v", status.Evidence.Score, status)
	}
}

// FuzzHeld checks that arbitrary pending verdicts in the state file result in either an ordinary automatic block or no
// block.
func FuzzHeld(f *testing.F) {
	verdict := score.Verdict{
		Prefix: netip.MustParsePrefix("198.18.0.1/32"),
		Source: netip.MustParsePrefix("198.18.0.1/32"),
		Cause:  block.Dictionary,
		Scope:  block.ScopeMX,
		Since:  time.Now(),
		Until:  time.Now().Add(72 * time.Hour),
	}

	b, err := json.Marshal(engine.SavedVerdicts{{Verdict: &verdict, Client: verdict.Prefix.Addr()}})
	if err != nil {
		f.Fatal(err)
	}
	f.Add(b)

	// Further seeds replace one value of that verdict with an invalid or dangerous one.
	replacements := []string{
		`""`, `"0.0.0.0/0"`, `"127.0.0.0/8"`, `"::ffff:198.18.0.1"`, `"all"`, `"manual"`, `null`, `7`,
	}
	for _, value := range []string{`"198.18.0.1/32"`, `"198.18.0.1"`, `"mx"`, `"dictionary"`} {
		for _, replacement := range replacements {
			f.Add([]byte(strings.ReplaceAll(string(b), value, replacement)))
		}
	}
	f.Add([]byte("["))
	f.Add([]byte(`[{},{"verdict":{"Prefix":"::/0","Source":"::/0","Until":"9999-12-31T23:59:59Z"},"source":"::1"}]`))

	f.Fuzz(func(t *testing.T, b []byte) {
		agent := agenttest.New(t)
		agent.State.Put(pipeline.DeferredVerdictsKey, b)
		agent.Commit(t)
		agent = agent.Restart(t)

		list, _ := agent.Table.List(block.Query{All: true}, time.Now())
		for _, e := range list {
			minBits := 48
			if e.Prefix.Addr().Is4() {
				minBits = 24
			}
			const maxDuration = 7*24*time.Hour + time.Hour
			isAutomatic := e.Kind == block.Block && e.Cause != block.Manual && time.Until(e.Until) <= maxDuration
			hasSafePrefix := e.Prefix.Bits() >= minBits && !e.Prefix.Addr().IsLoopback()
			if !isAutomatic || !hasSafePrefix {
				t.Fatalf("%q resulted in the entry %+v, want an ordinary automatic block or none", b, e.Entry)
			}
		}
	})
}

// The resolver has cached an NXDOMAIN from an outage.
func TestLookupForAllowanceIgnoresCache(t *testing.T) {
	t.Parallel()
	server, resolver, _ := resolvetest.Serve(t)
	agent := agenttest.New(t, agenttest.Resolver(resolver))
	client := netip.MustParseAddr("198.18.0.1")
	agenttest.Eventually(t, "the client has no name", func() bool {
		return resolver.FCrDNS(t.Context(), client).State == resolve.StateNone
	})

	server.Set(resolvetest.ReverseName(t, client.String()), "PTR", "mail.example.test.")
	server.Set("mail.example.test.", "A", client.String())
	if _, err := resolver.Lookup(t.Context(), "mail.example.test.", dns.TypeA); err != nil {
		t.Fatal(err)
	}

	agent.RunLookups(t)
	for i := range 60 {
		line := agenttest.UnknownRecipient(client.String())
		agent.ProcessSMTPD(strings.ReplaceAll(line, "<x@", fmt.Sprintf("<guess%d@", i)))
	}
	agent.Driver.Submit(engine.Tick{})
	agenttest.Eventually(t, "the client is a mail server", func() bool {
		counts, _ := agent.Engine.AllowanceOf(client, time.Now())
		return counts.IsMailServer()
	})
}
