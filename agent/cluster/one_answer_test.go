package cluster_test

import (
	"fmt"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
)

// The nodes of these tests are in a dry run, so they "would" block. The end-to-end tests have nodes that drop packets.

// newPairWithLocalBlock returns two nodes, of which only the first blocks the client for a dictionary attack.
func newPairWithLocalBlock(t *testing.T, client string) (c *agenttest.Cluster, mx1, mx2 *agenttest.Node) {
	c = agenttest.NewCluster(t, daemon.Serve)
	mx1 = c.NewNode(defaultConfig)
	mx1.ShareBlocks = new(false)
	mx1.Start()
	mx2 = c.Add(defaultConfig)
	c.AwaitMembers()

	mx1.LogDictionaryAttack(client, enoughToBlock)
	mx1.AwaitRule(client, block.RuleBlock)
	return c, mx1, mx2
}

// awaitSummary waits until the node's summary for the prefix contains text. A busy peer may miss a deadline.
func awaitSummary(n *agenttest.Node, prefix, text string) (why control.Why) {
	n.Await("why says: "+text, func() bool {
		why = n.Why(prefix)
		return strings.Contains(why.Summary, text)
	})
	return why
}

func TestWhyAnswersForAllNodes(t *testing.T) {
	t.Parallel()
	const client = "198.18.0.1"
	c, mx1, mx2 := newPairWithLocalBlock(t, client)

	why := awaitSummary(mx2, client, client+" is not blocked here, but would be BLOCKED on mx1")
	wantContains(t, "summary", why.Summary, "nonexistent recipients")
	if why.Decision.Drop || !strings.Contains(why.Words, "is not blocked") {
		t.Errorf("the decision is %+v with the words %q, want them to be about mx2 alone", why.Decision, why.Words)
	}
	awaitSummary(mx2, "198.18.0.0/24", "contains "+client+", which is not blocked here, but would be BLOCKED on mx1")
	awaitSummary(mx2, "198.18.9.9", "It is not blocked on mx1 either.")

	var local control.Why
	mx2.Get("/v1/why", url.Values{"prefix": {client}, "local": {"1"}}, &local)
	if local.Nodes != nil {
		t.Errorf("a local query has the answers %+v, want none", local.Nodes)
	}

	c.AddReplica("mute", agenttest.CurrentWire, mx2.Bind)
	awaitSummary(mx2, client, "No answer from mute (request timed out)")
	mx1.Stop()
	awaitSummary(mx2, client, "No answer from mx1 (")
}

// awaitChange repeats a change until the first peer has answered, and returns the confirmation.
func awaitChange(n *agenttest.Node, change func() control.Done) (confirmation *control.Confirmation) {
	n.Await("the peer answers", func() bool {
		confirmation = change().Cluster
		node := confirmation.Nodes[0]
		return confirmation.Confirmed == 1 || strings.Contains(node.Caveat, "suspended")
	})
	return confirmation
}

func TestChangeNamesItsEffectOnPeerOnce(t *testing.T) {
	t.Parallel()
	const client = "198.18.0.1"
	for _, tt := range []struct {
		path, verb string
		request    any
	}{
		{"/v1/unblock", "removed", control.UnblockRequest{Prefixes: []string{client}}},
		{"/v1/allow", "overrode", control.BlockRequest{Prefix: client}},
	} {
		_, mx1, mx2 := newPairWithLocalBlock(t, client)
		want := []string{"on mx1: " + tt.verb + " the block of " + client + " (dictionary attack)"}
		change := func() (done control.Done) {
			mx2.Post(tt.path, tt.request, &done)
			return done
		}

		// A busy peer may miss the deadline.
		if got := change().Cluster; got.Confirmed == 1 && !slices.Equal(got.Removals(), want) {
			t.Errorf("%s: the removals are %q, want %q", tt.path, got.Removals(), want)
		}
		if got := awaitChange(mx2, change); len(got.Removals()) > 0 || got.MayDrop() {
			t.Errorf("%s again: the result is %q, %s; want no removal and no warning", tt.path, got.Removals(), got)
		}
		if why := mx1.Why(client); why.Decision.Drop {
			t.Errorf("%s: mx1 has confirmed, but says: %s", tt.path, why.Words)
		}
	}
}

