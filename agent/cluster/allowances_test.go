package cluster_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/daemon"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

func awaitAllowance(node *agenttest.Node, client, want string) {
	node.Await("the allowance has "+want, func() bool { return strings.HasPrefix(node.Why(client).Allowance, want) })
}

// Each node rejects its own recipients, and all defer the same ones. The count survives a restart, but no unblock.
func TestClusterHasOneAllowance(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	mx1, mx2 := c.Add(defaultConfig), c.Add(defaultConfig)
	c.AwaitMembers()
	const client = "198.18.0.1"

	for _, node := range c.Nodes {
		node.Deliver(client, 1)
		node.AppendLog(unknownRecipients(client, 0, 3))
		node.LogDictionaryAttack(client, 100)
	}
	awaitAllowance(mx1, client, "203 unknown recipients")
	awaitAllowance(mx2, client, "203 unknown recipients")

	mx2.Stop()
	mx2.Start()
	c.AwaitMembers()
	awaitAllowance(mx2, client, "203 unknown recipients")

	mx1.Unblock(client)
	for _, node := range c.Nodes {
		node.Await("the allowance is reset", func() bool { return node.Why(client).Allowance == "" })
	}
}

// Ten blocks of clients with much mail would normally suspend mx1.
func TestBlockedSpammersSuspendNoPeer(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	mx1, mx2 := c.Add(defaultConfig), c.Add(defaultConfig)
	c.AwaitMembers()
	for _, node := range c.Nodes {
		node.Deliver("198.51.100.1", 100) // so that no bot is a major sender
	}

	for n := range 11 {
		bot := fmt.Sprintf("198.18.%d.1", n)
		mx2.Deliver(bot, 70)
		awaitAccepted(mx2, bot, 70)

		// Its credit lasts for 500 unknown recipients, and is then renewed.
		mx1.Deliver(bot, 650)
		mx1.AppendLog(unknownRecipients(bot, 0, 450))
		mx1.Deliver(bot, 100)
		mx1.AppendLog(unknownRecipients(bot, 450, 550))
		awaitAllowance(mx2, bot, "550 unknown recipients")

		mx1.AppendLog(unknownRecipients(bot, 550, 750))
		c.AwaitRule(bot, block.RuleBlock)
	}
}

// unknownRecipients returns log lines that defer the recipients with the numbers first to end-1 of a client's list.
func unknownRecipients(client string, first, end int) string {
	var lines strings.Builder
	for i := first; i < end; i++ {
		fmt.Fprintf(&lines, "%s mx postfix/smtpd[7]: NOQUEUE: reject: RCPT from unknown[%s]: 450 4.1.1 <%s>: "+
			"Recipient address rejected: User unknown in virtual mailbox table; from=<s@example.net> to=<%[3]s> "+
			"proto=ESMTP helo=<h>\n",
			time.Now().Format(time.RFC3339), client, fmt.Sprintf("old%d.%s@example.org", i, client))
	}
	return lines.String()
}
