package cluster_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
)

// wantHeadline checks that the headline for a prefix has at most two short sentences, and contains the given texts.
func wantHeadline(t *testing.T, n *agenttest.Node, prefix string, want ...string) {
	t.Helper()
	headline := n.Why(prefix).Headline
	if strings.Count(headline, ". ") > 1 || len(strings.Fields(headline)) > 50 {
		t.Errorf("the headline for %s on %s is too long: %q", prefix, n.Name, headline)
	}
	wantContains(t, "the headline for "+prefix, headline, want...)
}

func TestHeadlineOfAddressIsShortAndKeepsDoubts(t *testing.T) {
	t.Parallel()
	const blocked, scored, unblocked, unknown = "198.18.0.1", "198.18.1.1", "198.18.2.1", "198.18.3.1"
	c := agenttest.NewCluster(t, daemon.Serve)
	mx1, mx2 := c.Add(defaultConfig), c.Add(defaultConfig)
	c.AwaitMembers()

	mx1.LogDictionaryAttack(scored, 3)
	mx1.LogDictionaryAttack(blocked, 12)
	mx1.Block(unblocked)
	mx1.Unblock(unblocked)
	c.AwaitRule(blocked, block.RuleBlock)

	wantHeadline(t, mx1, blocked, "would be BLOCKED", "nonexistent recipients", "dry run")
	wantHeadline(t, mx1, "198.18.0.0/24", "contains 1 block")
	wantHeadline(t, mx1, unblocked, "is not blocked: it was unblocked")
	wantHeadline(t, mx1, "127.0.0.1", "is never blocked")

	mx2.Stop()
	wantHeadline(t, mx1, unknown, "is not blocked", "mx2 could not be checked")
	wantHeadline(t, mx1, scored, "is below the threshold of 100. However, mx2 could not be checked")

	hasEvidence := func(d control.Detail) bool { return strings.Contains(d.Text, "3 unknown recipients") }
	if details := mx1.Why(scored).Details; !slices.ContainsFunc(details, hasEvidence) {
		t.Errorf("the details are %q, want them to have the evidence", details)
	}
}

func TestRetryIsAnnouncedOnlyForQueuedMail(t *testing.T) {
	t.Parallel()
	const sender, user = "198.18.0.1", "198.18.1.1"
	c := agenttest.NewCluster(t, daemon.Serve)
	mx1, mx2 := c.Add(defaultConfig), c.Add(defaultConfig)
	c.AwaitMembers()

	logIn(mx2, "anna@example.org", user)
	for _, client := range []string{sender, user} {
		mx1.Block(client)
		mx1.Unblock(client)
	}

	awaitSummary(mx1, user, "Its users can log in again.")
	awaitSummary(mx1, sender, control.RetryNotice)
	mx2.Deliver(sender, 1)
	mx1.Await("the notice ends", func() bool {
		why := mx1.Why(sender)
		return why.DNSBL.Unchecked == nil && !strings.Contains(why.Summary, control.RetryNotice)
	})
}

func TestEntriesOfClearedNodeAreMarked(t *testing.T) {
	t.Parallel()
	const client = "198.18.0.1"
	c := agenttest.NewCluster(t, daemon.Serve)
	mx1, mx2 := c.Add(defaultConfig), c.Add(defaultConfig)
	c.AwaitMembers()
	mx2.Block(client)
	c.AwaitRule(client, block.RuleManualBlock)

	mx1.Post("/v1/origin", control.OriginRequest{Do: "clear", Node: mx2.Name}, new(control.Done))

	why := mx1.Why(client)
	if len(why.Entries) != 1 || why.IgnoreReason(&why.Entries[0]) != "voided" {
		t.Errorf("got the entries %+v, ignoring %+v; want one voided block", why.Entries, why.IgnoredEntries)
	}
}
