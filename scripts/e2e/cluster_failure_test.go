//go:build linux

package e2e

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// TestClusterRecoversFromKillOfAnyTwoNodes kills each pair of nodes with SIGKILL, right after one of them has made a
// block. Their filters keep dropping while the agents are down. After a restart they still have their own entries and
// receive those that they missed.
func TestClusterRecoversFromKillOfAnyTwoNodes(t *testing.T) {
	testenv.Require(t, testenv.Long)
	c := startCluster(t, clusterOptions{nodes: 5})
	for i := range c.nodes {
		for j := range i {
			c.runSubtest(fmt.Sprintf("mx%d and mx%d", j+1, i+1), func() { c.testKillTwoNodes(j, i) })
		}
	}
}

// testKillTwoNodes kills the nodes with the indexes i and j, changes blocks on the others, and restarts the two.
func (c *cluster) testKillTwoNodes(i, j int) {
	dead := []*rig{c.nodes[i], c.nodes[j]}
	var alive []*rig
	for _, r := range c.nodes {
		if !slices.Contains(dead, r) {
			alive = append(alive, r)
		}
	}

	src := c.nextSources(5)
	known := src[0]     // blocked by the first of the killed nodes
	unblocked := src[1] // likewise, and unblocked while that node is down
	lastBlock := src[2] // blocked by that node just before it is killed
	missed := src[3]    // blocked while both nodes are down
	kept := src[4]      // blocked by the second of the killed nodes

	for _, a := range []netip.Addr{known, unblocked} {
		dead[0].mustCtl("block", a.String())
	}
	dead[1].mustCtl("block", kept.String())
	c.awaitDropped(c.nodes, known, unblocked, kept)

	// This block is acknowledged, so it must not be lost, but it may not have reached the peers before the kill.
	dead[0].mustCtl("block", lastBlock.String())
	for _, r := range dead {
		r.kill()
	}

	// While the agents are down, their filters keep the old state.
	alive[0].mustCtl("unblock", unblocked.String())
	alive[1].mustCtl("block", missed.String())
	c.awaitDropStates(dead, map[netip.Addr]bool{known: true, unblocked: true, kept: true, missed: false})
	c.awaitDropped(dead[:1], lastBlock)

	// After a restart, all nodes have all changes.
	c.startAll(dead...)
	c.awaitMembership(c.nodes...)
	c.awaitConvergence(c.nodes...)
	c.awaitDropStates(c.nodes, map[netip.Addr]bool{
		known: true, unblocked: false, lastBlock: true, missed: true, kept: true,
	})
}

// TestClusterKeyRotationLosesNoBlocks rotates the cluster key while all nodes are making blocks. No block may be lost
// and no message rejected, and afterwards a node with only the old key cannot join.
func TestClusterKeyRotationLosesNoBlocks(t *testing.T) {
	testenv.Require(t, testenv.Long)
	c := startCluster(t, clusterOptions{nodes: 5})

	// The agents must be able to write their key files, because there is no root helper.
	for _, r := range c.nodes {
		mustSucceed(t, os.Chown(filepath.Join(r.dir, "cluster.key"), agentUID, agentUID))
	}

	// Each node makes blocks continuously during the rotation.
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	blocked := make([][]netip.Addr, len(c.nodes))
	var writers sync.WaitGroup
	for i, r := range c.nodes {
		writers.Go(func() { blocked[i] = r.blockContinuously(ctx, byte(i)) })
	}

	rejectedBefore := c.rejectedMessageCounts()
	newID := c.rotateKey()
	stop()
	writers.Wait()

	// No message was rejected, and no block was lost.
	if got := c.rejectedMessageCounts(); !slices.Equal(got, rejectedBefore) {
		t.Errorf("counts of rejected messages are %v after the rotation, want %v as before", got, rejectedBefore)
	}
	entries := c.awaitConvergence(c.nodes...)
	total := 0
	for i, addrs := range blocked {
		origin := c.nodes[i].host.Name()
		total += len(addrs)
		for _, a := range addrs {
			isBlock := func(e block.Entry) bool {
				return e.Origin == origin && e.Prefix == netip.PrefixFrom(a, 32) && e.Kind == block.Block
			}
			if !slices.ContainsFunc(entries, isBlock) {
				t.Errorf("the block of %s that %s made was lost", a, origin)
			}
		}
	}
	t.Logf("%d blocks were made", total)

	// All nodes use only the new key.
	for _, r := range c.nodes {
		keys := r.listKeys().Keys
		if len(keys) != 1 || keys[0].ID != newID {
			t.Errorf("%s has the keys %+v, want only %s", r.host.Name(), keys, newID)
		} else if !keys[0].Used || len(keys[0].UsedBy) != len(c.nodes) {
			t.Errorf("%s has the key %+v, want it to be used by all nodes", r.host.Name(), keys[0])
		}
	}

	// The key files were updated too, so a restarted node rejoins.
	c.nodes[1].kill()
	c.nodes[1].start()
	c.awaitMembership(c.nodes...)

	// A node whose file has only the old key cannot.
	c.nodes[4].kill()
	if err := os.WriteFile(filepath.Join(c.nodes[4].dir, "cluster.key"), []byte(c.key), 0o600); err != nil {
		t.Fatal(err)
	}
	c.nodes[4].start()
	c.eventually("the node with the old key no longer counts as alive", func() bool {
		const remainingPeers = 3 // five nodes, less this one and the one with the old key
		return c.nodes[0].tryStatus().Cluster.Alive == remainingPeers
	})
	if status := c.nodes[4].tryStatus().Cluster; status == nil || status.Alive != 0 {
		t.Errorf("the node with the old key has the cluster status %+v, want no live peer", status)
	}
}

