package cluster

import (
	"context"
	"math"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/lib/sketch"
	"github.com/mxshield/mxshield/gossip/replica"
)

// This file exchanges the scores of clients with the peers. Package engine decides when and why. The usual sequence is:
//
//  1. A client gains penalty points on this node, and ShareScore reports them.
//  2. On each peer, handleScores replies if that peer has accepted mail from the client.
//  3. The verdict on the client waits briefly for these replies. RunDeferredVerdicts then gives the engine their sum.
//
// A score has two values: the penalty points, and the number of accepted messages, which counts in the client's favor.
//
// With share_blocks turned off, both values are zero in the report of step 1. It only requests the peers' counts of
// accepted mail.

const (
	// Verdicts whose waits for the peers end within verdictBatchWindow of each other are decided together.
	verdictBatchWindow = 25 * time.Millisecond

	maxSharedValue     = 1e6 // limit on each value of a score that is sent
	minAcceptedToReply = 0.5 // the smallest count of messages that does not round to zero
)

// ShareScore sends the score of a client to the peers if it has changed enough.
func (c *Cluster) ShareScore(client netip.Addr, now time.Time) {
	local, ok := c.opts.History.LocalScore(client, now)
	if !ok {
		return
	}

	queued := c.replica.ShareEvidence(sharedPrefix(client), roundPoints(local.Points), roundPoints(local.Accepted))
	if queued {
		c.opts.NewEntries.Notify()
		// Peers may have reported the client before this node saw it.
		c.submitPeerScore(engine.PeerScore{Client: client, JustAsked: true})
	}
}

// handleScores submits the scores that peers have just reported, and replies with this node's scores where requested.
func (c *Cluster) handleScores(list []replica.EvidenceUpdate) {
	now := time.Now()
	for _, update := range list {
		client := update.Source.Addr()
		if !c.opts.Engine.SharesScoreOf(client) || sharedPrefix(client) != update.Source {
			continue
		}
		local, ok := c.opts.History.LocalScore(client, now)
		if !ok {
			continue
		}

		// A peer that has penalized the client asks for evidence in its favor.
		if update.Asks && local.Accepted >= minAcceptedToReply {
			queued := c.replica.ReplyWithEvidence(update.Source, roundPoints(local.Points), roundPoints(local.Accepted))
			if queued {
				c.opts.NewEntries.Notify()
			}
		}
		c.submitPeerScore(engine.PeerScore{Client: client})
	}
}

// RunDeferredVerdicts submits the peers' scores for each verdict whose wait has ended, until ctx is canceled.
func (c *Cluster) RunDeferredVerdicts(ctx context.Context) {
	newVerdict := c.opts.AwaitsPeers
	var nextDue <-chan time.Time

	for {
		select {
		case <-ctx.Done():
			return
		case <-newVerdict:
		case <-nextDue:
		}

		clients, untilNext := c.opts.Engine.DueVerdicts(time.Now())
		for _, client := range clients {
			c.submitPeerScore(engine.PeerScore{Client: client, EndsWait: true})
		}

		// While verdicts are pending, a new one cannot be due before them. Ignore the signal then, and use the timer.
		newVerdict = c.opts.AwaitsPeers
		if untilNext > 0 {
			newVerdict = nil
			nextDue = time.After(max(untilNext, verdictBatchWindow))
		}
	}
}

// submitPeerScore gives the engine the sum of what the peers have reported about a client.
func (c *Cluster) submitPeerScore(in engine.PeerScore) {
	points, accepted, names := c.replica.RemoteNamedEvidence(sharedPrefix(in.Client))
	in.SharedScore = score.SharedScore{Points: points, Accepted: float64(accepted), Names: sketch.Hashes64(names)}
	c.opts.Submit(in)
}

// triedNames returns the bitmap of the unknown recipients behind a client's points on this node.
func (c *Cluster) triedNames(client netip.Prefix) uint64 {
	local, _ := c.opts.History.LocalScore(client.Addr(), time.Now())
	return uint64(local.Names)
}

// evidenceOptions returns the parameters that determine how much the scores reported by peers count on this node.
func evidenceOptions(cfg config.Block, sharesBlocks bool) replica.EvidenceOptions {
	return replica.EvidenceOptions{
		Threshold:      cfg.Threshold,
		HalfLife:       cfg.HalfLife,
		Floor:          uint32(max(1, cfg.Threshold/10)), // fewer points are not worth reporting
		WithholdPoints: !sharesBlocks,
	}
}

// sharedPrefix returns the prefix under which the nodes share a client's score: its IPv4 address or its IPv6 /64.
func sharedPrefix(client netip.Addr) netip.Prefix { return block.SourceOf(client, block.SourceBits6) }

func roundPoints(points float64) uint32 {
	return uint32(math.Round(min(max(points, 0), maxSharedValue)))
}
