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
func selfServiceRequest(t *testing.T, a *agenttest.Node, suffix, token string) (o control.OwnBlock, err error) {
	c := control.NewClient(control.SenderSocket(a.Path("sock")).Path, 30*time.Second)
	return o, c.Post(t.Context(), "/v1/own-block"+suffix, control.TokenRequest{Token: token}, &o)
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
	for _, m := range c.Nodes {
		m.Deliver(source, 1)
		m.Deliver(neighbour, 1)
		m.Await("both senders are known", func() bool { return m.Status().KnownSenders == 2 })
	}
	tokens := map[string]string{}
	for _, s := range []string{source, neighbour, unknown} {
		a.LogDictionaryAttack(s, 60)
		c.AwaitRule(s, block.RuleBlock)
		page := b.Why(s).Page
		if page != a.Why(s).Page || !strings.HasPrefix(page, "https://mx.example.org/blocked/") {
			t.Errorf("%s: one node links to page %s, the other to %s", s, a.Why(s).Page, page)
		}
		tokens[s] = path.Base(page)
	}
	expectBlocked := func(at *agenttest.Node, s string, want control.DelistDenial) {
		t.Helper()
		if o, err := selfServiceRequest(t, at, "", tokens[s]); err != nil || !o.Blocked || o.Cause != block.Dictionary || o.Source.Addr().String() != s || o.Stays != want {
			t.Errorf("%s at %s: %+v, %v, want %q", s, at.Name, o, err, want)
		}
	}
	expectBlocked(a, unknown, control.StaysUnknown)
	if o, err := selfServiceRequest(t, a, "/end", tokens[unknown]); err != nil || !o.Blocked {
		t.Errorf("an unknown client could delist itself: %+v, %v", o, err)
	}
	expectBlocked(a, source, "")
	if o, err := selfServiceRequest(t, a, "/end", tokens[source]); err != nil || o.Blocked {
		t.Errorf("the known sender was not delisted: %+v, %v", o, err)
	}
	c.AwaitRule(source, block.RuleCleared)
	w := a.Why(source)
	if k := w.Known; k == nil || k.Score < 0.45*k.Threshold || k.Score > 0.5*k.Threshold {
		t.Errorf("score after delisting: %+v", k)
	}
	if h := w.History[0]; h.Who != "the blocked sender" || h.Detail != cluster.SelfServiceReason {
		t.Errorf("history: %+v", w.History)
	}
	b.Await("records the unblock in its history", func() bool {
		return slices.ContainsFunc(b.Why(source).History, func(h control.Audit) bool {
			return h.Who == "node mx1" && strings.HasPrefix(h.Detail, cluster.SelfServiceReason)
		})
	})
	expectBlocked(a, neighbour, control.StaysMonth)

	a.LogDictionaryAttack(source, 40)
	c.AwaitRule(source, block.RuleBlock)
	expectBlocked(a, source, control.StaysMonth)
	expectBlocked(b, source, control.StaysMonth)

	// The socket of the self-service page must not allow any other request.
	var no *control.Error
	sender := control.NewClient(control.SenderSocket(a.Path("sock")).Path, 30*time.Second)
	for _, path := range []string{"/v1/unblock", "/v1/ask", "/v1/off"} {
		if err := sender.Post(t.Context(), path, struct{}{}, new(any)); !errors.As(err, &no) || no.Status != http.StatusForbidden {
			t.Errorf("%s: %v", path, err)
		}
	}
	if err := sender.Get(t.Context(), "/v1/status", nil, new(any)); !errors.As(err, &no) || no.Status != http.StatusForbidden {
		t.Errorf("status: %v", err)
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
	link := a.Why("198.18.0.1").Page
	for i, c := range []struct {
		hits uint32
		want control.DelistDenial
	}{{1, ""}, {0, control.StaysMonth}} {
		neighbour := []string{"198.18.0.2", "198.18.0.3"}[i]
		clear := block.Entry{
			Prefix: netip.MustParsePrefix(neighbour + "/32"),
			Kind:   block.Clear,
			Cause:  block.Dictionary,
			Hits:   c.hits,
		}
		if _, err := peer.Table.Apply(clear, time.Now()); err != nil {
			t.Fatal(err)
		}
		a.Await("has the clear", func() bool { return len(a.Why(neighbour).History) > 0 })
		if o, err := selfServiceRequest(t, a, "", link[strings.LastIndexByte(link, '/')+1:]); err != nil || o.Stays != c.want {
			t.Errorf("after an unblock record with %d hits: %+v, %v", c.hits, o, err)
		}
	}
}
