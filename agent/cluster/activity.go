package cluster

import (
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/gossip/replica"
)

// This file exchanges the signs that a client is legitimate: that it is a known sender, and how many users log in from
// it. A node sends only what its own logs show.

// ShareKnownSender tells the peers that a client has just become a known sender.
func (c *Cluster) ShareKnownSender(client netip.Addr) { c.replica.ShareKnownSender(client) }

// ShareUsers tells the peers that a user has just logged in from a client.
func (c *Cluster) ShareUsers(client netip.Addr, now time.Time) {
	if !c.IsMember() {
		return
	}
	if count, ok := c.userCount(client, now); ok {
		c.replica.ShareUsers(count)
	}
}

// userCount returns what the peers are told about the users of a client, if anything.
func (c *Cluster) userCount(client netip.Addr, now time.Time) (replica.UserCount, bool) {
	users := c.opts.History.LocalUsers(client, now)
	count := replica.UserCount{Source: sharedPrefix(client).Addr(), Users: uint8(users)}
	return count, users > 0 && c.opts.Engine.SharesScoreOf(client)
}

func (c *Cluster) allUserCounts() (list []replica.UserCount) {
	now := time.Now()
	for _, client := range c.opts.History.SourcesWithLogins(now) {
		if count, ok := c.userCount(client, now); ok {
			list = append(list, count)
		}
	}
	return list
}

func (c *Cluster) mergeUserCounts(list []replica.UserCount, isNew bool) {
	now := c.trustedNow()
	for _, count := range list {
		c.setPeerUsers(count, isNew, now)
	}

	if !isNew && len(list) > 0 {
		c.opts.OnPeersChanged() // opens the submission ports to an office that was blocked before the list arrived
	}
}

func (c *Cluster) setPeerUsers(count replica.UserCount, isNew bool, at time.Time) {
	if !c.opts.Engine.SharesScoreOf(count.Source) {
		return
	}

	isRecorded := c.opts.History.SetPeerUsers(count.Source, count.Users, isNew, at)
	if isRecorded {
		c.users.add(count, at)
	}
}

// ForgetUsers deletes from the state file how many users the peers have reported for a client.
func (c *Cluster) ForgetUsers(client netip.Addr) { c.users.remove(sharedPrefix(client).Addr()) }

func (c *Cluster) forgetPeerReports() {
	c.opts.History.ForgetPeerReports()
	c.users.clear()
}

// knownSendersShard returns shard n of this host's known senders, which are the addresses that it has learned to be
// legitimate, and the number of the next shard. The list is sent to peers one shard at a time.
func (c *Cluster) knownSendersShard(n int) ([]netip.Addr, int) {
	return c.opts.History.Senders.LocallyKnownInShard(n, c.trustedNow())
}

// mergeKnownSenders stores the known senders of a peer.
func (c *Cluster) mergeKnownSenders(list []netip.Addr) {
	c.opts.History.MergeKnownSenders(list, c.trustedNow())
}
