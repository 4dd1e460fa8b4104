package cluster_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
)

func TestNameThatHasOnlyFailedIsFoundOnEveryNode(t *testing.T) {
	t.Parallel()
	const client = "198.18.0.1"
	c := agenttest.NewCluster(t, daemon.Serve)
	mx1, mx2 := c.Add(defaultConfig), c.Add(defaultConfig)
	c.AwaitMembers()

	failLogins(mx2, client, append([]string{"emil@example.org"}, numberedLogins("user", 12)...)...)
	c.AwaitRule(client, block.RuleBlock)

	for _, node := range []*agenttest.Node{mx1, mx2} {
		answer := ask(node, "emil")
		if answer.Result != control.ResultUnclear || !strings.Contains(answer.Words, "or the user's: "+client) {
			t.Errorf("%s answers %s: %q, want unclear with the address", node.Name, answer.Result, answer.Words)
		}
	}
}

// suspects returns the accounts whose passwords the client may have found, according to the node.
func suspects(n *agenttest.Node, client string) (logins []string) {
	for _, login := range n.Why(client).LoginsAfterFailures {
		logins = append(logins, login.Login)
	}
	return logins
}

// logInAgo logs a successful login in the past, and waits until the node has read it.
func logInAgo(n *agenttest.Node, login, client string, ago time.Duration) {
	n.AppendLog(fmt.Sprintf("%s mx dovecot: imap-login: Login: user=<%s>, method=PLAIN, rip=%s, lip=192.0.2.11, "+
		"mpid=7, TLS, session=<s>\n", time.Now().Add(-ago).Format(time.RFC3339), login, client))
	n.Await("the login", func() bool { return len(account(n, login).Networks) > 0 })
}

func TestEarlierLoginOnPeerClearsSuspicion(t *testing.T) {
	t.Parallel()
	const office = "198.18.0.1"
	c := agenttest.NewCluster(t, daemon.Serve)
	mx1, mx2 := c.Add(defaultConfig), c.Add(defaultConfig)
	c.AwaitMembers()

	logInAgo(mx1, "anna@example.org", office, time.Hour)
	failLogins(mx2, office, "scanner@example.org")
	logIn(mx2, "anna@example.org", office)
	logIn(mx2, "ben@example.org", office)
	logIn(mx1, "ben@example.org", office) // after the failure, so it proves nothing

	mx2.Await("only the account that is new on all nodes is named", func() bool {
		return slices.Equal(suspects(mx2, office), []string{"ben@example.org"})
	})
}

func TestLoginBeforeGuessesIsSuspect(t *testing.T) {
	t.Parallel()
	const bot, office = "198.18.0.1", "198.18.1.1"
	node := agenttest.Standalone(t, daemon.Serve, defaultConfig)

	// One device in an office that has moved keeps trying an account that no longer exists.
	logInAgo(node, "ben@example.org", office, time.Hour)
	failLogins(node, office, slices.Repeat([]string{"former@example.org"}, 12)...)
	logInAgo(node, "anna@example.org", bot, time.Hour)
	failLogins(node, bot, numberedLogins("user", 12)...)

	isNamed := func() bool { return slices.Equal(suspects(node, bot), []string{"anna@example.org"}) }
	node.Await("the account is named", isNamed)
	if got := suspects(node, office); len(got) > 0 {
		t.Errorf("the suspect logins of the office are %q, want none", got)
	}

	node.Stop()
	node.Start()
	node.Await("the account is named after a restart", isNamed)
}
