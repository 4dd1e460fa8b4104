package cluster_test

import (
	"errors"
	"net/http"
	"net/netip"
	"path"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/cluster"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
)

const pageConfig = "blocked_page: https://mx.example.org/blocked"

// senderClient returns a client for the socket that the self-service page uses.
func senderClient(node *agenttest.Node) *control.Client {
	return control.NewClient(control.SenderSocket(node.Path("sock")).Path, 30*time.Second)
}

func postToken(t *testing.T, node *agenttest.Node, route, token string) (own control.OwnBlock) {
	t.Helper()
	if err := senderClient(node).Post(t.Context(), route, control.TokenRequest{Token: token}, &own); err != nil {
		t.Fatalf("POST %s on %s: %v", route, node.Name, err)
	}
	return own
}

// viewPage returns what the self-service page shows to the holder of the token.
func viewPage(t *testing.T, node *agenttest.Node, token string) control.OwnBlock {
	t.Helper()
	return postToken(t, node, "/v1/own-block", token)
}

// requestDelisting asks for the end of a block, as the self-service page does.
func requestDelisting(t *testing.T, node *agenttest.Node, token string) control.OwnBlock {
	t.Helper()
	return postToken(t, node, "/v1/own-block/end", token)
}

// notDenied means that the page offers the delisting.
const notDenied control.DelistDenial = ""

// wantBlockOnPage checks that the page shows the client's block for a dictionary attack, with the given denial.
func wantBlockOnPage(t *testing.T, node *agenttest.Node, client, token string, want control.DelistDenial) {
	t.Helper()
	got := viewPage(t, node, token)
	if !got.Blocked || got.Cause != block.Dictionary || got.Source.Addr().String() != client {
		t.Errorf("%s shows %+v, want %s blocked for a dictionary attack", node.Name, got, client)
	}
	if got.Stays != want {
		t.Errorf("%s denies delisting to %s with %q, want %q", node.Name, client, got.Stays, want)
	}
}

// wantForbidden checks that err is a response with status 403.
func wantForbidden(t *testing.T, route string, err error) {
	t.Helper()
	if got, ok := errors.AsType[*control.Error](err); !ok || got.Status != http.StatusForbidden {
		t.Errorf("%s on the sender socket = %v, want status 403", route, err)
	}
}

// enoughToBlockKnownSender is a number of unknown recipients that outweighs the credit for one accepted message.
const enoughToBlockKnownSender = 60

// A blocked known sender delists itself on one node, which unblocks it on all nodes. It keeps half of its score, is
// blocked again after further offences, and cannot delist itself a second time.
func TestSelfServiceUnblockAppliesOnAllNodes(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	mx1 := c.Add(pageConfig)
	mx2 := c.Add(pageConfig)
	c.AwaitMembers()

	// The sender and its neighbor in the same /24 become known by delivering one message each.
	const sender, neighbor, unknown = "198.18.0.1", "198.18.0.2", "198.18.1.1"
	for _, node := range c.Nodes {
		node.Deliver(sender, 1)
		node.Deliver(neighbor, 1)
		node.Await("both senders are known", func() bool { return node.Status().KnownSenders == 2 })
	}

	// Block all three. Every node links to the same page, whose URL ends in the client's token.
	tokens := map[string]string{}
	for _, client := range []string{sender, neighbor, unknown} {
		mx1.LogDictionaryAttack(client, enoughToBlockKnownSender)
		c.AwaitRule(client, block.RuleBlock)

		page := mx1.Why(client).Page
		if !strings.HasPrefix(page, "https://mx.example.org/blocked/") {
			t.Errorf("mx1 links %s to %q, want a URL below blocked_page", client, page)
		}
		if got := mx2.Why(client).Page; got != page {
			t.Errorf("mx2 links %s to %q, want %q as on mx1", client, got, page)
		}
		tokens[client] = path.Base(page)
	}

	// The unknown client cannot delist itself.
	wantBlockOnPage(t, mx1, unknown, tokens[unknown], control.StaysUnknown)
	result := requestDelisting(t, mx1, tokens[unknown])
	if !result.Blocked {
		t.Errorf("after its request, the unknown client has %+v, want it still blocked", result)
	}

	// The known sender can.
	wantBlockOnPage(t, mx1, sender, tokens[sender], notDenied)
	result = requestDelisting(t, mx1, tokens[sender])
	if result.Blocked {
		t.Errorf("after its request, the known sender has %+v, want it unblocked", result)
	}
	c.AwaitRule(sender, block.RuleCleared)

	// Its score is half the threshold, less some decay.
	why := mx1.Why(sender)
	if why.Known == nil {
		t.Fatal("after delisting, the sender has no score, want half the threshold")
	}
	if share := why.Known.Score / why.Known.Threshold; share < 0.45 || share > 0.5 {
		t.Errorf("after delisting, the score is %.2f of the threshold, want 0.45 to 0.5", share)
	}

	// Both nodes record the delisting.
	if h := why.History[0]; h.Who != "the blocked sender" || h.Detail != cluster.SelfServiceReason {
		t.Errorf("history = %+v, want the self-service unblock first", why.History)
	}
	isDelistingOnMX1 := func(h control.Audit) bool {
		return h.Who == "node mx1" && strings.HasPrefix(h.Detail, cluster.SelfServiceReason)
	}
	mx2.Await("records the unblock in its history", func() bool {
		return slices.ContainsFunc(mx2.Why(sender).History, isDelistingOnMX1)
	})
	mx2.AwaitLog(`"lift replicated from peer" node=mx1`)

	// The network has used up its delisting for the month.
	wantBlockOnPage(t, mx1, neighbor, tokens[neighbor], control.StaysMonth)

	// The sender is blocked again, and neither node offers a second delisting.
	const furtherRecipients = 40
	mx1.LogDictionaryAttack(sender, furtherRecipients)
	c.AwaitRule(sender, block.RuleBlock)
	wantBlockOnPage(t, mx1, sender, tokens[sender], control.StaysMonth)
	wantBlockOnPage(t, mx2, sender, tokens[sender], control.StaysMonth)

	// The socket of the self-service page must not allow any other request.
	client := senderClient(mx1)
	for _, route := range []string{"/v1/unblock", "/v1/ask", "/v1/off"} {
		err := client.Post(t.Context(), route, struct{}{}, new(any))
		wantForbidden(t, route, err)
	}
	err := client.Get(t.Context(), "/v1/status", nil, new(any))
	wantForbidden(t, "/v1/status", err)
}

