package cluster_test

import (
	"encoding/base64"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
)

// otherKey is a valid cluster key that differs from the one that the nodes start with.
const otherKey = "IQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyA="

// A node with the wrong key neither sends nor receives entries. A node without a key works standalone, on loopback.
func TestNodeWithWrongKeyIsIsolated(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	mx1, mx2 := c.Add(defaultConfig), c.Add(defaultConfig)
	c.Key = otherKey // applies to the nodes that are added afterwards
	wrongKey := c.Add(defaultConfig)
	c.Key = ""
	noKey := c.Add(defaultConfig)

	mx1.Block("198.18.0.1")
	wrongKey.Block("198.18.0.2")
	noKey.Block("198.18.0.3")
	mx2.AwaitRule("198.18.0.1", block.RuleManualBlock)

	// The nodes have tried to connect to each other, but none has received another node's entries.
	for _, node := range []*agenttest.Node{wrongKey, noKey} {
		node.Await("no peer is reachable", func() bool {
			status := node.Status().Cluster
			return status.Peers > 0 && status.Alive == 0
		})
	}

	// Each node has one entry: mx2 that of mx1, and the others their own.
	for _, node := range c.Nodes {
		if got := listEntries(t, node); len(got) != 1 {
			t.Errorf("%s has the entries %v, want exactly one", node.Name, got)
		}
	}
}

func listKeys(node *agenttest.Node) []control.Key {
	var keys control.Keys
	node.Get("/v1/cluster/keys", nil, &keys)
	return keys.Keys
}

func keyByID(node *agenttest.Node, id string) control.Key {
	for _, key := range listKeys(node) {
		if key.ID == id {
			return key
		}
	}
	return control.Key{}
}

func changeKey(node *agenttest.Node, req control.KeyRequest) {
	node.Post("/v1/cluster/key", req, new(control.Done))
}

// wantKeyChangeRejected checks that the node rejects the request with an error that contains wantText.
func wantKeyChangeRejected(t *testing.T, node *agenttest.Node, req control.KeyRequest, wantText string) {
	t.Helper()
	if got := mustReject(t, node, "/v1/cluster/key", req); !strings.Contains(got.Text, wantText) {
		t.Errorf("key %s was rejected with %q, want an error that contains %q", req.Do, got.Text, wantText)
	}
}

// awaitKeyOnAllNodes waits until the node has the key, and knows that its peers have it.
func awaitKeyOnAllNodes(node *agenttest.Node, id string) {
	node.Await("all nodes have the key", func() bool {
		key := keyByID(node, id)
		return key.Held && len(key.Missing) == 0
	})
}

// The cluster key is rotated while entries are being replicated. The agent rejects each step that comes too early.
func TestKeyRotationKeepsReplicating(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	mx1, mx2 := c.Add(defaultConfig), c.Add(defaultConfig)
	c.AwaitMembers() // a node that knows no peer yet does not repeat a lost announcement of its keys
	keys := listKeys(mx1)
	if len(keys) != 1 || !keys[0].Used {
		t.Fatalf("keys at the start = %+v, want one key in use", keys)
	}
	oldID := keys[0].ID
	removeOld := control.KeyRequest{Do: "remove", ID: oldID}

	// Add the new key on one node. It cannot be used until the other has it too.
	changeKey(mx1, control.KeyRequest{Do: "add", Key: otherKey})
	keys = listKeys(mx1)
	if len(keys) != 2 || keys[1].Used || !slices.Equal(keys[1].Missing, []string{"mx2"}) {
		t.Fatalf("keys after adding one = %+v, want a second, unused key that mx2 lacks", keys)
	}
	newID := keys[1].ID
	useNew := control.KeyRequest{Do: "use", ID: newID}

	thirdKey := base64.StdEncoding.EncodeToString([]byte("a third one, of 32 bytes length!"))
	wantKeyChangeRejected(t, mx1, control.KeyRequest{Do: "add", Key: thirdKey}, "two keys")
	wantKeyChangeRejected(t, mx1, useNew, "mx2")
	mustReject(t, mx1, "/v1/cluster/key", removeOld)
	mustReject(t, mx1, "/v1/cluster/key", control.KeyRequest{Do: "use", ID: "ffffffff"}) // no such key

	// One node encrypts with the new key, and one with the old.
	changeKey(mx2, control.KeyRequest{Do: "add", Key: otherKey})
	awaitKeyOnAllNodes(mx1, newID)
	changeKey(mx1, useNew)
	mx1.Block("198.18.0.1")
	mx2.Block("198.18.0.2")
	c.AwaitRule("198.18.0.1", block.RuleManualBlock)
	c.AwaitRule("198.18.0.2", block.RuleManualBlock)
	wantKeyChangeRejected(t, mx1, removeOld, "mx2")

	// Both use the new key. Removing the old one at once requires force.
	awaitKeyOnAllNodes(mx2, newID)
	changeKey(mx2, useNew)
	mx1.Await("mx2 uses the key", func() bool { return slices.Contains(keyByID(mx1, newID).UsedBy, "mx2") })
	wantKeyChangeRejected(t, mx1, removeOld, "in use very recently")
	for _, node := range c.Nodes {
		changeKey(node, control.KeyRequest{Do: "remove", ID: oldID, Force: true})
		got, err := os.ReadFile(node.Path("cluster.key"))
		if err != nil || string(got) != otherKey+"\n" {
			t.Errorf("the key file of %s has %q (error %v), want only the new key", node.Name, got, err)
		}
	}

	mx2.Stop()
	mx2.Start() // restart with the updated key file
	mx2.Block("198.18.0.3")
	c.AwaitRule("198.18.0.3", block.RuleManualBlock)
}

// A node that cannot use its key file warns with a remedy, and still blocks attackers.
func TestUnusableKeyDoesNotStopProtection(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		name        string
		damage      func(keyFile string) error
		wantWarning string
	}{
		{
			name:        "world-readable",
			damage:      func(keyFile string) error { return os.Chmod(keyFile, 0o644) },
			wantWarning: "chmod 600",
		},
		{
			name:        "missing",
			damage:      os.Remove,
			wantWarning: "copy the key file from an existing node",
		},
		{
			name:        "invalid",
			damage:      func(keyFile string) error { return os.WriteFile(keyFile, []byte("changeme\n"), 0o600) },
			wantWarning: "invalid cluster key",
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			node := agenttest.NewCluster(t, daemon.Serve).Add(defaultConfig)
			node.Stop()
			cfg := node.Config()
			if err := tt.damage(cfg.Cluster.KeyFile); err != nil {
				t.Fatal(err)
			}

			node.Serve(cfg)
			node.Await("warns: "+tt.wantWarning, func() bool { return node.HasWarning(tt.wantWarning) })
			node.LogDictionaryAttack("198.18.0.1", enoughToBlock)
			node.AwaitRule("198.18.0.1", block.RuleBlock)
		})
	}
}
