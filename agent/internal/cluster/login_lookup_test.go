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
	"github.com/mxshield/mxshield/agent/internal/daemon"
	"github.com/mxshield/mxshield/agent/internal/daemon/agenttest"
)

// logTime returns the current time as a log has it.
func logTime() string { return time.Now().UTC().Format("2006-01-02T15:04:05.000000Z") }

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

func account(n *agenttest.Node, login string) control.Account {
	var list control.Accounts
	n.Get("/v1/accounts", url.Values{"login": {login}}, &list)
	if len(list.Accounts) == 0 {
		return control.Account{}
	}
	return list.Accounts[0]
}

func ask(n *agenttest.Node, text string) (a control.Answer) {
	n.Post("/v1/ask", control.AskRequest{Text: text}, &a)
	return a
}

func TestEveryNodeFindsBlockedAddressOfAccount(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	imap, mx := c.Add(""), c.Add("")
	c.AwaitMembers()

	logIn(imap, "dave@example.org", "198.18.1.20")
	logIn(imap, "dave@example.org", "198.18.2.20")
	logIn(imap, "john.doe", "2001:db8:7:1::20")
	logIn(imap, "erin@example.org", "198.18.3.20")
	for _, p := range []string{"198.18.1.20", "198.18.3.21", "2001:db8:7:1::20"} {
		mx.Block(p)
		c.AwaitRule(p, block.RuleManualBlock)
	}

	for _, n := range c.Nodes {
		for login, want := range map[string]string{
			"dave@example.org":     "198.18.1.20",
			"Dave@Example.ORG":     "198.18.1.20",
			"dave":                 "198.18.1.20",
			"john.doe":             "2001:db8:7:1::20",
			"erin@example.org":     "",
			"erin":                 "",
			"dave@example.net":     "",
			"john.doe@example.net": "",
		} {
			a := ask(n, login)
			isBlocked := a.Result == control.ResultBlocked
			namesAddress := strings.Contains(a.Words, " logs in from "+want+", which ")
			offersUndo := len(a.Senders) > 0 && a.Senders[0].Undo == "mxshieldctl unblock "+want
			isNamed := namesAddress && offersUndo
			lacksAddress := isBlocked && !isNamed
			if isBlocked != (want != "") || lacksAddress {
				t.Errorf("%s on %s: got %s: %s; want the blocked address %q", login, n.Name, a.Result, a.Words, want)
			}
		}
	}

	if got, want := ask(imap, "erin").Words, "No IP address from which erin logs in is blocked."; got != want {
		t.Errorf("answer for erin = %q, want %q", got, want)
	}
	for _, network := range account(imap, "dave@example.org").Networks {
		if want := network.Source.String() == "198.18.1.20/32"; network.Blocked != want {
			t.Errorf("accounts marks %s as blocked: %t, want %t", network.Source, network.Blocked, want)
		}
	}

	imap.Stop()
	answer := ask(mx, "dave")
	if answer.Result == control.ResultBlocked {
		t.Errorf("without the peer, the result for dave is %s, want no block found", answer.Result)
	}
	wantContains(t, "answer without the peer", answer.Words, "its logins on "+imap.Name+" could not be checked")
}

func TestLoginLookupSendsNoName(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	wire := captureLoopback(t, c.Network)
	c.Key = ""
	imap, mx := c.Add(""), c.Add("")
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

	seen := wire()
	if !bytes.Contains(seen, []byte("198.18.1.20/32")) {
		t.Fatal("the capture lacks the response")
	}
	for _, secret := range []string{"theuser", "198.18.2.20"} {
		if bytes.Contains(seen, []byte(secret)) {
			t.Errorf("%s was sent over the wire, want it kept on its node", secret)
		}
	}
}
