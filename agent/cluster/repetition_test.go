package cluster_test

import (
	"slices"
	"testing"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
)

func postChange(n *agenttest.Node, path string, request any) (changed bool) {
	var done control.Done
	n.Post(path, request, &done)
	return *done.Changed
}

// stampsOf returns the sorted timestamps of the entries that cover the client.
func stampsOf(n *agenttest.Node, client string) (stamps []block.Stamp) {
	for _, e := range n.Why(client).Entries {
		stamps = append(stamps, e.Stamp)
	}
	slices.Sort(stamps)
	return stamps
}

// Configuration management runs the same command on every node.
func TestRepetitionOnAnotherNodeIsNoChange(t *testing.T) {
	t.Parallel()
	const network, client = "198.18.5.0/24", "198.18.5.7"
	c := newClusterWithPartner(t)
	mx1, mx2 := c.Add(defaultConfig), c.Add(defaultConfig)
	c.AwaitMembers()

	blockNetwork := control.BlockRequest{Prefix: network, For: "forever"}
	for _, step := range []struct {
		path     string
		request  any
		affected string
		rule     block.Rule
	}{
		{"/v1/block", blockNetwork, client, block.RuleManualBlock},
		{"/v1/unblock", control.UnblockRequest{Prefixes: []string{client}}, client, block.RuleCleared},
		{"/v1/block", blockNetwork, client, block.RuleManualBlock},
		{"/v1/allow", control.BlockRequest{Prefix: client}, client, block.RuleManualAllow},
		{"/v1/allow", control.BlockRequest{Prefix: "spf:partner.test"}, partnerServer, block.RuleSender},
	} {
		if !postChange(mx1, step.path, step.request) {
			t.Errorf("%s %+v is no change, want one", step.path, step.request)
		}
		c.AwaitRule(step.affected, step.rule)

		for _, n := range []*agenttest.Node{mx1, mx2} {
			if postChange(n, step.path, step.request) {
				t.Errorf("the repetition of %s %+v on %s is a change, want none", step.path, step.request, n.Name)
			}
		}

		// A repetition is stored too, and must not arrive after the next step.
		mx1.Await("the nodes agree", func() bool { return slices.Equal(stampsOf(mx1, client), stampsOf(mx2, client)) })
	}
}

func TestUnblockOfBlockOnPeerIsChange(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	mx1 := c.NewNode(defaultConfig)
	mx1.ShareBlocks = new(false)
	mx1.Start()
	mx2 := c.Add(defaultConfig)
	c.AwaitMembers()
	mx1.LogDictionaryAttack(partnerServer, enoughToBlock)
	mx1.AwaitRule(partnerServer, block.RuleBlock)

	unblock := control.UnblockRequest{Prefixes: []string{partnerServer}}
	if !postChange(mx2, "/v1/unblock", unblock) {
		t.Error("the unblock is no change, want one")
	}
	if postChange(mx2, "/v1/unblock", unblock) {
		t.Error("its repetition is a change, want none")
	}
}

func TestSharedAllowIsRemovedBesideConfigEntry(t *testing.T) {
	t.Parallel()
	const office = "198.18.6.0/28"
	c := agenttest.NewCluster(t, daemon.Serve)
	mx1, mx2 := c.Add(defaultConfig+"allow: ["+office+"]\n"), c.Add(defaultConfig)
	c.AwaitMembers()
	request := control.BlockRequest{Prefix: office}
	postChange(mx1, "/v1/allow", request)
	mx2.AwaitRule(office, block.RuleManualAllow)

	var done control.Done
	mx1.Post("/v1/disallow", request, &done)
	if open := done.Results[0].Open; len(open) != 1 || open[0].Prefix.String() != office {
		t.Errorf("the remaining entries are %v, want that of the config", open)
	}
	mx2.AwaitRule(office, block.RuleNone)

	if err := mx1.Client().Post(t.Context(), "/v1/disallow", request, &done); err == nil {
		t.Error("the entry of the config was removed, want an error")
	}
}