// Probation on one node must not use up the self-service unblocks of the others.
func TestProbationDoesNotUseUpSelfServiceDelisting(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	mx1 := c.Add(pageConfig)
	peer := c.AddReplica("mx9", agenttest.CurrentWire, mx1.Bind)
	mx1.Await("meets the peer", func() bool { return mx1.Status().Cluster.Alive == 1 })

	mx1.Deliver("198.18.0.1", 1)
	mx1.LogDictionaryAttack("198.18.0.1", enoughToBlockKnownSender)
	mx1.AwaitRule("198.18.0.1", block.RuleBlock)
	token := path.Base(mx1.Why("198.18.0.1").Page)

	// The peer unblocks other addresses in the blocked sender's /24.
	for _, tt := range []struct {
		name     string
		neighbor string
		hits     uint32 // 1 marks a passed trial, and 0 a self-service unblock
		want     control.DelistDenial
	}{
		{name: "passed trial", neighbor: "198.18.0.2", hits: 1, want: notDenied},
		{name: "self-service unblock", neighbor: "198.18.0.3", hits: 0, want: control.StaysMonth},
	} {
		unblock := block.Entry{
			Prefix: netip.MustParsePrefix(tt.neighbor + "/32"),
			Kind:   block.Clear,
			Cause:  block.Dictionary,
			Hits:   tt.hits,
		}
		if _, err := peer.Table.Apply(unblock, time.Now()); err != nil {
			t.Fatal(err)
		}
		mx1.Await("has the unblock", func() bool { return len(mx1.Why(tt.neighbor).History) > 0 })

		if got := viewPage(t, mx1, token).Stays; got != tt.want {
			t.Errorf("after a neighbor's %s, the denial is %q, want %q", tt.name, got, tt.want)
		}
	}
}

// The page must not blame a sender for the block of its network on a peer.
func TestPeerReportsNetworkOfItsBlock(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	mx1, mx2 := c.Add(pageConfig), c.Add(pageConfig)
	c.AwaitMembers()

	for _, tt := range []struct {
		blocked, client string
		want            netip.Prefix
	}{
		{"198.18.0.1", "198.18.0.1", netip.Prefix{}},
		{"198.18.1.0/24", "198.18.1.1", netip.MustParsePrefix("198.18.1.0/24")},
		{"2001:db8:1:2::/64", "2001:db8:1:2::25", netip.MustParsePrefix("2001:db8:1:2::/64")},
	} {
		mx2.Block(tt.blocked)
		var blocks []control.NodeBlock
		mx1.Await("the peer answers", func() bool {
			blocks = mx1.Why(tt.client).Nodes[0].Blocks
			return len(blocks) > 0
		})
		if got := blocks[0].Network; got != tt.want {
			t.Errorf("the block of %s has the network %v, want %v", tt.client, got, tt.want)
		}
	}
}
