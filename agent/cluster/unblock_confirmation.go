package cluster

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/lib/task"
	"github.com/mxshield/mxshield/gossip/replica"
)

// This file lets a command such as `mxshieldctl unblock` tell the operator what the change has done on each node. It
// waits until the peers have received the entries, and then asks each of them for the effects.

// Confirm waits at most confirmTimeout for the peers to acknowledge a change. The interval at which it polls them
// doubles from minConfirmInterval to maxConfirmInterval.
const (
	confirmTimeout     = 3 * time.Second
	minConfirmInterval = 20 * time.Millisecond
	maxConfirmInterval = 400 * time.Millisecond
)

// Confirm calls change, which modifies the block table, and waits up to confirmTimeout until all live peers have
// received the new entries. The result is nil if change fails or creates no entry, or if there is no cluster.
func (c *Cluster) Confirm(ctx context.Context, change func() error) (*control.Confirmation, error) {
	if c.replica == nil {
		return nil, change()
	}

	// The entries of the change are those that this node creates between the two positions.
	manual := beginChange(c.opts.Table, time.Now())
	before := c.replica.Position()
	firstEpoch, lastSeqBefore := c.opts.Table.LastSeq()
	if err := change(); err != nil {
		return nil, err
	}
	after := c.replica.Position()
	if after == before {
		return nil, nil
	}

	entries := LogRange{First: lastSeqBefore + 1}
	entries.Epoch, entries.Last = c.opts.Table.LastSeq()
	if entries.Epoch != firstEpoch { // the numbering has restarted
		entries.First = 1
	}
	c.opts.Table.Log(c.opts.Node, entries.Epoch, entries.First, entries.Last, func(e *block.Entry) bool {
		if e.Kind == block.Allow || e.Kind == block.Clear && !e.IsLift() {
			manual.entries = append(manual.entries, *e)
		}
		return true
	})

	received := c.awaitReceipts(ctx, before, after)
	replies := c.askOnly(ctx, received, BlockRequest{Change: &entries})
	passing := c.passingPeers()

	result := &control.Confirmation{Nodes: []control.NodeChange{}}
	for _, name := range c.PeerNames() {
		// A peer that is down or cut off has no reply.
		change := control.NodeChange{Node: name, MayDrop: !slices.Contains(passing, name)}
		isConfirmed := false
		if i := slices.Index(received, name); i >= 0 {
			change, isConfirmed = describeChange(manual, &replies[i])
		}

		result.Nodes = append(result.Nodes, change)
		if isConfirmed {
			result.Confirmed++
		} else {
			result.Unconfirmed = append(result.Unconfirmed, name)
		}
	}
	return result, nil
}

// describeChange returns what a change has done on a peer that has received it, and whether that counts as confirmed.
func describeChange(manual *manualChange, reply *Reply) (change control.NodeChange, isConfirmed bool) {
	change = manual.effectsIn(reply)
	if reply.Err != nil {
		change.Caveat = fmt.Sprintf("where the change has arrived, but its effect is unknown (%v)", reply.Err)
		change.MayDrop = true
		return change, false
	}

	change.MayDrop = reply.Remaining > 0 && reply.Passes == ""
	change.Caveat = reply.Ignores
	if reply.Ignores == "" && reply.Remaining > 0 {
		change.Caveat = describeRemaining(reply.Remaining)
	}
	return change, reply.Ignores == ""
}

func describeRemaining(n int) string {
	return "where " + hint.Count(n, "block still applies", "blocks still apply") + "; run `mxshieldctl list` there"
}

// AddRemaining adds the peers that may have blocks matching q to the confirmation of a bulk unblock, which may be nil.
func (c *Cluster) AddRemaining(ctx context.Context, result *control.Confirmation, q block.Query) *control.Confirmation {
	for _, reply := range c.Ask(ctx, BlockRequest{Matching: &BlockFilter{Cause: q.Cause, Since: q.Since}}) {
		caveat := ""
		if reply.Remaining > 0 {
			caveat = describeRemaining(reply.Remaining)
		}
		result = c.addReply(result, &reply, caveat)
	}
	return result
}

