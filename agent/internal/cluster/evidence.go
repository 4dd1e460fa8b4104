package cluster

import (
	"context"
	"math"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/detect/engine"
	"github.com/mxshield/mxshield/gossip/replica"
)

// This file exchanges the scores of clients with the peers. Package engine decides when and why.

// Verdicts whose waits for the peers end within verdictBatchWindow of each other are decided together.
const verdictBatchWindow = 25 * time.Millisecond

// evidenceOptions returns the parameters that determine how much the scores reported by peers count on this node.
func evidenceOptions(b config.Block, sharesBlocks bool) replica.EvidenceOptions {
	return replica.EvidenceOptions{
		Threshold:      b.Threshold,
		HalfLife:       b.HalfLife,
		Floor:          uint32(max(1, b.Threshold/10)),
		WithholdPoints: !sharesBlocks,
	}
}

func sharedPrefix(client netip.Addr) netip.Prefix { return block.SourceOf(client, block.SourceBits6) }

func roundPoints(points float64) uint32 { return uint32(math.Round(min(max(points, 0), 1e6))) }

// ShareScore sends the score of a client to the peers if it has changed enough.
func (c *Cluster) ShareScore(client netip.Addr, now time.Time) {
	points, accepted, ok := c.opts.History.LocalScore(client, now)
	if ok && c.replica.ShareEvidence(sharedPrefix(client), roundPoints(points), roundPoints(accepted)) {
		c.opts.NewEntries.Notify()
		c.submitPeerScore(client, true) // peers may have reported the client before this node saw it
	}
}

func (c *Cluster) submitPeerScore(client netip.Addr, justAsked bool) {
	points, accepted := c.replica.RemoteEvidence(sharedPrefix(client))
	c.opts.Submit(engine.PeerScore{Client: client, Points: points, Accepted: float64(accepted), JustAsked: justAsked})
}

// RunDeferredVerdicts submits the peers' scores for each verdict whose wait has ended, until ctx is canceled.
func (c *Cluster) RunDeferredVerdicts(ctx context.Context) {
	awaitsPeers := c.opts.AwaitsPeers
	var due <-chan time.Time

	for {
		select {
		case <-ctx.Done():
			return
		case <-awaitsPeers:
		case <-due:
		}

		clients, next := c.opts.Engine.DueVerdicts(time.Now())
		for _, client := range clients {
			c.submitPeerScore(client, false)
		}

		// While verdicts are pending, a new one cannot be due before them, so the timer is enough.
		awaitsPeers = c.opts.AwaitsPeers
		if next > 0 {
			awaitsPeers = nil
			due = time.After(max(next, verdictBatchWindow))
		}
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
		points, accepted, ok := c.opts.History.LocalScore(client, now)
		if !ok {
			continue
		}

		shouldReply := update.Asks && accepted >= 0.5
		if shouldReply && c.replica.ReplyWithEvidence(update.Source, roundPoints(points), roundPoints(accepted)) {
			c.opts.NewEntries.Notify()
		}
		c.submitPeerScore(client, false)
	}
}
