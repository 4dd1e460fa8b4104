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
	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// TestClusterRecoversFromKillOfAnyTwoNodes kills each pair of nodes with SIGKILL, right after one of them has made a
// block. Their filters keep dropping while the agents are down. After a restart they still have their own entries and
// receive those that they missed.
func TestClusterRecoversFromKillOfAnyTwoNodes(t *testing.T) {
	testenv.Require(t, testenv.Long)
	c := newCluster(t, 5, 0, 0, "")
	for i := range c.nodes {
		for j := range i {
			c.runSubtest(fmt.Sprintf("mx%d and mx%d", j+1, i+1), func() { c.testKillTwoNodes(j, i) })
		}
	}
}

var sourcePool = lab.Sources(lab.Attack4, 60_000)[1000:] // addresses that nextSources hands out

// nextSources returns n addresses that the test has not used yet, each in a different network.
func (c *cluster) nextSources(n int) (list []netip.Addr) {
	for range n {
		list = append(list, sourcePool[c.sourcesUsed*311%len(sourcePool)])
		c.sourcesUsed++
	}
	return list
}

func (c *cluster) testKillTwoNodes(i, j int) {
	dead := []*rig{c.nodes[i], c.nodes[j]}
	var alive []*rig
	for _, r := range c.nodes {
		if !slices.Contains(dead, r) {
			alive = append(alive, r)
		}
	}
	src := c.nextSources(5)
	known := src[0]
	unblocked := src[1]
	lastBlock := src[2]
	missed := src[3]
	kept := src[4]
	for _, a := range []netip.Addr{known, unblocked} {
		dead[0].mustCtl("block", a.String())
	}
	dead[1].mustCtl("block", kept.String())
	c.awaitDropping(c.nodes, true, known, unblocked, kept)
	// This block is acknowledged, so it must not be lost, but it may not have reached the peers before the kill.
	dead[0].mustCtl("block", lastBlock.String())
	for _, r := range dead {
		r.kill()
	}
	alive[0].mustCtl("unblock", unblocked.String())
	alive[1].mustCtl("block", missed.String())
	c.awaitDropStates(dead, map[netip.Addr]bool{known: true, unblocked: true, kept: true, missed: false})
	c.awaitDropping(dead[:1], true, lastBlock)
	c.startAll(dead...)
	c.awaitMembership(c.nodes...)
	c.awaitConvergence(c.nodes...)
	c.awaitDropStates(c.nodes, map[netip.Addr]bool{known: true, unblocked: false, lastBlock: true, missed: true, kept: true})
}

// TestClusterKeyRotationLosesNoBlocks rotates the cluster key while all nodes are making blocks. No block may be lost
// and no message rejected, and afterwards a node with only the old key cannot join.
func TestClusterKeyRotationLosesNoBlocks(t *testing.T) {
	testenv.Require(t, testenv.Long)
	c := newCluster(t, 5, 0, 0, "")
	for _, r := range c.nodes { // there is no root helper to write the files
		if err := os.Chown(filepath.Join(r.dir, "cluster.key"), agentUID, agentUID); err != nil {
			t.Fatal(err)
		}
	}

	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	// Each node makes blocks continuously during the rotation.
	blocked := make([][]netip.Addr, len(c.nodes))
	var writers sync.WaitGroup
	for i, r := range c.nodes {
		writers.Go(func() {
			for n := 0; ctx.Err() == nil; n++ {
				a := netip.AddrFrom4([4]byte{20, byte(i), byte(n >> 8), byte(n)})
				var done control.Done
				err := r.client().Post(t.Context(), "/v1/block", control.BlockRequest{Prefix: a.String()}, &done)
				if err != nil {
					t.Errorf("%s: block %s: %v", r.host.Name(), a, err)
					return
				}
				blocked[i] = append(blocked[i], a)
				time.Sleep(20 * time.Millisecond)
			}
		})
	}
	refusedBefore := c.rejectedMessageCounts()
	old := ctlJSON[control.Keys](c.nodes[0], "cluster", "key", "list").Keys[0].ID
	file := filepath.Join(c.dir, "new.key")
	if err := os.WriteFile(file, []byte(newKey(t)), 0o600); err != nil {
		t.Fatal(err)
	}
	c.nodes[0].mustCtl("cluster", "key", "add", file)
	var fresh string
	for _, k := range ctlJSON[control.Keys](c.nodes[0], "cluster", "key", "list").Keys {
		if k.ID != old {
			fresh = k.ID
		}
	}
	if fresh == "" {
		t.Fatal("the added key is not listed")
	}
	if out, code := c.nodes[0].ctl("cluster", "key", "use", fresh); code == 0 || !strings.Contains(out, "mx5") {
		t.Errorf("a key that no peer has can be activated: exit %d\n%s", code, out)
	}
	for _, r := range c.nodes[1:] {
		r.mustCtl("cluster", "key", "add", file)
	}
	step := func(do, id string) {
		for _, r := range c.nodes {
			c.eventually(fmt.Sprintf("%s may %s %s", r.host.Name(), do, id), func() bool {
				_, code := r.ctl("cluster", "key", do, id)
				return code == 0
			})
		}
	}
	step("use", fresh)
	step("remove", old)
	stop()
	writers.Wait()
	if now := c.rejectedMessageCounts(); !slices.Equal(now, refusedBefore) {
		t.Errorf("messages were rejected during the rotation: %v, before %v", now, refusedBefore)
	}
	all := c.awaitConvergence(c.nodes...)
	n := 0
	for i, list := range blocked {
		for _, a := range list {
			n++
			if !slices.ContainsFunc(all, func(e block.Entry) bool {
				return e.Origin == c.nodes[i].host.Name() && e.Prefix == netip.PrefixFrom(a, 32) && e.Kind == block.Block
			}) {
				t.Errorf("lost: %s of %s", a, c.nodes[i].host.Name())
			}
		}
	}
	t.Logf("%d blocks, none lost", n)
	for _, r := range c.nodes {
		keys := ctlJSON[control.Keys](r, "cluster", "key", "list").Keys
		if len(keys) != 1 || keys[0].ID != fresh || !keys[0].Used || len(keys[0].UsedBy) != len(c.nodes) {
			t.Errorf("%s: %+v", r.host.Name(), keys)
		}
	}
	// The key files were updated too, so a restarted node rejoins. A node whose file has only the old key cannot.
	c.nodes[1].kill()
	c.nodes[1].start()
	c.awaitMembership(c.nodes...)
	c.nodes[4].kill()
	if err := os.WriteFile(filepath.Join(c.nodes[4].dir, "cluster.key"), []byte(c.key), 0o600); err != nil {
		t.Fatal(err)
	}
	c.nodes[4].start()
	c.eventually("the node with the old key no longer counts as alive", func() bool {
		return c.nodes[0].tryStatus().Cluster.Alive == 3
	})
	if k := c.nodes[4].tryStatus().Cluster; k == nil || k.Alive != 0 {
		t.Errorf("the node with the old key has peers: %+v", k)
	}
}