// blockContinuously blocks a new address in 20.network.0.0/16 every 20 ms until ctx is canceled. It returns the
// addresses whose blocks the agent has acknowledged.
func (r *rig) blockContinuously(ctx context.Context, network byte) (blocked []netip.Addr) {
	for n := 0; ctx.Err() == nil; n++ {
		a := netip.AddrFrom4([4]byte{20, network, byte(n >> 8), byte(n)})
		request := control.BlockRequest{Prefix: a.String()}
		if err := r.client().Post(r.t.Context(), "/v1/block", request, new(control.Done)); err != nil {
			r.t.Errorf("%s: block %s: %v", r.host.Name(), a, err)
			return blocked
		}
		blocked = append(blocked, a)
		time.Sleep(20 * time.Millisecond)
	}
	return blocked
}

func (r *rig) listKeys() control.Keys {
	r.t.Helper()
	return ctlJSON[control.Keys](r, "cluster", "key", "list")
}

// rotateKey replaces the key of a five-node cluster, and returns the ID of the new key.
func (c *cluster) rotateKey() (newID string) {
	t, first := c.t, c.nodes[0]
	oldID := first.listKeys().Keys[0].ID
	file := filepath.Join(c.dir, "new.key")
	if err := os.WriteFile(file, []byte(newKey(t)), 0o600); err != nil {
		t.Fatal(err)
	}

	// Add the key on one node, and find its ID.
	first.mustCtl("cluster", "key", "add", file)
	for _, k := range first.listKeys().Keys {
		if k.ID != oldID {
			newID = k.ID
		}
	}
	if newID == "" {
		t.Fatal("the added key is not listed")
	}

	// The key cannot be used until all peers have it.
	out, code := first.ctl("cluster", "key", "use", newID)
	if code == 0 {
		t.Error("cluster key use succeeded with a key that no peer has, want an error")
	}
	expectContains(t, "cluster key use", out, "mx5")
	for _, r := range c.nodes[1:] {
		r.mustCtl("cluster", "key", "add", file)
	}

	// A node rejects a step that is not safe yet, so each is retried.
	runOnAll := func(command, id string) {
		for _, r := range c.nodes {
			c.eventually(fmt.Sprintf("%s may %s %s", r.host.Name(), command, id), func() bool {
				_, code := r.ctl("cluster", "key", command, id)
				return code == 0
			})
		}
	}
	runOnAll("use", newID)
	runOnAll("remove", oldID)
	return newID
}

// rejectedMessageCount returns the number of messages that none of the node's keys could decrypt.
func (r *rig) rejectedMessageCount() uint64 {
	r.t.Helper()
	return ctlJSON[control.Peers](r, "peers").Counters["refused"]
}

