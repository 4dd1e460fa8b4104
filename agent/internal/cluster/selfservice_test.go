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
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/cluster"
	"github.com/mxshield/mxshield/agent/internal/daemon"
	"github.com/mxshield/mxshield/agent/internal/daemon/agenttest"
	"github.com/mxshield/mxshield/gossip"
	"github.com/mxshield/mxshield/gossip/replica"
)

const pageConfig = "blocked_page: https://mx.example.org/blocked"

// selfServiceRequest sends the same request as the self-service delisting page.
func selfServiceRequest(t *testing.T, node *agenttest.Node, suffix, token string) (own control.OwnBlock) {
	t.Helper()
	client := control.NewClient(control.SenderSocket(node.Path("sock")).Path, 30*time.Second)
	if err := client.Post(t.Context(), "/v1/own-block"+suffix, control.TokenRequest{Token: token}, &own); err != nil {
		t.Fatalf("POST /v1/own-block%s on %s: %v", suffix, node.Name, err)
	}
	return own
}

// A blocked known sender delists itself on one node, which unblocks it on all nodes. It keeps half of its score, is
// blocked again after further offences, and cannot delist itself a second time.
func TestSelfServiceUnblockAppliesOnAllNodes(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	a := c.Add(pageConfig)
	b := c.Add(pageConfig)
	c.AwaitMembers()

	const source, neighbour, unknown = "198.18.0.1", "198.18.0.2", "198.18.1.1"
	for _, node := range c.Nodes {
		node.Deliver(source, 1)
		node.Deliver(neighbour, 1)
		node.Await("both senders are known", func() bool { return node.Status().KnownSenders == 2 })
	}

	// Block all three. Every node links to the same page.
	tokens := map[string]string{}
	for _, client := range []string{source, neighbour, unknown} {
		a.LogDictionaryAttack(client, 60)
		c.AwaitRule(client, block.RuleBlock)
		page := b.Why(client).Page
		if page != a.Why(client).Page || !strings.HasPrefix(page, "https://mx.example.org/blocked/") {
			t.Errorf("%s: one node links to page %s, the other to %s", client, a.Why(client).Page, page)
		}
		tokens[client] = path.Base(page)
	}

	expectBlocked := func(at *agenttest.Node, client string, want control.DelistDenial) {
		t.Helper()
		got := selfServiceRequest(t, at, "", tokens[client])
		if !got.Blocked || got.Cause != block.Dictionary || got.Source.Addr().String() != client {
			t.Errorf("%s shows %+v, want %s blocked for a dictionary attack", at.Name, got, client)
		}
		if got.Stays != want {
			t.Errorf("%s denies delisting to %s with %q, want %q", at.Name, client, got.Stays, want)
		}
	}

	// Only the known sender can delist itself.
	expectBlocked(a, unknown, control.StaysUnknown)
	if got := selfServiceRequest(t, a, "/end", tokens[unknown]); !got.Blocked {
		t.Errorf("after its request, the unknown client has %+v, want it still blocked", got)
	}
	expectBlocked(a, source, "")
	if got := selfServiceRequest(t, a, "/end", tokens[source]); got.Blocked {
		t.Errorf("after its request, the known sender has %+v, want it unblocked", got)
	}

	c.AwaitRule(source, block.RuleCleared)
	why := a.Why(source)
	if known := why.Known; known == nil || known.Score < 0.45*known.Threshold || known.Score > 0.5*known.Threshold {
		t.Errorf("score after delisting = %+v, want half the threshold", known)
	}
	if h := why.History[0]; h.Who != "the blocked sender" || h.Detail != cluster.SelfServiceReason {
		t.Errorf("history = %+v, want the self-service unblock first", why.History)
	}
	b.Await("records the unblock in its history", func() bool {
		return slices.ContainsFunc(b.Why(source).History, func(h control.Audit) bool {
			return h.Who == "node mx1" && strings.HasPrefix(h.Detail, cluster.SelfServiceReason)
		})
	})

	// The network has used up its delisting for the month.
	expectBlocked(a, neighbour, control.StaysMonth)

	a.LogDictionaryAttack(source, 40)
	c.AwaitRule(source, block.RuleBlock)
	expectBlocked(a, source, control.StaysMonth)
	expectBlocked(b, source, control.StaysMonth)

	// The socket of the self-service page must not allow any other request.
	sender := control.NewClient(control.SenderSocket(a.Path("sock")).Path, 30*time.Second)
	for path, err := range map[string]error{
		"/v1/unblock": sender.Post(t.Context(), "/v1/unblock", struct{}{}, new(any)),
		"/v1/ask":     sender.Post(t.Context(), "/v1/ask", struct{}{}, new(any)),
		"/v1/off":     sender.Post(t.Context(), "/v1/off", struct{}{}, new(any)),
		"/v1/status":  sender.Get(t.Context(), "/v1/status", nil, new(any)),
	} {
		if got, ok := errors.AsType[*control.Error](err); !ok || got.Status != http.StatusForbidden {
			t.Errorf("%s on the sender socket = %v, want status 403", path, err)
		}
	}
}

// Probation on one node must not use up the self-service unblocks of the others.
func TestProbationDoesNotUseUpSelfServiceDelisting(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	a := c.Add(pageConfig)
	peer := c.AddReplica("mx9", gossip.Wire{Min: replica.WireMin, Max: replica.WireVersion}, a.Bind)
	a.Await("meets the peer", func() bool { return a.Status().Cluster.Alive == 1 })

	a.Deliver("198.18.0.1", 1)
	a.LogDictionaryAttack("198.18.0.1", 60)
	a.AwaitRule("198.18.0.1", block.RuleBlock)
	token := path.Base(a.Why("198.18.0.1").Page)

	for _, tt := range []struct {
		neighbour string
		hits      uint32 // 1 marks a passed trial, and 0 a self-service unblock
		want      control.DelistDenial
	}{
		{"198.18.0.2", 1, ""},
		{"198.18.0.3", 0, control.StaysMonth},
	} {
		unblock := block.Entry{
			Prefix: netip.MustParsePrefix(tt.neighbour + "/32"),
			Kind:   block.Clear,
			Cause:  block.Dictionary,
			Hits:   tt.hits,
		}
		if _, err := peer.Table.Apply(unblock, time.Now()); err != nil {
			t.Fatal(err)
		}
		a.Await("has the unblock", func() bool { return len(a.Why(tt.neighbour).History) > 0 })

		if got := selfServiceRequest(t, a, "", token).Stays; got != tt.want {
			t.Errorf("after an unblock record with %d hits, the denial is %q, want %q", tt.hits, got, tt.want)
		}
	}
}
