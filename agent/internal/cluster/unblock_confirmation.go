package cluster

import (
	"context"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/lib/task"
)

// This file lets a command such as `mxshieldctl unblock` tell the operator whether the change has reached all nodes.

// Confirm waits at most confirmTimeout for the peers to acknowledge a change. The interval at which it polls them
// doubles from minConfirmInterval to maxConfirmInterval.
const (
	confirmTimeout     = 3 * time.Second
	minConfirmInterval = 20 * time.Millisecond
	maxConfirmInterval = 400 * time.Millisecond
)

// Confirm calls change, which modifies the block table, and waits up to confirmTimeout until all live peers have
// acknowledged the new entries. The result is nil if change fails or creates no entry, or if there is no cluster.
// Confirm implements control.ConfirmAgent.
func (c *Cluster) Confirm(ctx context.Context, change func() error) (*control.Confirmation, error) {
	if c.replica == nil {
		return nil, change()
	}

	// The entries of the change are those that this node creates between the two positions.
	before := c.replica.Position()
	if err := change(); err != nil {
		return nil, err
	}
	after := c.replica.Position()
	if after == before {
		return nil, nil
	}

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

	// A peer that is down counts as unconfirmed too.
	result := &control.Confirmation{Confirmed: len(confirmed)}
	for _, name := range c.PeerNames() {
		if !slices.Contains(confirmed, name) {
			result.Unconfirmed = append(result.Unconfirmed, name)
		}
	}
	return result, nil
}

// PeerNames returns the names of all peers, alive or not. While this node is not connected, it returns the configured
// peers.
func (c *Cluster) PeerNames() (names []string) {
	if c.replica == nil {
		return nil
	}

	conn := c.transport.Gossip.Load()
	if conn == nil {
		return slices.DeleteFunc(slices.Clone(c.cfg.Peers), func(name string) bool { return name == c.opts.Node })
	}

	for _, m := range conn.Members() {
		if !m.Self {
			names = append(names, m.Name)
		}
	}
	return names
}