// rejectedMessageCounts returns the rejectedMessageCount of each node.
func (c *cluster) rejectedMessageCounts() (list []uint64) {
	c.t.Helper()
	for _, r := range c.nodes {
		list = append(list, r.rejectedMessageCount())
	}
	return list
}

// testUnauthorizedHosts checks that a host with a wrong key and a host without a key can neither send entries to the
// cluster nor receive any.
func (c *cluster) testUnauthorizedHosts() {
	t := c.t
	members := slices.Clone(c.nodes)
	src := c.nextSources(4)
	byWrongKey, byNoKey := src[0], src[1] // the addresses that the unauthorized hosts block
	byMembers := src[2:]

	wrongKey := c.addNode(newKey(t), "", noLogConfig)
	noKey := c.addNode("", "  bind: 127.0.0.1:7946\n", noLogConfig)
	defer func() {
		for _, r := range []*rig{wrongKey, noKey} {
			r.kill()
		}
		c.nodes = members
	}()

	// The unauthorized hosts and the members make blocks.
	before := c.awaitConvergence(members...)
	c.startAll(wrongKey, noKey)
	wrongKey.mustCtl("block", byWrongKey.String())
	noKey.mustCtl("block", byNoKey.String())
	members[len(members)-1].mustCtl("block", byMembers[0].String())
	c.awaitDropped(members, byMembers[0])
	c.eventually("both seed nodes have rejected the host with the wrong key", func() bool {
		return members[0].rejectedMessageCount() > 0 && members[1].rejectedMessageCount() > 0
	})

	members[0].mustCtl("block", byMembers[1].String())
	c.awaitDropped(members, byMembers[1])

	// The members have only their own two new entries.
	isUnauthorized := func(name string) bool { return name == wrongKey.host.Name() || name == noKey.host.Name() }
	all := c.awaitConvergence(members...)
	if len(all) != len(before)+2 {
		t.Errorf("the members have %d entries, want %d", len(all), len(before)+2)
	}
	for _, e := range all {
		if isUnauthorized(e.Origin) {
			t.Errorf("the members accepted an entry from an unauthorized host: %+v", e)
		}
	}

	// Each unauthorized host has only its own entry.
	for _, r := range []*rig{wrongKey, noKey} {
		if entries := r.replicatedEntries(); len(entries) != 1 || entries[0].Origin != r.host.Name() {
			t.Errorf("%s has the entries %+v, want only its own", r.host.Name(), entries)
		}
		if status := r.tryStatus().Cluster; status == nil || status.Alive != 0 || status.Learned != 0 {
			t.Errorf("%s has the cluster status %+v, want no peer and nothing learned", r.host.Name(), status)
		}

		c.awaitDropStates([]*rig{r}, map[netip.Addr]bool{
			byWrongKey:   r == wrongKey,
			byNoKey:      r == noKey,
			byMembers[0]: false,
			byMembers[1]: false,
		})
	}

	// The members neither enforce the blocks of those hosts nor list them as peers.
	c.awaitNotDropped(members, byWrongKey, byNoKey)
	for _, r := range members {
		for _, m := range ctlJSON[control.Peers](r, "peers").Members {
			if isUnauthorized(m.Name) {
				t.Errorf("%s lists an unauthorized host as a member: %+v", r.host.Name(), m)
			}
		}
	}

	// An agent that has no key and is not bound to loopback protects only its own host and opens no cluster port.
	noKey.kill()
	noKey.writeConfig("cluster: {name: mx9, peers: [192.0.2.25]}\n" + noLogConfig)
	noKey.start()
	c.eventually("the agent warns about the missing key", func() bool {
		return strings.Contains(strings.Join(noKey.tryStatus().Warnings, "\n"), "key_file is missing")
	})
	status := noKey.status()
	if status.Cluster != nil {
		t.Errorf("the agent without a key has the cluster status %+v, want none", status.Cluster)
	}
	if len(status.Interfaces) == 0 {
		t.Error("the agent without a key protects no interface")
	}
	c.awaitDropped([]*rig{noKey}, byNoKey)
}
