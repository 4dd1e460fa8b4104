package pipeline_test

import (
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/internal/detect/engine"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve/resolvetest"
	"github.com/mxshield/mxshield/agent/internal/pipeline"
)

// TestAllowlistedDomainRequiresFCrDNS makes four hosts try 500 unknown recipients each. The one with a
// forward-confirmed name in an allowlisted domain is not blocked, and `why` gives the reason. The others have an
// unconfirmed name, another name or none, and are blocked.
func TestAllowlistedDomainRequiresFCrDNS(t *testing.T) {
	t.Parallel()
	n, r, _ := resolvetest.Serve(t)
	d := agenttest.New(t, agenttest.Resolver(r), agenttest.Allow("domain:yahoo.test"))
	for a, name := range map[string]string{"198.18.0.1": "mta1.yahoo.test.", "198.18.0.2": "mta2.yahoo.test.", "198.18.0.4": "mail.notyahoo.test."} {
		n.Set(resolvetest.ReverseName(t, a), "PTR", name)
		if a != "198.18.0.2" {
			n.Set(name, "A", a)
		}
	}
	stop := d.RunLookups(t)
	for _, a := range []string{"198.18.0.1", "198.18.0.2", "198.18.0.3", "198.18.0.4"} {
		d.ProcessDictionaryAttack(a, 500)
	}
	for _, a := range []string{"198.18.0.2", "198.18.0.3", "198.18.0.4"} {
		agenttest.Eventually(t, a+" is blocked", func() bool { return d.Drops(a) })
	}
	p := netip.MustParsePrefix("198.18.0.1/32")
	agenttest.Eventually(t, "the allowlisted host is in the block table's rules", func() bool {
		return d.Table.Decide(p, time.Now()).Rule == "sender_allow"
	})
	w, err := d.Server.Why(p)
	if err != nil || w.Decision.Drop || !strings.Contains(w.Words, "would be blocked because its score has reached the threshold (500 unknown recipients") || !strings.Contains(w.Words, "allowlisted by domain:yahoo.test") {
		t.Errorf("%v %+v", err, w.Words)
	}
	if len(w.History) != 1 || w.History[0].Action != "spare" {
		t.Errorf("%+v", w.History)
	}

	// The allowlist match survives a restart without any DNS query.
	stop()
	d.Commit(t)
	if rule, ok := d.Restart(t).DNSAllowlist.Covers(p.Addr()); !ok || rule != "domain:yahoo.test" {
		t.Errorf("after a restart: %q", rule)
	}
}

// TestVerdictWaitsForReverseLookup checks that a verdict waits, and is persisted, while DNS does not respond. After the
// timeout the source is blocked and the lookup is retried. Once its name resolves, the source is unblocked.
func TestVerdictWaitsForReverseLookup(t *testing.T) {
	t.Parallel()
	n, r, ahead := resolvetest.Serve(t)
	d := agenttest.New(t, agenttest.Resolver(r), agenttest.Allow("domain:yahoo.test"))
	rev := resolvetest.ReverseName(t, "198.18.0.1")
	n.DropQueries(rev)
	d.ProcessDictionaryAttack("198.18.0.1", 100) // no lookups run yet, so this would hang if processing waited for one
	if d.Drops("198.18.0.1") || d.PTRLookups.Pending() != 1 {
		t.Fatal("the verdict does not wait")
	}
	d.Commit(t)
	// Simulate a kill. The next agent must resume the verdict.
	next := d.Restart(t)
	if next.PTRLookups.Pending() != 1 {
		t.Fatalf("%d verdicts wait after a restart, want 1", next.PTRLookups.Pending())
	}
	next.RunLookups(t)
	agenttest.Eventually(t, "the source is blocked after the timeout", func() bool { return next.Drops("198.18.0.1") })
	agenttest.Eventually(t, "a retry of the lookup is scheduled", func() bool { return next.PTRLookups.Retries() == 1 })
	agenttest.Eventually(t, "the restored evidence is stored", func() bool {
		e := next.Evidence.Stored(netip.MustParsePrefix("198.18.0.1/32"))
		return e != nil && e.Score >= 100
	})

	n.Set(rev, "PTR", "mta1.yahoo.test.")
	n.Set("mta1.yahoo.test.", "A", "198.18.0.1")
	ahead.Store(int64(time.Minute)) // expire the cached failure in the resolver
	next.PTRLookups.RetryLookups(t.Context(), time.Now().Add(pipeline.FirstRetry))
	agenttest.Eventually(t, "the source is unblocked", func() bool { return !next.Drops("198.18.0.1") })
	if next.PTRLookups.Retries() != 0 {
		t.Error("a retry is still scheduled after a successful lookup")
	}
}

