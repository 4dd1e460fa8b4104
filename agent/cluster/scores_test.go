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
	"github.com/mxshield/mxshield/agent/daemon"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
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
	const wideAttacker, narrowAttacker = "198.18.0.1", "198.18.0.2"
	const recipientsPerNode = 4 // 10 points each, and 100 points cause a block
	c := agenttest.NewCluster(t, daemon.Serve)
	for range 10 {
		c.Add(defaultConfig)
	}
	c.AwaitMembers()

	firstTwo := c.Nodes[:2]
	for _, node := range c.Nodes {
		node.LogDictionaryAttack(wideAttacker, recipientsPerNode)
		if slices.Contains(firstTwo, node) {
			node.LogDictionaryAttack(narrowAttacker, recipientsPerNode)
		}
	}

	// The wide attacker is blocked with the help of the peers' points, which the rule "elsewhere" adds.
	c.AwaitRule(wideAttacker, block.RuleBlock)
	if by := c.Nodes[0].Why(wideAttacker).Decision.By; by.Cause != block.Dictionary || by.Scope != block.ScopeMX {
		t.Errorf("block = %+v, want one of the MX ports for a dictionary attack", by)
	}

	for _, node := range c.Nodes {
		// The first of the four attempts may trigger the block if the peers' evidence has already arrived.
		evidence := node.Why(wideAttacker).Evidence
		if evidence == nil {
			continue
		}
		if got := evidence.Counts["unknown_recipient"]; got > recipientsPerNode {
			t.Errorf("%s has counted %d unknown recipients, want at most %d", node.Name, got, recipientsPerNode)
		}
		wantContains(t, "score on "+node.Name, scoreBreakdown(evidence), "[elsewhere] +")
	}

	// The narrow attacker has up to 40 points from each of two nodes, less if an attempt counts as a repeat.
	const minCombinedScore = 55
	for _, node := range firstTwo {
		node.Await("the peer's score is replicated", func() bool {
			known := node.Why(narrowAttacker).Known
			return known != nil && known.Score > minCombinedScore &&
				strings.Contains(scoreBreakdown(known), "[elsewhere] +")
		})
	}
	c.AwaitRule(narrowAttacker, block.RuleNone)

	// An unblock on any other node also resets the score of a source that is not blocked.
	c.Nodes[4].Unblock(narrowAttacker)
	for _, node := range firstTwo {
		awaitScoreReset(node, narrowAttacker)
	}
}

// A host that sends to outdated addresses on one node and delivers mail to another is not blocked on either, regardless
// of the order.
func TestAcceptedMailCountsOnOtherNodes(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	mx1, mx2 := c.Add(defaultConfig), c.Add(defaultConfig)
	c.AwaitMembers()
	const listServer, spammer = "198.18.0.1", "198.18.0.2"

	mx2.Deliver("198.18.77.1", 100) // keeps the list server from being exempt as a major sender
	const listMessages = 40
	mx2.Deliver(listServer, listMessages)
	awaitAccepted(mx2, listServer, listMessages)

	// After the first offence, mx1 has the credit for the mail that mx2 has accepted.
	mx1.LogDictionaryAttack(listServer, 1)
	mx1.Await("the credit is replicated", func() bool {
		known := mx1.Why(listServer).Known
		return known != nil && strings.Contains(scoreBreakdown(known), "[elsewhere] -")
	})

	// The same number of offences blocks the spammer, but not the list server.
	const recipients = 25
	mx1.LogDictionaryAttack(listServer, recipients)
	mx1.LogDictionaryAttack(spammer, recipients)
	mx1.AwaitRule(spammer, block.RuleBlock)
	mx1.Await("has read all", func() bool { return mx1.Status().Events["unknown_recipient"] == 1+2*recipients })
	if known := mx1.Why(listServer).Known; known == nil || known.Score > 1 {
		t.Errorf("the list server has the evidence %+v, want a score of at most 1", known)
	}
	c.AwaitRule(listServer, block.RuleNone)

	// Enough further offences still get the list server blocked.
	const enoughToOutweighCredit = 60
	mx1.LogDictionaryAttack(listServer, enoughToOutweighCredit)
	c.AwaitRule(listServer, block.RuleBlock)
}

// A node does not block a source that delivers a large share of its mail, even if a peer blocks it.
func TestMajorSenderIsExemptFromRemoteBlock(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	mx1 := c.Add(defaultConfig)
	mx2 := c.Add(defaultConfig)
	mx3 := c.Add(defaultConfig)

	mx2.Deliver("198.18.0.1", 30) // a major sender has delivered at least 20 messages
	mx2.Await("exempts the client", func() bool { return mx2.Why("198.18.0.1").Decision.Rule == block.RuleSender })
	mx3.Await("both peers are alive", func() bool { return mx3.Status().Cluster.Alive == 2 })

	const enoughToOutweighCredit = 250
	mx1.LogDictionaryAttack("198.18.0.1", enoughToOutweighCredit)
	mx1.AwaitRule("198.18.0.1", block.RuleBlock)
	mx3.AwaitRule("198.18.0.1", block.RuleBlock)
	mx2.Await("receives the block", func() bool { return len(mx2.Why("198.18.0.1").Entries) > 0 })

	why := mx2.Why("198.18.0.1")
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
	mx1, mx2 := c.Add(defaultConfig), c.Add(defaultConfig)
	const nat = "198.18.0.1"
	submissionLine := func(format string, args ...any) string {
		return logTime() + " mx postfix/submission/smtpd[7]: " + fmt.Sprintf(format, args...) + "\n"
	}

	// Logins fail on mx1, at 15 points each, before it has heard of any users. 100 points cause a block.
	const users = 12
	for i := range users {
		mx1.AppendLog(submissionLine("warning: unknown[%s]: SASL LOGIN authentication failed: UGFzc3dvcmQ6, "+
			"sasl_username=other%d@example.org", nat, i))
	}
	mx1.AwaitRule(nat, block.RuleBlock)
	mx2.AwaitRule(nat, block.RuleBlock)

	if d := mx1.Why(nat).Decision; d.Scope != block.ScopeAll || d.By.Cause != block.AuthBrute {
		t.Errorf("decision on mx1 = %+v, want a block of all ports for brute force", d)
	}

	// Many users log in from the address on mx2.
	for i := range users {
		mx2.AppendLog(submissionLine("5%09X: client=unknown[%s], sasl_method=PLAIN, "+
			"sasl_username=user%d@example.org", i, nat, i))
	}
	mx2.Await("exempts the submission ports", func() bool {
		return slices.ContainsFunc(mx2.Status().Never, func(n block.Never) bool {
			return n.Prefix.Contains(netip.MustParseAddr(nat)) && n.Ports != 0
		})
	})

	why := mx2.Why(nat)
	if why.Decision.Scope != block.ScopeMX {
		t.Errorf("scope on mx2 = %v, want %v", why.Decision.Scope, block.ScopeMX)
	}
	wantContains(t, "answer on mx2", why.Words,
		"The other ports remain open to it because of the many users who log in from it")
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
	a := c.Add(defaultConfig)
	a.Deliver("198.18.0.9", 1)
	a.Await("the sender is known", func() bool { return a.Status().KnownSenders == 1 })

	b := c.Add(defaultConfig)
	b.Await("the known sender is replicated", func() bool {
		return knownReasonOnDisk(t, b.Path("state.db"), "198.18.0.9") == "known to cluster peers"
	})
}
