package api_test

import (
	"context"
	"encoding/json"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/cluster"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/gossip"
)

const clusterPageConfig = "blocked_page: " + pageURL + "\ncontact: help@example.net"

// A fakePeer is a cluster member that gives a set answer about its blocks. Unlike a test agent, it is not in a dry run.
type fakePeer struct {
	*gossip.Cluster
	response atomic.Pointer[cluster.BlockResponse]
	requests atomic.Int64 // number of requests about blocks
}

// startNodeWithFakePeer returns an agent in a dry run that has the page for blocked senders, and its peer.
func startNodeWithFakePeer(t *testing.T) (*agenttest.Node, *fakePeer) {
	t.Helper()
	c := agenttest.NewCluster(t, daemon.Serve)
	node := c.Add(clusterPageConfig)

	peer := new(fakePeer)
	peer.response.Store(new(cluster.BlockResponse))
	var err error
	peer.Cluster, err = gossip.Open(gossip.Options{
		Name:    "secret-peer",
		Bind:    c.Addr(99) + ":0",
		KeyFile: node.Path("cluster.key"),
		Wire:    agenttest.CurrentWire,
		Peers:   []string{node.Bind},
		Query: func(_ context.Context, _ string, request []byte) []byte {
			if strings.Contains(string(request), "blocks_of") {
				peer.requests.Add(1)
			}
			response, _ := json.Marshal(peer.response.Load())
			return response
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { peer.Close() })

	node.Await("meets the peer", func() bool { return node.Status().Cluster.Alive == 1 })
	return node, peer
}

// pageClient returns a client for the socket of the page, which the agent opens after its control socket.
func pageClient(node *agenttest.Node) *control.Client {
	socket := control.SenderSocket(node.Path("sock")).Path
	node.Await("the page's socket is open", func() bool { return control.IsListening(socket) })
	return control.NewClient(socket, time.Minute)
}

// visit returns what the page learns about a visitor.
func visit(t *testing.T, node *agenttest.Node, addr string) (answer control.VisitorAnswer) {
	t.Helper()
	visitor := control.Visitor{Address: netip.MustParseAddr(addr)}
	if err := pageClient(node).Post(t.Context(), "/v1/policy/visitor", visitor, &answer); err != nil {
		t.Errorf("visit from %s: %v", addr, err)
	}
	return answer
}

// visitUntilConfirmed is like visit, but repeats the visit if a busy peer has missed its deadline.
func visitUntilConfirmed(t *testing.T, node *agenttest.Node, addr string) (answer control.VisitorAnswer) {
	t.Helper()
	node.Await("the peer answers", func() bool {
		answer = visit(t, node, addr)
		return !answer.Unconfirmed
	})
	return answer
}

func TestPageShowsBlockThatOnlyPeerHas(t *testing.T) {
	t.Parallel()
	node, peer := startNodeWithFakePeer(t)
	prefix := netip.MustParsePrefix
	v4, v6, slash64 := prefix("198.18.0.1/32"), prefix("2001:db8:1:2::25/128"), prefix("2001:db8:1:2::/64")
	network := prefix("198.18.0.0/24")
	until := time.Now().Add(time.Hour).UTC().Truncate(time.Second)

	for name, tt := range map[string]struct {
		onPeer control.NodeBlock
		want   control.OwnBlock
	}{
		"address": {
			control.NodeBlock{Prefix: v4, Cause: block.Manual},
			control.OwnBlock{Source: v4, Stays: control.StaysByHand},
		},
		"network": {
			control.NodeBlock{Prefix: v4, Network: network, Cause: block.Dictionary, Until: until},
			control.OwnBlock{Source: v4, Network: network, Stays: control.StaysByHand},
		},
		"IPv6 client": {
			control.NodeBlock{Prefix: v6, Network: slash64, Cause: block.AuthBrute, Until: until},
			control.OwnBlock{Source: slash64, Stays: control.StaysLogins},
		},
		"listing of a /64": {
			control.NodeBlock{Prefix: v6, Network: slash64, Cause: block.DNSBL, Until: until},
			control.OwnBlock{Source: v6, Network: slash64, Stays: control.StaysByHand},
		},
	} {
		tt.onPeer.Reason = "of a secret comment"
		peer.response.Store(&cluster.BlockResponse{Blocks: []control.NodeBlock{tt.onPeer}})

		got := visitUntilConfirmed(t, node, tt.onPeer.Prefix.Addr().String())

		want := tt.want
		want.Blocked = true
		want.Cause = tt.onPeer.Cause
		want.Until = tt.onPeer.Until
		want.Contact = "help@example.net"
		wantEqual(t, name, got.OwnBlock, want, cmpopts.IgnoreFields(control.OwnBlock{}, "Now"))
		if got.Link == "" {
			t.Errorf("%s: the visitor gets no link", name)
		}
		if text, _ := json.Marshal(got); strings.Contains(string(text), "secret") {
			t.Errorf("%s: the answer reveals the peer's name or reason: %s", name, text)
		}
	}

	peer.response.Store(&cluster.BlockResponse{Passes: "it is off", Blocks: []control.NodeBlock{{Prefix: v4}}})
	if got := visitUntilConfirmed(t, node, v4.Addr().String()); got.Blocked || got.Link != "" {
		t.Errorf("with a peer that drops nothing, the answer is %+v, want no block and no link", got)
	}
}

func TestPageCombinesOwnBlockWithThatOfPeer(t *testing.T) {
	t.Parallel()
	const client = "198.18.0.1"
	node, peer := startNodeWithFakePeer(t)
	node.LogDictionaryAttack(client, 60)
	node.AwaitRule(client, block.RuleBlock)
	until := node.Why(client).Decision.Until
	awaitPage := func(what string, ok func(*control.OwnBlock) bool) {
		t.Helper()
		node.Await(what, func() bool {
			answer := visit(t, node, client)
			return ok(&answer.OwnBlock)
		})
	}
	blockOnPeer := func(cause block.Cause, until time.Time) {
		onPeer := control.NodeBlock{Prefix: netip.MustParsePrefix(client + "/32"), Cause: cause, Until: until}
		peer.response.Store(&cluster.BlockResponse{Blocks: []control.NodeBlock{onPeer}})
	}

	awaitPage("mail passes, because the peer does not enforce the block", func(b *control.OwnBlock) bool {
		return b.Blocked && b.Passes && !b.Unconfirmed
	})

	blockOnPeer(block.Dictionary, until.Add(time.Hour))
	awaitPage("the page has the details of this node, and the later expiry", func(b *control.OwnBlock) bool {
		return b.IsEnforced() && !b.Since.IsZero() && b.Until.Equal(until.Add(time.Hour))
	})

	blockOnPeer(block.Feed, until)
	awaitPage("the page has the cause of the only enforced block", func(b *control.OwnBlock) bool {
		return b.IsEnforced() && b.Cause == block.Feed
	})

	// The filter of a stopped agent keeps its blocks.
	peer.Close()
	if got := visit(t, node, client); !got.IsEnforced() {
		t.Errorf("with a stopped peer, the answer is %+v, want the shared block to be enforced", got)
	}
	if got := visit(t, node, "198.18.9.9"); !got.Unconfirmed || got.Blocked {
		t.Errorf("with a stopped peer, another visitor gets %+v, want an unconfirmed answer", got)
	}
}

func TestPageDoubtsOnlyPeersThatMayDrop(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	mx1, mx2 := c.Add(clusterPageConfig), c.Add(clusterPageConfig)
	c.AwaitMembers()
	wantDoubt := func(when string, node *agenttest.Node, want bool) {
		t.Helper()
		var policy control.Policy
		if err := pageClient(node).Get(t.Context(), "/v1/policy", nil, &policy); err != nil {
			t.Fatal(err)
		}
		wantEqual(t, when+": the policy says that nothing is blocked", policy.Passes, !want)
		wantEqual(t, when+": the answer is unconfirmed", visit(t, node, "198.18.0.1").Unconfirmed, want)
	}

	mx2.Stop()
	wantDoubt("stopped peer in a dry run", mx1, false)

	mx1.Stop()
	wantDoubt("peers that were never reached", c.Add(clusterPageConfig), true)
}

func TestPageLimitsRequestsToPeers(t *testing.T) {
	t.Parallel()
	const client, clients, requestsEach = "198.18.0.1", 8, 4
	const perSecond, burst = 25, 10
	node, peer := startNodeWithFakePeer(t)
	node.Block(client)
	request := control.TokenRequest{Token: strings.TrimPrefix(node.Why(client).Page, pageURL)}

	page := pageClient(node)
	before := peer.requests.Load()
	start := time.Now()
	var visitors sync.WaitGroup
	for range clients {
		visitors.Go(func() {
			for range requestsEach {
				if err := page.Post(t.Context(), "/v1/own-block", request, new(any)); err != nil {
					t.Errorf("view of the link: %v", err)
				}
			}
		})
	}
	visitors.Wait()

	// A busy peer makes the node repeat a request, but does not count the first attempt.
	got := peer.requests.Load() - before
	limit := burst + int64(perSecond*time.Since(start).Seconds()) + 1
	if got == 0 || got > limit {
		t.Errorf("the peer has answered %d requests, want between 1 and %d", got, limit)
	}
}