func TestUnblockInsideNetworkDoesNotClaimToRemoveItsBlock(t *testing.T) {
	t.Parallel()
	const network = "2001:db8:1::/64"
	c := agenttest.NewCluster(t, daemon.Serve)
	mx1, _ := c.Add(defaultConfig), c.Add(defaultConfig)
	c.AwaitMembers()
	mx1.Block(network)
	c.AwaitRule(network, block.RuleManualBlock)

	client, attempts := "", 0
	got := awaitChange(mx1, func() control.Done {
		attempts++
		client = fmt.Sprintf("2001:db8:1::%x", attempts)
		return mx1.Unblock(client)
	})
	want := []string{"on mx2: " + network + " is still blocked, except for the addresses in this command"}
	if !slices.Equal(got.Removals(), want) {
		t.Errorf("the removals are %q, want %q", got.Removals(), want)
	}

	again := mx1.Unblock(client)
	if here, there := again.Results[0].CancelledTotal, again.Cluster.Removals(); here > 0 || len(there) > 0 {
		t.Errorf("a repeated unblock cancels %d blocks here and %q, want none", here, there)
	}

	var summary control.OrderSummary
	mx1.Post("/v1/orders", map[string]string{"kind": "clear", "prefix": "2001:db8:1::1:1/128"}, &summary)
	if summary.Done != 1 || summary.Cancelled != 0 {
		t.Errorf("a bulk unblock has the summary %+v, want one change and no cancelled block", summary)
	}
}

func TestSuspendedNodeGetsNoConfirmation(t *testing.T) {
	t.Parallel()
	const client = "198.18.0.1"
	_, mx1, mx2 := newPairWithLocalBlock(t, client)
	mx1.Post("/v1/origin", control.OriginRequest{Do: "suspend", Node: "mx2"}, new(control.Done))

	got := awaitChange(mx2, func() control.Done { return mx2.Unblock(client) })

	wantContains(t, "confirmation", got.String(), "confirmed by 0 of 1 peer; NOT confirmed by mx1", "origin resume mx2")
	if len(got.Removals()) > 0 {
		t.Errorf("the removals are %q, want none", got.Removals())
	}
}

func TestBulkUnblockNamesPeerWithOtherBlocks(t *testing.T) {
	t.Parallel()
	_, _, mx2 := newPairWithLocalBlock(t, "198.18.0.1")

	var done control.Done
	mx2.Await("the peer answers", func() bool {
		mx2.Post("/v1/unblock", control.UnblockRequest{Cause: "dictionary"}, &done)
		return strings.Contains(done.Cluster.String(), "still applies")
	})
	wantContains(t, "confirmation", done.Cluster.String(), "mx1, where 1 block still applies")
}

// A node that ignores a peer's block says why, and still unblocks it for the other nodes.
func TestIgnoredBlockIsExplainedAndUnblocked(t *testing.T) {
	t.Parallel()
	const client = "198.18.0.1"
	c := agenttest.NewCluster(t, daemon.Serve)
	mx1, mx2 := c.Add(defaultConfig), c.Add(defaultConfig)
	c.AwaitMembers()
	mx1.LogDictionaryAttack(client, enoughToBlock)
	c.AwaitRule(client, block.RuleBlock)
	mx2.Post("/v1/origin", control.OriginRequest{Do: "suspend", Node: "mx1"}, new(control.Done))

	var list control.List
	mx2.Get("/v1/list", url.Values{"all": {"1"}}, &list)
	if len(list.Entries) != 1 || list.Entries[0].Ignored != "suspended" {
		t.Errorf("list --all has %+v, want one block that is ignored as suspended", list.Entries)
	}

	mx2.Post("/v1/unblock", control.UnblockRequest{All: true}, new(control.Done))
	mx1.AwaitRule(client, block.RuleCleared)
}

// failLogins logs a failed login on the submission port for each of the names.
func failLogins(n *agenttest.Node, client string, logins ...string) {
	var lines strings.Builder
	for _, login := range logins {
		fmt.Fprintf(&lines, "%s mx postfix/submission/smtpd[7]: warning: unknown[%s]: "+
			"SASL PLAIN authentication failed: (reason unavailable), sasl_username=%s\n", logTime(), client, login)
	}
	n.AppendLog(lines.String())
}

func numberedLogins(prefix string, count int) (logins []string) {
	for i := range count {
		logins = append(logins, fmt.Sprintf("%s%d@example.org", prefix, i))
	}
	return logins
}

