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

// scoreBreakdown returns the rules that contributed to a score, as `mxshieldctl why` prints them.
func scoreBreakdown(e *control.Evidence) string {
	var all []string
	for _, s := range e.Sums {
		all = append(all, s.Words)
	}
	return strings.Join(all, "; ")
}

// An attacker that tries four recipients on each of ten nodes is blocked on all of them. One that does so on only two
// nodes is not blocked.
func TestDistributedDictionaryAttackIsBlocked(t *testing.T) {
	c := agenttest.NewCluster(t, daemon.Serve)
	for range 10 {
		c.Add("")
	}
	c.AwaitMembers()

	for i, node := range c.Nodes {
		node.LogDictionaryAttack("198.18.0.1", 4)
		if i < 2 {
			node.LogDictionaryAttack("198.18.0.2", 4)
		}
	}

	c.AwaitRule("198.18.0.1", block.RuleBlock)
	if by := c.Nodes[0].Why("198.18.0.1").Decision.By; by.Cause != block.Dictionary || by.Scope != block.ScopeMX {
		t.Errorf("block = %+v, want one of the MX ports for a dictionary attack", by)
	}

	for _, node := range c.Nodes {
		// The first of the four attempts may trigger the block if the peers' evidence has already arrived.
		evidence := node.Why("198.18.0.1").Evidence
		if evidence == nil {
			continue
		}
		if got := evidence.Counts["unknown_recipient"]; got > 4 {
			t.Errorf("%s has counted %d unknown recipients, want at most 4", node.Name, got)
		}
		wantContains(t, "score on "+node.Name, scoreBreakdown(evidence), "[elsewhere] +")
	}

	for _, node := range c.Nodes[:2] {
		node.Await("the peer's score is replicated", func() bool {
			known := node.Why("198.18.0.2").Known
			// One of the four attempts may count as a repeat.
			return known != nil && known.Score > 55 && strings.Contains(scoreBreakdown(known), "[elsewhere] +")
		})
	}
	c.AwaitRule("198.18.0.2", block.RuleNone)

	// An unblock also resets the score of a source that is not blocked.
	c.Nodes[4].Unblock("198.18.0.2")
	for _, node := range c.Nodes[:2] {
		awaitScoreReset(node, "198.18.0.2")
	}
}

// A host that sends to outdated addresses on one node and delivers mail to another is not blocked on either, regardless
// of the order.
func TestAcceptedMailCountsOnOtherNodes(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	a, b := c.Add(""), c.Add("")
	c.AwaitMembers()
	const list, spam = "198.18.0.1", "198.18.0.2"

	b.Deliver("198.18.77.1", 100) // keeps the list server from being exempt as a major sender
	b.Deliver(list, 40)
	awaitAccepted(b, list, 40)

	a.LogDictionaryAttack(list, 1)
	a.Await("the credit is replicated", func() bool {
		known := a.Why(list).Known
		return known != nil && strings.Contains(scoreBreakdown(known), "[elsewhere] -")
	})

	a.LogDictionaryAttack(list, 25)
	a.LogDictionaryAttack(spam, 25)
	a.AwaitRule(spam, block.RuleBlock)
	a.Await("reads on", func() bool { return a.Status().Events["unknown_recipient"] == 51 })
	if known := a.Why(list).Known; known == nil || known.Score > 1 {
		t.Errorf("the list server has the evidence %+v, want a score of at most 1", known)
	}
	c.AwaitRule(list, block.RuleNone)

	// Enough further offences still get the list server blocked.
	a.LogDictionaryAttack(list, 60)
	c.AwaitRule(list, block.RuleBlock)
}

// A node does not block a source that delivers a large share of its mail, even if a peer blocks it.
func TestMajorSenderIsExemptFromRemoteBlock(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	a := c.Add("")
	b := c.Add("")
	d := c.Add("")

	b.Deliver("198.18.0.1", 30)
	b.Await("exempts the client", func() bool { return b.Why("198.18.0.1").Decision.Rule == block.RuleSender })
	d.Await("all scores have arrived", func() bool { return d.Status().Cluster.Alive == 2 })

	a.LogDictionaryAttack("198.18.0.1", 250)
	a.AwaitRule("198.18.0.1", block.RuleBlock)
	d.AwaitRule("198.18.0.1", block.RuleBlock)
	b.Await("receives the block", func() bool { return len(b.Why("198.18.0.1").Entries) > 0 })

	why := b.Why("198.18.0.1")
	if why.Decision.Rule != block.RuleSender {
		t.Errorf("rule for the major sender = %s, want %s", why.Decision.Rule, block.RuleSender)
	}
	wantContains(t, "answer for the major sender", why.Words, "share of accepted mail")
}

// A peer blocks an address for brute force, but many users log in from that address on this node. This node blocks it
// only on the MX port.
func TestRemoteBlockKeepsSubmissionOpenForSharedAddress(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	a, b := c.Add(""), c.Add("")
	const nat = "198.18.0.1"
	line := func(format string, args ...any) string {
		return logTime() + " mx postfix/submission/smtpd[7]: " + fmt.Sprintf(format, args...) + "\n"
	}

	for i := range 12 {
		b.AppendLog(line("5%09X: client=unknown[%s], sasl_method=PLAIN, sasl_username=user%d@example.org", i, nat, i))
	}
	b.Await("exempts the submission ports", func() bool {
		return slices.ContainsFunc(b.Status().Never, func(n block.Never) bool {
			return n.Prefix.Contains(netip.MustParseAddr(nat)) && n.Ports != 0
		})
	})

	for i := range 12 {
		a.AppendLog(line("warning: unknown[%s]: SASL LOGIN authentication failed: UGFzc3dvcmQ6, "+
			"sasl_username=other%d@example.org", nat, i))
	}
	a.AwaitRule(nat, block.RuleBlock)
	b.AwaitRule(nat, block.RuleBlock)

	if d := a.Why(nat).Decision; d.Scope != block.ScopeAll || d.By.Cause != block.AuthBrute {
		t.Errorf("decision on mx1 = %+v, want a block of all ports for brute force", d)
	}
	why := b.Why(nat)
	if why.Decision.Scope != block.ScopeMX {
		t.Errorf("scope on mx2 = %v, want %v", why.Decision.Scope, block.ScopeMX)
	}
	wantContains(t, "answer on mx2", why.Words,
		"the other ports remain open to it because of the many users who log in from it")
}

// knownReasonOnDisk returns the reason why a source is a known sender to an agent that starts from a copy of the state
// file.
func knownReasonOnDisk(t *testing.T, state, source string) string {
	t.Helper()
	b, err := os.ReadFile(state)
	if err != nil {
		t.Fatal(err)
	}
	return agenttest.Open(t, b).History.Senders.Lookup(netip.MustParseAddr(source), time.Now()).String()
}

// A sender that is known to one node becomes known to its peers, which persist it.
func TestKnownSendersAreReplicated(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	a := c.Add("")
	a.Deliver("198.18.0.9", 1)
	a.Await("the sender is known", func() bool { return a.Status().KnownSenders == 1 })

	b := c.Add("")
	b.Await("the known sender is replicated", func() bool {
		return knownReasonOnDisk(t, b.Path("state.db"), "198.18.0.9") == "known to cluster peers"
	})
}
