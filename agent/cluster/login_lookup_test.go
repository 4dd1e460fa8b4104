package cluster_test

import (
	"bytes"
	"fmt"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
)

// logTime returns the current time as a log has it.
func logTime() string { return time.Now().UTC().Format("2006-01-02T15:04:05.000000Z") }

// logIn logs a successful IMAP login, and waits until the account lists the client's IPv4 address or IPv6 network.
func logIn(n *agenttest.Node, login, client string) {
	n.AppendLog(fmt.Sprintf("%s mx dovecot: imap-login: Login: user=<%s>, method=PLAIN, rip=%s, lip=192.0.2.11, "+
		"mpid=7, TLS, session=<s>\n", logTime(), login, client))
	n.Await("the login", func() bool {
		for _, network := range account(n, login).Networks {
			if strings.HasPrefix(client, strings.TrimSuffix(network.Source.Addr().String(), "::")) {
				return true
			}
		}
		return false
	})
}

// account returns what the node knows about a login, or the zero Account.
func account(n *agenttest.Node, login string) control.Account {
	var list control.Accounts
	n.Get("/v1/accounts", url.Values{"login": {login}}, &list)
	if len(list.Accounts) == 0 {
		return control.Account{}
	}
	return list.Accounts[0]
}

// ask returns the node's answer to the question whether the login or sender in text is blocked.
func ask(n *agenttest.Node, text string) (a control.Answer) {
	n.Post("/v1/ask", control.AskRequest{Text: text}, &a)
	return a
}

// wantLoginBlocked checks that the node names addr as the blocked address of a login, and says how to unblock it.
func wantLoginBlocked(t *testing.T, n *agenttest.Node, login, addr string) {
	t.Helper()
	answer := ask(n, login)
	if answer.Result != control.ResultBlocked || len(answer.Senders) == 0 {
		t.Errorf("%s on %s: got %s: %s; want the blocked address %s", login, n.Name, answer.Result, answer.Words, addr)
		return
	}

	wantContains(t, "answer for "+login+" on "+n.Name, answer.Words, " logs in from "+addr+", which ")
	if got, want := answer.Senders[0].Undo, "mxshieldctl unblock "+addr; got != want {
		t.Errorf("%s on %s: the suggested command is %q, want %q", login, n.Name, got, want)
	}
}

func wantLoginNotBlocked(t *testing.T, n *agenttest.Node, login string) {
	t.Helper()
	if answer := ask(n, login); answer.Result == control.ResultBlocked {
		t.Errorf("%s on %s: got %q, want no block", login, n.Name, answer.Words)
	}
}

// Only the IMAP node sees the logins, but both nodes can tell whether a user's address is blocked.
func TestEveryNodeFindsBlockedAddressOfAccount(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	imap, mx := c.Add(defaultConfig), c.Add(defaultConfig)
	c.AwaitMembers()

	logIn(imap, "dave@example.org", "198.18.1.20")
	logIn(imap, "dave@example.org", "198.18.2.20")
	logIn(imap, "john.doe", "2001:db8:7:1::20")
	logIn(imap, "erin@example.org", "198.18.3.20")

	// Block one of dave's two addresses, a neighbor of erin's, and that of john.doe.
	for _, p := range []string{"198.18.1.20", "198.18.3.21", "2001:db8:7:1::20"} {
		mx.Block(p)
		c.AwaitRule(p, block.RuleManualBlock)
	}

	for _, n := range c.Nodes {
		wantLoginBlocked(t, n, "dave@example.org", "198.18.1.20")
		wantLoginBlocked(t, n, "Dave@Example.ORG", "198.18.1.20")
		wantLoginBlocked(t, n, "dave", "198.18.1.20")
		wantLoginBlocked(t, n, "john.doe", "2001:db8:7:1::20")

		wantLoginNotBlocked(t, n, "erin@example.org")
		wantLoginNotBlocked(t, n, "erin")
		wantLoginNotBlocked(t, n, "dave@example.net")
		wantLoginNotBlocked(t, n, "john.doe@example.net")
	}

	if got, want := ask(imap, "erin").Words, "No IP address from which erin logs in is blocked."; got != want {
		t.Errorf("answer for erin = %q, want %q", got, want)
	}
	for _, network := range account(imap, "dave@example.org").Networks {
		if want := network.Source.String() == "198.18.1.20/32"; network.Blocked != want {
			t.Errorf("accounts marks %s as blocked: %t, want %t", network.Source, network.Blocked, want)
		}
	}

	// Without the IMAP node, the other one says that its answer is incomplete.
	imap.Stop()
	answer := ask(mx, "dave")
	if answer.Result == control.ResultBlocked {
		t.Errorf("without the peer, the result for dave is %s, want no block found", answer.Result)
	}
	wantContains(t, "answer without the peer", answer.Words, "its logins on "+imap.Name+" could not be checked")
}

// When a node asks its peers about a login, the packets contain the blocked address, but neither the login nor the
// addresses that are not blocked.
func TestLoginLookupSendsNoName(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	stopCapture := captureLoopback(t, c.Network)
	c.Key = "" // no encryption, so that the capture can be searched
	imap, mx := c.Add(defaultConfig), c.Add(defaultConfig)
	c.AwaitMembers()

	logIn(imap, "theuser@example.org", "198.18.1.20")
	logIn(imap, "theuser@example.org", "198.18.2.20")
	logIn(imap, "theuser.li", "198.18.1.20")
	logIn(imap, "free.theuser", "198.18.2.20")
	imap.Block("198.18.1.20")
	c.AwaitRule("198.18.1.20", block.RuleManualBlock)

	for _, login := range []string{"theuser", "theuser@example.org", "theuser.li"} {
		if a := ask(mx, login); a.Result != control.ResultBlocked {
			t.Fatalf("answer for %s = %q, want a block", login, a.Words)
		}
	}
	for _, n := range c.Nodes {
		const want = "No IP address from which free.theuser logs in is blocked."
		if got := ask(n, "free.theuser").Words; !strings.HasPrefix(got, want) {
			t.Errorf("answer of %s for a user who is not blocked = %q, want %q", n.Name, got, want)
		}
	}

	seen := stopCapture()
	if !bytes.Contains(seen, []byte("198.18.1.20/32")) {
		t.Fatal("the capture lacks the blocked address 198.18.1.20/32, want the response in it")
	}
	for _, secret := range []string{"theuser", "198.18.2.20"} {
		if bytes.Contains(seen, []byte(secret)) {
			t.Errorf("%s was sent over the wire, want it kept on its node", secret)
		}
	}
}
