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
	c := startCluster(t, clusterOptions{nodes: 5, withPostfix: 2, unusedHosts: 2})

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
	t := c.t
	first := c.nodes[0]
	last := c.nodes[len(c.nodes)-1]
	src := []netip.Addr{lab.Sources(lab.Attack4, 1)[0], lab.Sources(lab.Attack6, 1)[0]}

	for _, a := range src {
		if last.isDropping(a) {
			t.Fatalf("%s is dropped before its attack", a)
		}

		// Probe the last node during the attack, to measure the delay.
		stop := c.startProbing(a, last)
		w := first.blockByDictionaryAttack(a)
		c.awaitDropped(c.nodes, a)

		probes := stop()[0]
		droppedSince := lab.DroppedSince(probes)
		if droppedSince.IsZero() {
			t.Fatalf("%s never started dropping %s in %d probes", last.host.Name(), a, len(probes))
		}
		if w.Decision.By == nil {
			t.Fatalf("%s has no block entry for %s: %s", first.host.Name(), a, w.Words)
		}
		delay := droppedSince.Sub(w.Decision.By.Stamp.Time())
		t.Logf("%s: %s dropped the first packet %s after the block was made on %s",
			a, last.host.Name(), delay.Round(time.Millisecond), first.host.Name())

		// Every node knows the origin and the cause of the block, but only the first has its log lines.
		for _, r := range c.nodes {
			w := r.why(a)
			by := w.Decision.By
			if by == nil || by.Origin != "mx1" || by.Cause != block.Dictionary {
				t.Errorf("why on %s = %q, want a block from mx1 for a dictionary attack", r.host.Name(), w.Words)
			}
			if w.Decision.Scope != block.ScopeMX {
				t.Errorf("the block on %s has the scope %v, want %v", r.host.Name(), w.Decision.Scope, block.ScopeMX)
			}
			if r != first && w.Evidence != nil && len(w.Evidence.Samples) > 0 {
				t.Errorf("%s has sample lines of another host: %q", r.host.Name(), w.Evidence.Samples)
			}
		}
	}

	// Unblock each source on a node that was not attacked.
	for i, a := range src {
		c.eventually("all peers confirm the unblock", func() bool { // the command waits only three seconds for them
			out := c.nodes[2+i].mustCtl("unblock", a.String())
			return strings.Contains(out, "confirmed by 4 of 4 peers")
		})
		c.awaitNotDropped(c.nodes, a)

		// The unblock also discards the evidence on the attacked node, so a few more events do not block the source
		// again.
		first.guessRecipients(a, 3)
		first.awaitLogRead()
		if w := first.why(a); w.Decision.Drop || w.Decision.Rule != block.RuleCleared {
			t.Errorf("after the unblock, why = %q, want no block and the rule %v", w.Words, block.RuleCleared)
		}
	}

	c.awaitConvergence(c.nodes...)
}

