package cluster_test

import (
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/daemon"
	"github.com/mxshield/mxshield/agent/internal/daemon/agenttest"
)

// sums returns the rules behind a score, as `why` prints them.
func sums(e *control.Evidence) string {
	var all []string
	for _, s := range e.Sums {
		all = append(all, s.Words)
	}
	return strings.Join(all, "; ")
}

// TestDistributedGuessingIsBlocked: an attacker that guesses four recipients on each of ten nodes is blocked on all of them. An attacker that
// does so on two nodes is not blocked.
func TestDistributedGuessingIsBlocked(t *testing.T) {
	c := agenttest.NewCluster(t, daemon.Serve)
	for range 10 {
		c.Add("")
	}
	c.AwaitMembers()
	for i, a := range c.Nodes {
		a.GuessRecipients("198.18.0.1", 4)
		if i < 2 {
			a.GuessRecipients("198.18.0.2", 4)
		}
	}
	c.AwaitRule("198.18.0.1", block.RuleBlock)
	w := c.Nodes[0].Why("198.18.0.1")
	if w.Decision.By.Cause != block.Dictionary || w.Decision.By.Scope != block.ScopeMX {
		t.Errorf("%+v", w.Decision.By)
	}
	for _, a := range c.Nodes {
		// The first of the four may be enough, where the others have told of theirs before.
		if e := a.Why("198.18.0.1").Evidence; e != nil && (e.Counts["unknown_recipient"] > 4 || !strings.Contains(sums(e), "elsewhere 1x +")) {
			t.Errorf("%s: %q", a.Name, sums(e))
		}
	}
	for _, a := range c.Nodes[:2] {
		a.Await("knows what the other has", func() bool {
			k := a.Why("198.18.0.2").Known
			return k != nil && k.Score > 55 && strings.Contains(sums(k), "elsewhere 1x +") // one of the four may seem to be tried before
		})
	}
	c.AwaitRule("198.18.0.2", block.RuleNone)

	// An unblock ends the suspicion too.
	c.Nodes[4].Unblock("198.18.0.2")
	for _, a := range c.Nodes[:2] {
		a.Await("forgets", func() bool { k := a.Why("198.18.0.2").Known; return k == nil || k.Score < 1 })
	}
}

// TestAcceptedMailCountsOnOtherNodes: a host that sends to old addresses on one node and delivers mail to another is not blocked on either of
// them, whichever happens first.
func TestAcceptedMailCountsOnOtherNodes(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	a, b := c.Add(""), c.Add("")
	c.AwaitMembers()
	const list, spam = "198.18.0.1", "198.18.0.2"
	b.Deliver("198.18.77.1", 100) // so that it is not spared for its share
	b.Deliver(list, 40)
	b.Await("credits it", func() bool { k := b.Why(list).Known; return k != nil && k.Accepted >= 40 })
	a.GuessRecipients(list, 1)
	a.Await("hears of its credit", func() bool { k := a.Why(list).Known; return k != nil && strings.Contains(sums(k), "elsewhere 1x -") })
	a.GuessRecipients(list, 25)
	a.GuessRecipients(spam, 25)
	a.AwaitRule(spam, block.RuleBlock)
	a.Await("reads on", func() bool { return a.Status().Events["unknown_recipient"] == 51 })
	if k := a.Why(list).Known; k == nil || k.Score > 1 {
		t.Errorf("%+v", k)
	}
	c.AwaitRule(list, block.RuleNone)
	// But it can still be blocked.
	a.GuessRecipients(list, 60)
	c.AwaitRule(list, block.RuleBlock)
}

// TestMajorSenderIsExemptFromRemoteBlock: a node does not block a source that brings much of its mail, whatever other nodes say.
func TestMajorSenderIsExemptFromRemoteBlock(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	a, b, d := c.Add(""), c.Add(""), c.Add("")
	b.Deliver("198.18.0.1", 30)
	b.Await("spares it", func() bool { return b.Why("198.18.0.1").Decision.Rule == block.RuleSender })
	d.Await("knows all", func() bool { return d.Status().Cluster.Alive == 2 })
	a.GuessRecipients("198.18.0.1", 250)
	a.AwaitRule("198.18.0.1", block.RuleBlock)
	d.AwaitRule("198.18.0.1", block.RuleBlock)
	b.Await("has it too", func() bool { return len(b.Why("198.18.0.1").Entries) > 0 })
	if w := b.Why("198.18.0.1"); w.Decision.Rule != block.RuleSender || !strings.Contains(w.Words, "share of the accepted mail") {
		t.Errorf("%+v", w)
	}
}

// TestSharedAddressKeepsLoginPorts: an attack on another node comes from an address from which many people log in here. Only the MX port is
// closed for it.
func TestSharedAddressKeepsLoginPorts(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	a, b := c.Add(""), c.Add("")
	const nat = "198.18.0.1"
	line := func(format string, args ...any) string {
		return time.Now().UTC().Format("2006-01-02T15:04:05.000000Z") + " mx postfix/submission/smtpd[7]: " + fmt.Sprintf(format, args...) + "\n"
	}
	for i := range 12 {
		b.AppendLog(line("5%09X: client=unknown[%s], sasl_method=PLAIN, sasl_username=user%d@example.org", i, nat, i))
	}
	b.Await("spares their logins", func() bool {
		return slices.ContainsFunc(b.Status().Never, func(n block.Never) bool { return n.Prefix.Contains(netip.MustParseAddr(nat)) && n.Ports != 0 })
	})
	for i := range 12 {
		a.AppendLog(line("warning: unknown[%s]: SASL LOGIN authentication failed: UGFzc3dvcmQ6, sasl_username=other%d@example.org", nat, i))
	}
	a.AwaitRule(nat, block.RuleBlock)
	b.AwaitRule(nat, block.RuleBlock)
	if d := a.Why(nat).Decision; d.Scope != block.ScopeAll || d.By.Cause != block.AuthBrute {
		t.Errorf("%+v", d)
	}
	if w := b.Why(nat); w.Decision.Scope != block.ScopeMX || !strings.Contains(w.Words, "the other ports stay open to it because of the many people that log in from it") {
		t.Errorf("%+v", w)
	}
}

// whyKnownOnDisk says why a source is known to an agent that starts from a copy of a state file.
func whyKnownOnDisk(t *testing.T, state, source string) string {
	t.Helper()
	b, err := os.ReadFile(state)
	if err != nil {
		t.Fatal(err)
	}
	return agenttest.Open(t, b).Known.Of(netip.MustParseAddr(source), time.Now()).String()
}

// TestKnownSendersAreReplicated: who is known to a node is known to the others too, and they remember it.
func TestKnownSendersAreReplicated(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	a := c.Add("")
	a.Deliver("198.18.0.9", 1)
	a.Await("knows the sender", func() bool { return a.Status().KnownSenders == 1 })
	b := c.Add("")
	b.Await("knows it too", func() bool {
		return whyKnownOnDisk(t, b.Path("state.db"), "198.18.0.9") == "known to other hosts of the cluster"
	})
}