// ConfirmNotBlocked asks the peers that have confirmed a change whether they still block any address in the prefixes.
// Those that do get the given caveat in result, which may be nil.
func (c *Cluster) ConfirmNotBlocked(
	ctx context.Context, result *control.Confirmation, prefixes []netip.Prefix, caveat string,
) {
	if result == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, confirmTimeout)
	defer cancel()

	var peers []string // those that have reported no block so far
	for _, node := range result.Nodes {
		if !slices.Contains(result.Unconfirmed, node.Node) {
			peers = append(peers, node.Node)
		}
	}

	for batch := range slices.Chunk(prefixes, MaxRequestPrefixes) {
		for _, reply := range c.askOnly(ctx, peers, BlockRequest{Prefixes: batch}) {
			if reply.Err != nil || len(reply.Blocks) > 0 {
				c.addReply(result, &reply, caveat)
				peers = slices.DeleteFunc(peers, func(name string) bool { return name == reply.Node })
			}
		}
	}
}

// addReply adds a peer's answer about its remaining blocks to result, which may be nil. caveat describes these blocks,
// and is empty if there are none. A peer that has not answered may have some.
func (c *Cluster) addReply(result *control.Confirmation, reply *Reply, caveat string) *control.Confirmation {
	passes := reply.Passes != ""
	if reply.Err != nil {
		caveat = fmt.Sprintf("where blocks may remain (%v)", reply.Err)
		passes = slices.Contains(c.passingPeers(), reply.Node)
	}

	result = cmp.Or(result, new(control.Confirmation))
	i := slices.IndexFunc(result.Nodes, func(n control.NodeChange) bool { return n.Node == reply.Node })
	if i < 0 {
		i = len(result.Nodes)
		result.Nodes = append(result.Nodes, control.NodeChange{Node: reply.Node})
		if caveat == "" {
			result.Confirmed++
		} else {
			result.Unconfirmed = append(result.Unconfirmed, reply.Node)
		}
	}

	change := &result.Nodes[i]
	change.Caveat = cmp.Or(change.Caveat, caveat)
	change.MayDrop = change.MayDrop || caveat != "" && !passes
	return result
}

// awaitReceipts sends the entries between two positions, and returns the peers that have received them in time.
func (c *Cluster) awaitReceipts(ctx context.Context, before, after replica.Position) []string {
	// Send them at once. Each call of Confirmed asks the remaining peers again.
	c.replica.Flush(time.Now())
	ctx, cancel := context.WithTimeout(ctx, confirmTimeout)
	defer cancel()
	confirmed := c.replica.Confirmed(before, after)
	pause := minConfirmInterval
	for len(confirmed) < len(c.transport.Peers()) && ctx.Err() == nil {
		task.Sleep(ctx, pause)
		pause = min(2*pause, maxConfirmInterval)
		confirmed = c.replica.Confirmed(before, after)
	}
	return confirmed
}

// passingPeers returns the peers that have last said that they are in a dry run or off.
func (c *Cluster) passingPeers() (names []string) {
	if conn := c.transport.Gossip.Load(); conn != nil {
		for _, m := range conn.Members() {
			if m.DryRun || m.Off {
				names = append(names, m.Name)
			}
		}
	}
	return names
}

// PeersThatMayDrop returns those of PeerNames that are not known to be in a dry run or off. Unlike EnforcingPeers, it
// includes the peers about which nothing is known, such as a configured peer that was never reached.
func (c *Cluster) PeersThatMayDrop() []string {
	if c.replica == nil {
		return nil
	}

	passing := c.passingPeers()
	return slices.DeleteFunc(c.PeerNames(), func(name string) bool { return slices.Contains(passing, name) })
}

// PeerNames returns the names of all peers, alive or not. A node that uses the name of a member is listed by its
// address. While this node is not connected, PeerNames returns the configured peers.
func (c *Cluster) PeerNames() (names []string) {
	if c.replica == nil {
		return nil
	}

	conn := c.transport.Gossip.Load()
	if conn == nil {
		names = slices.Clone(*c.configuredPeers.Load())
		return slices.DeleteFunc(names, func(name string) bool { return name == c.opts.Node })
	}

	for _, m := range conn.Members() {
		if !m.Self {
			names = append(names, m.Name)
		}
		if m.DuplicateAddr != "" {
			names = append(names, m.DuplicateAddr)
		}
	}
	return names
}
