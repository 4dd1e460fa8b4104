package cluster_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
)

// awaitEntry waits until a node has an entry of the given kind that covers prefix, and returns it.
func awaitEntry(n *agenttest.Node, prefix string, kind block.Kind) (found block.Entry) {
	n.Await("the "+kind.String()+" entry of "+prefix, func() bool {
		for _, e := range n.Why(prefix).Entries {
			if e.Kind == kind {
				found = e
			}
		}
		return found.Kind == kind
	})
	return found
}

func TestReasonAndAuthorReachLateNodeThroughRestartedPeer(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	mx1, mx2 := c.Add(defaultConfig), c.Add(defaultConfig)
	c.AwaitMembers()

	var done control.Done
	mx1.Post("/v1/block", control.BlockRequest{Prefix: "2001:db8:7::/64", Reason: "spam run"}, &done)
	author := done.Results[0].Entry.By
	wantContains(t, "author", author, "uid")
	mx1.Post("/v1/allow", control.BlockRequest{Prefix: "198.18.1.0/24", Reason: "Müller & Co"}, &done)
	mx1.Post("/v1/disallow", control.BlockRequest{Prefix: "198.18.1.0/24"}, &done)
	mx1.Post("/v1/unblock", control.UnblockRequest{Prefixes: []string{"198.18.2.2"}, Ticket: "7"}, &done)

	check := func(n *agenttest.Node) {
		for _, want := range []struct {
			prefix string
			kind   block.Kind
			reason string
		}{
			{"2001:db8:7::/64", block.Block, "spam run"},
			{"198.18.1.0/24", block.Allow, "Müller & Co"},
			{"198.18.1.0/24", block.Disallow, ""},
			{"198.18.2.2", block.Clear, "ticket 7"},
		} {
			got := awaitEntry(n, want.prefix, want.kind)
			if got.By != block.CutText(author, 40) || got.Reason != want.reason {
				t.Errorf("%s: the %s entry has the author %q and the reason %q, want %q and %q",
					n.Name, want.kind, got.By, got.Reason, author, want.reason)
			}
		}
	}
	check(mx2)

	mx3 := c.NewNode(defaultConfig)
	mx1.Stop()
	mx2.Stop()
	mx2.Start()
	mx3.Start()
	check(mx3)
}

func TestErasureCoversReasonsAndAuthorsOnAllNodes(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	mx1, mx2 := c.Add(defaultConfig), c.Add(defaultConfig)
	c.AwaitMembers()

	var done control.Done
	mx1.Post("/v1/block", control.BlockRequest{Prefix: "198.18.1.1", Reason: "phone of Yorick@example.org"}, &done)
	mx1.Post("/v1/block", control.BlockRequest{Prefix: "198.18.1.2", Reason: "fail2ban dovecot"}, &done)
	mx1.Post("/v1/unblock", control.UnblockRequest{Prefixes: []string{"198.18.1.3"}, Person: "dovecot"}, &done)
	mx1.Post("/v1/allow", control.BlockRequest{Prefix: "domain:partner.test", Reason: "for yorick@example.org"}, &done)
	mx2.Await("the DNS-based entry has arrived", func() bool { return len(mx2.Status().Senders) == 1 })
	awaitEntry(mx2, "198.18.1.3", block.Clear)
	awaitEntry(mx2, "198.18.1.1", block.Block)

	forgetAccount(mx2, "yorick@example.org")
	forgetAccount(mx2, "dovecot")

	for _, n := range []*agenttest.Node{mx1, mx2} {
		wantErased(t, n, "yorick")
		wantContains(t, "reason of the DNS-based entry", n.Status().Senders[0].Reason, "for (forgotten)")
		wantContains(t, "reason", awaitEntry(n, "198.18.1.1", block.Block).Reason, "phone of (forgotten)")
		wantContains(t, "reason of the ban", awaitEntry(n, "198.18.1.2", block.Block).Reason, "fail2ban dovecot")
		if author := awaitEntry(n, "198.18.1.3", block.Clear).By; strings.Contains(author, "dovecot") {
			t.Errorf("%s: the author is %q, want the login erased", n.Name, author)
		}
	}
}

func TestChangeRecordsStaffMember(t *testing.T) {
	t.Parallel()
	const client = "198.18.0.1"
	node := agenttest.Standalone(t, daemon.Serve, "")

	for i, route := range []string{"/v1/block", "/v1/allow", "/v1/disallow"} {
		person := fmt.Sprint("staff", i)
		node.Post(route, control.BlockRequest{Prefix: client, Person: person}, new(control.Done))

		if got := node.Why(client).History[0].Who; !strings.HasSuffix(got, ` for "`+person+`"`) {
			t.Errorf("%s was recorded for %q, want it to name %s", route, got, person)
		}
	}
}
