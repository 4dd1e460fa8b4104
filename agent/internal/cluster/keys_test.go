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
	for _, x := range []*agenttest.Node{wrongKey, noKey} {
		x.Await("no peer is reachable", func() bool {
			k := x.Status().Cluster
			return k.Peers > 0 && k.Alive == 0
		})
	}
	for _, x := range c.Nodes {
		if l := listEntries(t, x); len(l) != 1 {
			t.Errorf("%s has %d entries: %v", x.Name, len(l), l)
		}
	}
}

func keyByID(t *testing.T, a *agenttest.Node, id string) (k control.Key) {
	t.Helper()
	var keys control.Keys
	a.Get("/v1/cluster/keys", nil, &keys)
	for _, k := range keys.Keys {
		if k.ID == id {
			return k
		}
	}
	return k
}

// The cluster key is rotated while entries are being replicated. The agent rejects each step that comes too early.
func TestKeyRotationKeepsReplicating(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	a, b := c.Add(""), c.Add("")
	var done control.Done
	var keys control.Keys
	a.Await("b is alive", func() bool { return a.Status().Cluster.Alive == 1 })
	a.Get("/v1/cluster/keys", nil, &keys)
	if len(keys.Keys) != 1 || !keys.Keys[0].Used {
		t.Fatalf("%+v", keys)
	}
	old := keys.Keys[0].ID
	a.Post("/v1/cluster/key", control.KeyRequest{Do: "add", Key: otherKey}, &done)
	a.Get("/v1/cluster/keys", nil, &keys)
	if len(keys.Keys) != 2 || keys.Keys[1].Used || !slices.Equal(keys.Keys[1].Missing, []string{"mx2"}) {
		t.Fatalf("%+v", keys)
	}
	id := keys.Keys[1].ID
	if e := mustReject(t, a, "/v1/cluster/key", control.KeyRequest{Do: "add", Key: base64.StdEncoding.EncodeToString([]byte("a third one, of 32 bytes length!"))}); !strings.Contains(e.Text, "two keys") {
		t.Error(e)
	}
	if e := mustReject(t, a, "/v1/cluster/key", control.KeyRequest{Do: "use", ID: id}); !strings.Contains(e.Text, "mx2") {
		t.Error(e)
	}
	mustReject(t, a, "/v1/cluster/key", control.KeyRequest{Do: "remove", ID: old})
	mustReject(t, a, "/v1/cluster/key", control.KeyRequest{Do: "use", ID: "ffffffff"})
	b.Post("/v1/cluster/key", control.KeyRequest{Do: "add", Key: otherKey}, &done)
	a.Await("b has the key", func() bool { return keyByID(t, a, id).Held && len(keyByID(t, a, id).Missing) == 0 })
	a.Post("/v1/cluster/key", control.KeyRequest{Do: "use", ID: id}, &done)
	a.Block("198.18.0.1") // one node encrypts with the new key, and one with the old
	b.Block("198.18.0.2")
	c.AwaitRule("198.18.0.1", block.RuleManualBlock)
	c.AwaitRule("198.18.0.2", block.RuleManualBlock)
	if e := mustReject(t, a, "/v1/cluster/key", control.KeyRequest{Do: "remove", ID: old}); !strings.Contains(e.Text, "mx2") {
		t.Error(e)
	}
	b.Await("all nodes have the key", func() bool {
		return keyByID(t, b, id).Held && len(keyByID(t, b, id).Missing) == 0
	})
	b.Post("/v1/cluster/key", control.KeyRequest{Do: "use", ID: id}, &done)
	a.Await("b uses the key", func() bool { return slices.Contains(keyByID(t, a, id).UsedBy, "mx2") })
	if e := mustReject(t, a, "/v1/cluster/key", control.KeyRequest{Do: "remove", ID: old}); !strings.Contains(e.Text, "in use very recently") {
		t.Error(e)
	}
	for _, x := range c.Nodes {
		x.Post("/v1/cluster/key", control.KeyRequest{Do: "remove", ID: old, Force: true}, &done)
		b, err := os.ReadFile(x.Path("cluster.key"))
		if err != nil || string(b) != otherKey+"\n" {
			t.Errorf("%s: %q, %v", x.Name, b, err)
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
		"invalid cluster key":                     func(path string) error { return os.WriteFile(path, []byte("changeme\n"), 0o600) },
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
