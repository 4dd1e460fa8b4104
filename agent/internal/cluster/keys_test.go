package cluster_test

import (
	"encoding/base64"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/daemon"
	"github.com/mxshield/mxshield/agent/internal/daemon/agenttest"
)

const otherKey = "IQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyA="

// A node with the wrong key neither sends nor receives entries. A node without a key works standalone, on loopback.
func TestNodeWithWrongKeyIsIsolated(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	a, b := c.Add(""), c.Add("")
	c.Key = otherKey
	wrongKey := c.Add("")
	c.Key = ""
	noKey := c.Add("")

	a.Block("198.18.0.1")
	wrongKey.Block("198.18.0.2")
	noKey.Block("198.18.0.3")
	b.AwaitRule("198.18.0.1", block.RuleManualBlock)

	// The nodes have tried to connect to each other, but none has received another node's entries.
	for _, node := range []*agenttest.Node{wrongKey, noKey} {
		node.Await("no peer is reachable", func() bool {
			status := node.Status().Cluster
			return status.Peers > 0 && status.Alive == 0
		})
	}

	for _, node := range c.Nodes {
		if got := listEntries(t, node); len(got) != 1 {
			t.Errorf("%s has the entries %v, want only its own", node.Name, got)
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
	a, b := c.Add(""), c.Add("")
	a.Await("b is alive", func() bool { return a.Status().Cluster.Alive == 1 })
	keys := listKeys(a)
	if len(keys) != 1 || !keys[0].Used {
		t.Fatalf("keys at the start = %+v, want one key in use", keys)
	}
	oldID := keys[0].ID
	removeOld := control.KeyRequest{Do: "remove", ID: oldID}

	// Add the new key on one node. It cannot be used until the other has it too.
	changeKey(a, control.KeyRequest{Do: "add", Key: otherKey})
	keys = listKeys(a)
	if len(keys) != 2 || keys[1].Used || !slices.Equal(keys[1].Missing, []string{"mx2"}) {
		t.Fatalf("keys after adding one = %+v, want a second, unused key that mx2 lacks", keys)
	}
	newID := keys[1].ID
	useNew := control.KeyRequest{Do: "use", ID: newID}

	thirdKey := base64.StdEncoding.EncodeToString([]byte("a third one, of 32 bytes length!"))
	wantKeyChangeRejected(t, a, control.KeyRequest{Do: "add", Key: thirdKey}, "two keys")
	wantKeyChangeRejected(t, a, useNew, "mx2")
	mustReject(t, a, "/v1/cluster/key", removeOld)
	mustReject(t, a, "/v1/cluster/key", control.KeyRequest{Do: "use", ID: "ffffffff"})

	// One node encrypts with the new key, and one with the old.
	changeKey(b, control.KeyRequest{Do: "add", Key: otherKey})
	awaitKeyOnAllNodes(a, newID)
	changeKey(a, useNew)
	a.Block("198.18.0.1")
	b.Block("198.18.0.2")
	c.AwaitRule("198.18.0.1", block.RuleManualBlock)
	c.AwaitRule("198.18.0.2", block.RuleManualBlock)
	wantKeyChangeRejected(t, a, removeOld, "mx2")

	// Both use the new key. Removing the old one at once requires force.
	awaitKeyOnAllNodes(b, newID)
	changeKey(b, useNew)
	a.Await("b uses the key", func() bool { return slices.Contains(keyByID(a, newID).UsedBy, "mx2") })
	wantKeyChangeRejected(t, a, removeOld, "in use very recently")
	for _, node := range c.Nodes {
		changeKey(node, control.KeyRequest{Do: "remove", ID: oldID, Force: true})
		got, err := os.ReadFile(node.Path("cluster.key"))
		if err != nil || string(got) != otherKey+"\n" {
			t.Errorf("the key file of %s has %q (error %v), want only the new key", node.Name, got, err)
		}
	}

	b.Stop()
	b.Start() // restart with the updated key file
	b.Block("198.18.0.3")
	c.AwaitRule("198.18.0.3", block.RuleManualBlock)
}

func TestUnusableKeyDoesNotStopProtection(t *testing.T) {
	t.Parallel()
	for hint, corrupt := range map[string]func(path string) error{
		"chmod 600": func(path string) error { return os.Chmod(path, 0o644) },
		"copy the key file from an existing node": os.Remove,
		"invalid cluster key": func(path string) error {
			return os.WriteFile(path, []byte("changeme\n"), 0o600)
		},
	} {
		a := agenttest.NewCluster(t, daemon.Serve).Add("")
		a.Stop()
		cfg := a.Config()
		if err := corrupt(cfg.Cluster.KeyFile); err != nil {
			t.Fatal(err)
		}

		a.Serve(cfg)
		a.Await("warns: "+hint, func() bool { return a.HasWarning(hint) })
		a.LogDictionaryAttack("198.18.0.1", 20)
		a.AwaitRule("198.18.0.1", block.RuleBlock)
	}
}