// Seven failing names block an unknown client. One login earns the credit for one more, on any node.
func TestLoginsCountOnPeers(t *testing.T) {
	t.Parallel()
	const office, other = "198.18.0.1", "198.18.1.1"
	c := agenttest.NewCluster(t, daemon.Serve)
	mx1, mx2 := c.Add(defaultConfig), c.Add(defaultConfig)
	c.AwaitMembers()
	hasCredit := func(client string) func() bool {
		return func() bool {
			why := mx2.Why(client)
			return why.Activity != nil && why.Activity.KnownToPeers
		}
	}
	for _, client := range []string{office, other} {
		logIn(mx1, "anna@example.org", client)
		mx2.Await("the peer's login counts", hasCredit(client))
	}

	failLogins(mx2, office, numberedLogins("user", 7)...)
	mx2.Await("the failures are scored", func() bool {
		known := mx2.Why(office).Known
		return known != nil && known.Counts["auth_failure"] == 7
	})
	if why := mx2.Why(office); why.Decision.Drop {
		t.Errorf("why says %q, want no block", why.Words)
	}

	// A suspension takes back what the peer has reported.
	mx2.Post("/v1/origin", control.OriginRequest{Do: "suspend", Node: "mx1"}, new(control.Done))
	mx2.Await("the peer's login is forgotten", func() bool { return mx2.Why(other).Activity == nil })
	failLogins(mx2, other, numberedLogins("user", 7)...)
	mx2.AwaitRule(other, block.RuleBlock)
}

func TestHelpdeskFindsAccountThatLocksOfficeOut(t *testing.T) {
	t.Parallel()
	const office, home = "198.18.0.1", "198.19.0.1"
	c := agenttest.NewCluster(t, daemon.Serve)
	mx1, mx2 := c.Add(defaultConfig), c.Add(defaultConfig)
	c.AwaitMembers()

	// One account is known only on mx1, and one on both nodes. The other names have never logged in.
	logIn(mx1, "scanner@example.org", home)
	logIn(mx1, "printer@example.org", home)
	logIn(mx2, "printer@example.org", home)
	logIn(mx2, "anna@example.org", office)
	failLogins(mx2, office, "scanner@example.org", "scanner@example.org", "printer@example.org")
	failLogins(mx2, office, numberedLogins("password", 12)...)
	c.AwaitRule(office, block.RuleBlock)

	for node, want := range map[*agenttest.Node][]string{
		mx1: {"scanner@example.org", "printer@example.org"},
		mx2: {"printer@example.org"},
	} {
		node.Await(fmt.Sprint("why names exactly ", want), func() bool {
			var got []string
			for _, failed := range node.Why(office).FailedLogins {
				got = append(got, failed.Login)
			}
			return slices.Equal(got, want)
		})
		node.Await("why USER names the blocked address", func() bool {
			return strings.Contains(ask(node, "printer@example.org").Words, "attacker's or the user's: "+office)
		})
	}

	logIn(mx2, "guessed@example.org", office)
	mx2.Await("why names the account that has logged in afterwards", func() bool {
		return slices.ContainsFunc(mx2.Why(office).LoginsAfterFailures, func(login control.SuccessfulLogin) bool {
			return login.Login == "guessed@example.org"
		})
	})

	var problems control.Accounts
	mx2.Get("/v1/accounts", nil, &problems)
	if len(problems.Accounts) != 1 || problems.Accounts[0].Login != "printer@example.org" {
		t.Errorf("the accounts with problems are %+v, want printer@example.org", problems.Accounts)
	}
}

func TestStatusTellsStateOfPeers(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	mx1 := c.Add(defaultConfig)
	peer := c.AddReplica("mx9", agenttest.CurrentWire, mx1.Bind)
	isListed := func(names func(*control.ClusterStatus) []string) func() bool {
		return func() bool { return slices.Equal(names(mx1.Status().Cluster), []string{"mx9"}) }
	}
	const on, off, withWarnings, withoutWarnings = false, true, true, false

	peer.Gossip.AdvertiseCondition(off, withoutWarnings)
	mx1.Await("the peer is off", isListed(func(s *control.ClusterStatus) []string { return s.Off }))
	wantWarning(t, mx1, "filtering is switched off on these peers: mx9")

	peer.Gossip.AdvertiseCondition(on, withWarnings)
	mx1.Await("the peer has warnings", isListed(func(s *control.ClusterStatus) []string { return s.WithWarnings }))
	if mx1.HasWarning("switched off") {
		t.Error("status still warns that the peer is off, want no such warning")
	}

	_ = peer.Gossip.Leave(10 * time.Second)
	mx1.Await("the peer is stopped", isListed(func(s *control.ClusterStatus) []string { return s.Stopped }))
	wantWarning(t, mx1, "the agent is stopped on these peers: mx9")
}
