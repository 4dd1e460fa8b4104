package cluster

import (
	"context"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/lib/task"
)

// Confirm waits at most confirmTimeout for the peers to acknowledge a change. The interval at which it polls them
// doubles from minConfirmInterval to maxConfirmInterval.
const (
	confirmTimeout     = 3 * time.Second
	minConfirmInterval = 20 * time.Millisecond
	maxConfirmInterval = 400 * time.Millisecond
)

// Confirm calls its function argument, which modifies the block table, and waits up to confirmTimeout until all live
// peers have acknowledged the new entries. The result is nil if the function fails or creates no entry, or if there is
// no cluster. Confirm implements control.ConfirmAgent.
func (c *Cluster) Confirm(ctx context.Context, change func() error) (*control.Confirmation, error) {
	if c.replica == nil {
		return nil, change()
	}

	from := c.replica.Position()
	if err := change(); err != nil {
		return nil, err
	}
	to := c.replica.Position()
	if to == from {
		return nil, nil
	}

	c.replica.Flush(time.Now())
	ctx, cancel := context.WithTimeout(ctx, confirmTimeout)
	defer cancel()
	confirmed := c.replica.Confirmed(from, to)
	pause := minConfirmInterval
	for len(confirmed) < len(c.transport.Peers()) && ctx.Err() == nil {
		task.Sleep(ctx, pause)
		pause = min(2*pause, maxConfirmInterval)
		confirmed = c.replica.Confirmed(from, to)
	}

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
