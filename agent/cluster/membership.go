package cluster

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/privsep"
	"github.com/mxshield/mxshield/agent/lib/task"
	"github.com/mxshield/mxshield/gossip"
	"github.com/mxshield/mxshield/gossip/replica"
)

// This file opens and closes the gossip connection, over which this node talks to its peers. It also saves the
// addresses of the members in the state file, so that after a restart the node finds the cluster even if its
// configured peers are down.

const (
	// membersKey is the state file key under which the addresses of the members are stored.
	membersKey = "cluster members"

	joinRetryInterval = 5 * time.Second // delay before retrying to open the cluster port
	leaveTimeout      = time.Second     // maximum wait for the peers when leaving the cluster
	firstJoinTimeout  = 2 * time.Second // maximum wait of AwaitFirstJoin for peers that do not respond
	// membershipCheckInterval is the time between checks for a change of the members or of this node's address.
	membershipCheckInterval = 2 * time.Second
)

// RunMembership joins the cluster as soon as the key file and the port are usable, and leaves it when ctx is canceled.
// If this node's IP address changes, it leaves and joins again with the new address.
func (c *Cluster) RunMembership(ctx context.Context, respond QueryHandler) error {
	if c.replica == nil {
		return nil
	}
	defer c.users.makeDue() // no more counts arrive, and the agent writes the state file once more

	for {
		conn := c.openGossip(ctx, respond)
		if conn == nil {
			return nil
		}
		c.transport.Gossip.Store(conn)
		c.log.Info("cluster listener started", "node", c.cfg.Name, "address", conn.Addr(),
			"peers", len(*c.configuredPeers.Load()))
		c.opts.OnPeersChanged()
		c.openTried.Notify()
		c.watchMembership(ctx, conn) // blocks until the agent stops or the address changes

		// Save the members while they are still listed, and send the last entries before leaving.
		c.syncMembers(conn)
		c.replica.Flush(time.Now())
		if err := conn.Leave(leaveTimeout); err != nil {
			c.log.Debug("cannot announce departure to the peers", "error", err)
		}
		closeErr := conn.Close()
		if ctx.Err() != nil {
			return closeErr
		}

		// The address has changed. Open a new connection, whether or not the old one closed cleanly.
		c.transport.Gossip.Store(nil)
	}
}

// AwaitFirstJoin waits until RunMembership has tried to open the cluster port and to join each peer. Before that,
// commands cannot reach the peers, and the status reports them as down. It must be called at most once.
func (c *Cluster) AwaitFirstJoin(ctx context.Context) {
	if c.replica == nil {
		return
	}

	c.openTried.Wait(ctx)
	conn := c.transport.Gossip.Load()
	if conn == nil {
		return
	}

	select {
	case <-conn.PeersTried():
	case <-time.After(firstJoinTimeout):
	case <-ctx.Done():
	}
}

// openGossip opens the gossip connection, and retries until that succeeds. It returns nil if ctx is canceled first.
func (c *Cluster) openGossip(ctx context.Context, respond QueryHandler) *gossip.Cluster {
	opts := gossip.Options{
		Name:       c.cfg.Name,
		Bind:       c.cfg.Bind,
		Advertise:  c.cfg.Advertise,
		KeyFile:    c.cfg.KeyFile,
		Label:      c.cfg.Label,
		Wire:       gossip.Wire{Min: replica.WireVersion, Max: replica.WireVersion},
		Version:    control.Version(),
		DryRun:     c.opts.DryRun,
		Log:        c.log,
		State:      *c.savedMembers.Load(),
		TrustedNow: c.trustedNow,
		ClearedAt:  c.originClearTimes,
		Handler:    c.replica.Receive,
		Digest:     c.replica.Digest,
		Merge:      c.replica.Receive,
		Join:       func(string) { c.onMembersChanged() },
		Leave:      func(string, bool) { c.onMembersChanged() },
		Query:      respond,
		SaveKeys:   func(text []byte) error { return privsep.SaveClusterKeys(ctx, text) },
		ListenTCP:  c.opts.Sockets.ListenTCP,
		ListenUDP:  c.opts.Sockets.ListenUDP,
	}

	for {
		opts.Peers = *c.configuredPeers.Load()
		conn, err := gossip.Open(opts)
		if err == nil {
			c.warnings.Clear("cluster")
			return conn
		}
		c.warnings.Warn("cluster", "this node cannot join the cluster; it runs standalone and keeps retrying", err)
		c.openTried.Notify()
		stillRunning := task.Sleep(ctx, joinRetryInterval)
		if !stillRunning {
			return nil
		}
	}
}

// onMembersChanged is called when a member has joined, left or failed.
func (c *Cluster) onMembersChanged() {
	c.membersSignal.Notify()
	c.opts.OnPeersChanged()
}

// watchMembership saves the members whenever they change. It returns when ctx is canceled or this node must advertise
// another address.
func (c *Cluster) watchMembership(ctx context.Context, conn *gossip.Cluster) {
	ticks := time.Tick(membershipCheckInterval)

	for {
		select {
		case <-ctx.Done():
			return
		case <-c.membersSignal:
		case <-ticks:
			err := conn.CheckAddr()
			if errors.Is(err, gossip.ErrAddrChanged) {
				c.log.Info("rejoining the cluster", "reason", err)
				return
			}
			c.warnings.Check("cluster address", "peers cannot reach this node at its configured cluster address", err)
		}
		c.syncMembers(conn)
	}
}

// SetPeers applies cluster.peers of a reloaded config.
func (c *Cluster) SetPeers(peers []string) {
	c.configuredPeers.Store(&peers)
	if conn := c.transport.Gossip.Load(); conn != nil {
		c.syncMembers(conn)
	}
	c.opts.OnPeersChanged()
}

// syncMembers passes the configured peers to conn, and its members to the state file if they have changed.
func (c *Cluster) syncMembers(conn *gossip.Cluster) {
	c.membersMu.Lock()
	defer c.membersMu.Unlock()

	_ = conn.SetPeers(*c.configuredPeers.Load()) // cannot fail: the config is validated
	members := conn.State()
	if bytes.Equal(members, *c.savedMembers.Load()) {
		return
	}

	c.savedMembers.Store(&members)
	c.state.Put(membersKey, members)
	c.state.ScheduleCommit()
	c.opts.OnPeersChanged() // a forgotten member is no longer exempt
}

// loadMembers reads the addresses of the members from the state file, and arranges for them to be written again if that
// file is recreated.
func (c *Cluster) loadMembers() {
	members := c.state.TakePersistedValue(membersKey)
	c.savedMembers.Store(&members)

	var list []json.RawMessage
	if json.Unmarshal(members, &list) == nil && len(list) > 0 {
		c.opts.Engine.RecordSavedPeer()
	}

	c.state.OnRecreate(func() error {
		c.state.Put(membersKey, *c.savedMembers.Load())
		return nil
	})
}