func TestVerdictDoesNotWaitForUnreachableResolver(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("skipped: long")
	}
	n, r, _ := resolvetest.Serve(t)
	d := agenttest.New(t, agenttest.Resolver(r), agenttest.Allow("domain:yahoo.test"))
	for _, name := range []string{"a.test.", "b.test.", "c.test."} {
		n.DropQueries(name)
	}
	if r.Unreachable() {
		t.Error("the resolver is unreachable before the first query")
	}
	for _, name := range []string{"a.test.", "b.test.", "c.test."} {
		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
		if _, err := r.Lookup(ctx, name, dns.TypeA); err == nil {
			t.Error("the lookup succeeded, want a timeout")
		}
		cancel()
	}
	if !r.Unreachable() {
		t.Error("the resolver is not marked unreachable")
	}
	d.ProcessDictionaryAttack("198.18.0.1", 50)
	if !d.Drops("198.18.0.1") || d.PTRLookups.Retries() != 1 {
		t.Error("want an immediate block and one scheduled retry")
	}
	if _, err := r.Lookup(t.Context(), "d.test.", dns.TypeA); err != nil || r.Unreachable() {
		t.Errorf("the resolver is still unreachable after a response: %v", err)
	}
}

// TestPendingVerdictsAreLimited checks that many verdicts can wait concurrently, but no more than
// MaxPendingLookups.
func TestPendingVerdictsAreLimited(t *testing.T) {
	t.Parallel()
	n, r, _ := resolvetest.Serve(t)
	d := agenttest.New(t, agenttest.Resolver(r), agenttest.Allow("domain:yahoo.test"))
	var list []string
	for i := range 2 * pipeline.MaxPendingLookups {
		a := fmt.Sprintf("198.%d.%d.1", 18+i/200, i%200)
		n.DropQueries(resolvetest.ReverseName(t, a))
		list = append(list, a)
	}
	for _, a := range list {
		d.ProcessDictionaryAttack(a, 50)
	}
	if d.PTRLookups.Pending() != pipeline.MaxPendingLookups || !d.Drops(list[len(list)-1]) {
		t.Fatalf("%d verdicts are pending", d.PTRLookups.Pending())
	}
	stop := d.RunLookups(t)
	stop() // stopping the agent decides all pending verdicts
	for _, a := range list {
		if !d.Drops(a) {
			t.Fatalf("%s is not blocked", a)
		}
	}
	if d.PTRLookups.Pending() != 0 {
		t.Errorf("%d verdicts are still pending", d.PTRLookups.Pending())
	}
}

// TestAllowlistLookupAddsNoPoints checks that a PTR lookup made only for the allowlist never raises the score of a
// source.
func TestAllowlistLookupAddsNoPoints(t *testing.T) {
	t.Parallel()
	n, r, _ := resolvetest.Serve(t)
	d := agenttest.New(t, agenttest.Resolver(r), agenttest.Allow("domain:yahoo.test"))
	d.RunLookups(t)
	for range 30 {
		d.ProcessSMTPD("connect from unknown[198.18.0.9]")
	}
	agenttest.Eventually(t, "the PTR lookup has finished", func() bool {
		s := d.DNSLists.Engine().Status()
		return s.Done == 1
	})
	asked := n.QueryCount(resolvetest.ReverseName(t, "198.18.0.9"))
	if asked != 1 {
		t.Errorf("%d PTR queries, want 1", asked)
	}
	if acc, ok := d.LookupScore(netip.MustParseAddr("198.18.0.9"), time.Now()); ok && acc.Evidence.Score > 0 {
		t.Errorf("%+v", acc)
	}
}

// FuzzHeld checks that arbitrary pending verdicts in the state file result in either an ordinary automatic block or no
// block.
func FuzzHeld(f *testing.F) {
	v := score.Verdict{
		Prefix: netip.MustParsePrefix("198.18.0.1/32"),
		Source: netip.MustParsePrefix("198.18.0.1/32"),
		Cause:  block.Dictionary,
		Scope:  block.ScopeMX,
		Since:  time.Now(),
		Until:  time.Now().Add(72 * time.Hour),
	}
	b, err := json.Marshal(engine.SavedVerdicts{{Verdict: &v, Client: v.Prefix.Addr()}})
	if err != nil {
		f.Fatal(err)
	}
	f.Add(b)
	for _, was := range []string{`"198.18.0.1/32"`, `"198.18.0.1"`, `"mx"`, `"dictionary"`} {
		for _, is := range []string{`""`, `"0.0.0.0/0"`, `"127.0.0.0/8"`, `"::ffff:198.18.0.1"`, `"all"`, `"manual"`, `null`, `7`} {
			f.Add([]byte(strings.ReplaceAll(string(b), was, is)))
		}
	}
	f.Add([]byte("["))
	f.Add([]byte(`[{},{"verdict":{"Prefix":"::/0","Source":"::/0","Until":"9999-12-31T23:59:59Z"},"source":"::1"}]`))
	f.Fuzz(func(t *testing.T, b []byte) {
		d := agenttest.New(t)
		d.State.Put(pipeline.DeferredVerdictsKey, b)
		d.Commit(t)
		d = d.Restart(t)
		list, _ := d.Table.List(block.Query{All: true}, time.Now())
		for _, e := range list {
			p := e.Prefix
			if e.Kind != block.Block || e.Cause == block.Manual || time.Until(e.Until) > 169*time.Hour || p.Bits() < map[bool]int{true: 24, false: 48}[p.Addr().Is4()] || p.Addr().IsLoopback() {
				t.Fatalf("%q resulted in the entry %+v", b, e.Entry)
			}
		}
	})
}