// rejectedMessageCounts returns, for each node, the number of messages that none of its keys could decrypt.
func (c *cluster) rejectedMessageCounts() (list []uint64) {
	c.t.Helper()
	for _, r := range c.nodes {
		list = append(list, ctlJSON[control.Peers](r, "peers").Counters["refused"])
	}
	return list
}

// testUnauthorizedHosts checks that a host with a wrong key and a host without a key can neither send entries to the
// cluster nor receive any.
func (c *cluster) testUnauthorizedHosts() {
	t := c.t
	members := slices.Clone(c.nodes)
	src := c.nextSources(4)
	wrong := c.addNode(newKey(t), "", noLogConfig)
	none := c.addNode("", "  bind: 127.0.0.1:7946\n", noLogConfig)
	defer func() {
		for _, r := range []*rig{wrong, none} {
			r.kill()
		}
		c.nodes = members
	}()
	before := c.awaitConvergence(members...)
	c.startAll(wrong, none)
	wrong.mustCtl("block", src[0].String())
	none.mustCtl("block", src[1].String())
	members[len(members)-1].mustCtl("block", src[2].String())
	c.awaitDropping(members, true, src[2])
	c.eventually("both seed nodes have rejected the host with the wrong key", func() bool {
		return ctlJSON[control.Peers](members[0], "peers").Counters["refused"] > 0 && ctlJSON[control.Peers](members[1], "peers").Counters["refused"] > 0
	})
	members[0].mustCtl("block", src[3].String())
	c.awaitDropping(members, true, src[3])
	all := c.awaitConvergence(members...)
	if len(all) != len(before)+2 || slices.ContainsFunc(all, func(e block.Entry) bool {
		return e.Origin == wrong.host.Name() || e.Origin == none.host.Name()
	}) {
		t.Errorf("the members have %d entries, before %d: %+v", len(all), len(before), all[len(all)-1])
	}
	for i, r := range []*rig{wrong, none} {
		e := r.replicatedEntries()
		if k := r.tryStatus().Cluster; len(e) != 1 || e[0].Origin != r.host.Name() || k == nil || k.Alive != 0 || k.Learned != 0 {
			t.Errorf("%s has received data from the cluster: %+v %+v", r.host.Name(), k, e)
		}
		c.awaitDropStates([]*rig{r}, map[netip.Addr]bool{src[i]: true, src[1-i]: false, src[2]: false, src[3]: false})
	}
	c.awaitDropping(members, false, src[0], src[1])
	for _, r := range members {
		for _, m := range ctlJSON[control.Peers](r, "peers").Members {
			if m.Name == wrong.host.Name() || m.Name == none.host.Name() {
				t.Errorf("%s lists %+v", r.host.Name(), m)
			}
		}
	}
	// An agent that has no key and is not bound to loopback protects only its own host and opens no cluster port.
	none.kill()
	none.writeConfig("cluster: {name: mx9, peers: [192.0.2.25]}\n" + noLogConfig)
	none.start()
	c.eventually("the agent warns about the missing key", func() bool {
		return strings.Contains(strings.Join(none.tryStatus().Warnings, "\n"), "key_file is missing")
	})
	if s := none.status(); s.Cluster != nil || len(s.Interfaces) == 0 {
		t.Errorf("cluster %+v, interfaces %v", s.Cluster, s.Interfaces)
	}
	c.awaitDropping([]*rig{none}, true, src[1])
}