// testPartition splits the cluster into groups of two and three nodes for the given time. Both groups block, unblock
// and allow addresses, partly in conflict. After the partition heals, all nodes must agree, and an unblock must win
// over every automatic or earlier block.
func (c *cluster) testPartition(apart time.Duration) {
	t := c.t
	left := c.nodes[:2]
	right := c.nodes[2:]
	leftIndexes := []int{0, 1}
	rightIndexes := []int{2, 3, 4}

	src := lab.Sources(lab.Attack4, 20)[4:]
	var (
		// These addresses are blocked before the partition.
		unblockedLeft  = src[0]
		unblockedRight = src[1]
		untouched      = src[2:4]

		// One group blocks these during the partition.
		attackerLeft = src[4]
		blockedLeft  = src[5]
		blockedRight = src[6:8]

		// The groups make conflicting entries for these.
		unblockThenAttack = src[8]
		unblockThenBlock  = src[9]
		blockThenUnblock  = src[10]
		allowThenAttack   = src[11]
	)

	// These blocks reach all nodes before the partition.
	early := []netip.Addr{unblockedLeft, unblockedRight, untouched[0], untouched[1]}
	for _, a := range early {
		c.nodes[3].mustCtl("block", a.String())
	}
	c.awaitDropped(c.nodes, early...)

	if err := c.topology.Partition(leftIndexes, rightIndexes); err != nil {
		t.Fatal(err)
	}
	partitioned := time.Now()

	// Make automatic and manual blocks in both groups.
	left[0].blockByDictionaryAttack(attackerLeft)
	left[1].mustCtl("block", blockedLeft.String())
	right[0].mustCtl("block", blockedRight[0].String())
	right[1].mustCtl("block", blockedRight[1].String())

	// Unblock one address in each group.
	left[0].mustCtl("unblock", unblockedLeft.String())
	right[2].mustCtl("unblock", unblockedRight.String())

	// An unblock wins over a later automatic block in the other group.
	right[0].mustCtl("unblock", unblockThenAttack.String())
	left[1].blockByDictionaryAttack(unblockThenAttack)

	// A manual block wins over an earlier unblock in the other group.
	right[1].mustCtl("unblock", unblockThenBlock.String())
	left[0].mustCtl("block", unblockThenBlock.String())

	// An unblock wins over an earlier manual block in the other group.
	left[1].mustCtl("block", blockThenUnblock.String())
	right[2].mustCtl("unblock", blockThenUnblock.String())

	// An allowlist entry wins over an automatic block in the other group.
	right[0].mustCtl("allow", "add", allowThenAttack.String())
	left[0].blockByDictionaryAttack(allowThenAttack)

	// During the partition, each group enforces only its own entries.
	c.awaitDropStates(left, map[netip.Addr]bool{
		unblockThenAttack: true,
		allowThenAttack:   true,
		unblockedLeft:     false,
		blockedRight[0]:   false,
	})
	c.awaitDropStates(right, map[netip.Addr]bool{
		unblockThenAttack: false,
		attackerLeft:      false,
		unblockedLeft:     true,
		blockedRight[0]:   true,
	})
	for time.Since(partitioned) < apart {
		time.Sleep(100 * time.Millisecond)
	}

	// Heal the partition.
	beforeHeal := [][]block.Entry{left[0].replicatedEntries(), right[0].replicatedEntries()}
	if err := c.topology.Heal(leftIndexes, rightIndexes); err != nil {
		t.Fatal(err)
	}
	healed := time.Now()
	all := c.awaitConvergence(c.nodes...)
	t.Logf("%d entries are equal on %d nodes %s after the partition healed",
		len(all), len(c.nodes), time.Since(healed).Round(10*time.Millisecond))

	// Every entry that either group had must still exist or have been replaced by a newer one.
	for _, e := range slices.Concat(beforeHeal...) {
		supersedes := func(got block.Entry) bool {
			sameKey := got.Origin == e.Origin && got.Prefix == e.Prefix && got.Kind == e.Kind
			return sameKey && got.Stamp >= e.Stamp
		}
		if !slices.ContainsFunc(all, supersedes) {
			t.Errorf("an entry was lost when the partition healed: %+v", e)
		}
	}

	// All nodes resolve the conflicts in the same way.
	wantDrop := map[netip.Addr]bool{
		unblockedLeft:     false,
		unblockedRight:    false,
		untouched[0]:      true,
		untouched[1]:      true,
		attackerLeft:      true,
		blockedLeft:       true,
		blockedRight[0]:   true,
		blockedRight[1]:   true,
		unblockThenAttack: false,
		unblockThenBlock:  true,
		blockThenUnblock:  false,
		allowThenAttack:   false,
	}
	c.awaitDropStates(c.nodes, wantDrop)
	for a, want := range wantDrop {
		for _, r := range c.nodes {
			if w := r.why(a); w.Decision.Drop != want {
				t.Errorf("%s drops %s: %t, want %t: %s", r.host.Name(), a, w.Decision.Drop, want, w.Words)
			}
		}
	}
	c.awaitMembership(c.nodes...)
}
