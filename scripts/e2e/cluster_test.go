//go:build linux

package e2e

import (
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// TestClusterReplicatesBlocksDespiteFailures runs short scenarios on a five-node cluster: replication, a network
// partition, killed nodes and unauthorized hosts. Other tests run their long variants.
func TestClusterReplicatesBlocksDespiteFailures(t *testing.T) {
	runFirst(t)
	c := newCluster(t, 5, 2, 2, "")
	c.runSubtest("attacked on one, dropped on all", c.testBlockPropagation)
	c.runSubtest("partition", func() {
		apart := 2 * time.Second
		if testenv.Long.IsMet() {
			apart = time.Minute
		}
		c.testPartition(apart)
	})
	c.runSubtest("killed", func() { c.testKillTwoNodes(0, 1) }) // nodes 0 and 1 are the seed nodes in every config
	c.runSubtest("unauthorized hosts", c.testUnauthorizedHosts)
}

// testBlockPropagation checks that an attacker of the first node is dropped on the last one, and that an unblock on any
// node takes lasting effect on all of them.
func (c *cluster) testBlockPropagation() {
	t, ctx := c.t, c.t.Context()
	first := c.nodes[0]
	last := c.nodes[len(c.nodes)-1]
	src := []netip.Addr{lab.Sources(lab.Attack4, 1)[0], lab.Sources(lab.Attack6, 1)[0]}
	for _, a := range src {
		if last.isDropping(a) {
			t.Fatalf("%s is dropped before its attack", a)
		}
		stop := c.startProbing(a, last)
		lab.RunDictionaryAttack(ctx, c.topology.Net, a, first.smtpAddr(a), lab.DictionaryOptions{Talk: shortTimeouts, Recipients: 40})
		w := first.awaitBlock(a)
		c.awaitDropping(c.nodes, true, a)
		knocks := stop()[0]
		closed := lab.DroppedSince(knocks)
		if closed.IsZero() || w.Decision.By == nil {
			t.Fatalf("%s never started dropping (%d probes), or there is no block: %s", last.host.Name(), len(knocks), w.Words)
		}
		t.Logf("%s: %s dropped the first packet %s after the block was made on %s", a, last.host.Name(),
			closed.Sub(w.Decision.By.Stamp.Time()).Round(time.Millisecond), first.host.Name())
		for _, r := range c.nodes {
			w := r.why(a)
			if by := w.Decision.By; by == nil || by.Origin != "mx1" || by.Cause != block.Dictionary || w.Decision.Scope != block.ScopeMX {
				t.Errorf("%s: %s", r.host.Name(), w.Words)
			}
			if r != first && w.Evidence != nil && len(w.Evidence.Samples) > 0 {
				t.Errorf("%s has sample lines of another host: %q", r.host.Name(), w.Evidence.Samples)
			}
		}
	}
	for i, a := range src {
		if out := c.nodes[2+i].mustCtl("unblock", a.String()); !strings.Contains(out, "confirmed by 4 of 4 peers") {
			t.Errorf("unblock printed: %s", out)
		}
		c.awaitDropping(c.nodes, false, a)
		// The unblock also discards the evidence on the attacked node, so a few more events do not block the source
		// again.
		lab.RunDictionaryAttack(ctx, c.topology.Net, a, first.smtpAddr(a), lab.DictionaryOptions{Talk: shortTimeouts, Recipients: 3})
		first.awaitLogRead()
		if w := first.why(a); w.Decision.Drop || w.Decision.Rule != block.RuleCleared {
			t.Errorf("after the unblock: %s", w.Words)
		}
	}
	c.awaitConvergence(c.nodes...)
}

// testPartition splits the cluster into groups of two and three nodes for the given time. Both groups block, unblock
// and allow addresses, partly in conflict. After the partition heals, all nodes must agree, and an unblock must win
// over every automatic or earlier block.
func (c *cluster) testPartition(apart time.Duration) {
	t, ctx := c.t, c.t.Context()
	src := lab.Sources(lab.Attack4, 20)[4:]
	left := c.nodes[:2]
	right := c.nodes[2:]
	one := []int{0, 1}
	other := []int{2, 3, 4}
	// These blocks reach all nodes before the partition.
	for _, a := range src[:4] {
		c.nodes[3].mustCtl("block", a.String())
	}
	c.awaitDropping(c.nodes, true, src[:4]...)
	if err := c.topology.Partition(one, other); err != nil {
		t.Fatal(err)
	}
	cut := time.Now()
	drop := map[netip.Addr]bool{}
	dictionary := func(r *rig, a netip.Addr) {
		t.Helper()
		lab.RunDictionaryAttack(ctx, c.topology.Net, a, r.smtpAddr(a), lab.DictionaryOptions{Talk: shortTimeouts, Recipients: 40})
		r.awaitBlock(a)
	}
	// Make automatic and manual blocks in both groups.
	dictionary(left[0], src[4])
	left[1].mustCtl("block", src[5].String())
	right[0].mustCtl("block", src[6].String())
	right[1].mustCtl("block", src[7].String())
	// Unblock one address in each group.
	left[0].mustCtl("unblock", src[0].String())
	right[2].mustCtl("unblock", src[1].String())
	// An unblock wins over a later automatic block in the other group.
	right[0].mustCtl("unblock", src[8].String())
	dictionary(left[1], src[8])
	// A manual block wins over an earlier unblock in the other group.
	right[1].mustCtl("unblock", src[9].String())
	left[0].mustCtl("block", src[9].String())
	// An unblock wins over an earlier manual block in the other group.
	left[1].mustCtl("block", src[10].String())
	right[2].mustCtl("unblock", src[10].String())
	// An allowlist entry wins over an automatic block in the other group.
	right[0].mustCtl("allow", "add", src[11].String())
	dictionary(left[0], src[11])
	for i, d := range []bool{false, false, true, true, true, true, true, true, false, true, false, false} {
		drop[src[i]] = d
	}
	// During the partition, each group enforces only its own entries.
	c.awaitDropStates(left, map[netip.Addr]bool{src[8]: true, src[11]: true, src[0]: false, src[6]: false})
	c.awaitDropStates(right, map[netip.Addr]bool{src[8]: false, src[4]: false, src[0]: true, src[6]: true})
	for time.Since(cut) < apart {
		time.Sleep(100 * time.Millisecond)
	}
	beforeHeal := [][]block.Entry{left[0].replicatedEntries(), right[0].replicatedEntries()}
	if err := c.topology.Heal(one, other); err != nil {
		t.Fatal(err)
	}
	healed := time.Now()
	all := c.awaitConvergence(c.nodes...)
	t.Logf("%d entries are equal on %d nodes %s after the partition healed", len(all), len(c.nodes), time.Since(healed).Round(10*time.Millisecond))
	// Every entry that either group had must still exist or have been replaced by a newer one.
	for _, e := range slices.Concat(beforeHeal...) {
		if !slices.ContainsFunc(all, func(x block.Entry) bool {
			return x.Origin == e.Origin && x.Prefix == e.Prefix && x.Kind == e.Kind && x.Stamp >= e.Stamp
		}) {
			t.Errorf("lost: %+v", e)
		}
	}
	c.awaitDropStates(c.nodes, drop)
	for a, d := range drop {
		for _, r := range c.nodes {
			if w := r.why(a); w.Decision.Drop != d {
				t.Errorf("%s: %s", r.host.Name(), w.Words)
			}
		}
	}
	c.awaitMembership(c.nodes...)
}
