package cluster

import (
	"context"
	"maps"
	"math"
	"net/netip"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/lib/wake"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
	"github.com/mxshield/mxshield/gossip/replica"
)

// This file exchanges evidence, which is a source's penalty and credit points, with the peers. A node that sees an
// offence announces it. A peer replies if it has accepted mail from the source or has also seen offences, and the
// peer's points are added to the score. The decision to block is delayed briefly, and only once, for these replies.
// Without them, a mailing list server would be blocked too early if it has outdated recipients on this node but much
// accepted mail on other nodes.

const (
	replyTimeout = 300 * time.Millisecond
	// Blocking decisions that are waiting for replies from peers are made in one batch if their deadlines are within
	// verdictBatchWindow of each other.
	verdictBatchWindow = 25 * time.Millisecond
	// queryTTL is the minimum time between two queries to the peers about the same source address.
	queryTTL          = 10 * time.Minute
	maxQueriedSources = 100_000
)

// evidenceExchange exchanges the scores of sources with the peers. It tracks the sources that the peers were queried
// about and the blocking decisions that are waiting for replies.
type evidenceExchange struct {
	cluster *Cluster
	// delayedVerdictSignal wakes RunDelayedVerdicts when a blocking decision starts to wait for replies from peers.
	delayedVerdictSignal wake.Signal

	// mu guards the fields below. It may be acquired with the scorer's lock held, but not the other way round.
	mu              sync.Mutex
	queriedAt       map[netip.Prefix]time.Time // time of the last query about each source
	awaitingReplies map[netip.Prefix]struct{}
	lastSweep       time.Time
}

func newEvidenceExchange(c *Cluster) *evidenceExchange {
	return &evidenceExchange{cluster: c, queriedAt: map[netip.Prefix]time.Time{}, awaitingReplies: map[netip.Prefix]struct{}{}, delayedVerdictSignal: wake.New()}
}

// options returns the parameters that determine how much the scores reported by peers count on this node.
func (ex *evidenceExchange) options() replica.EvidenceOptions {
	b := ex.cluster.opts.Config.Block
	return replica.EvidenceOptions{Threshold: b.Threshold, HalfLife: b.HalfLife, Floor: uint32(max(1, b.Threshold/10))}
}

// sharedPrefix returns the prefix under which the score of an address is exchanged with the peers. ok is false for an
// IPv6 address if this node scores prefixes wider than /64, which the peers cannot use.
func (ex *evidenceExchange) sharedPrefix(a netip.Addr) (p netip.Prefix, ok bool) {
	if a.Is6() && ex.cluster.opts.Config.Block.IPv6Prefix < 64 {
		return p, false
	}
	return block.SourceOf(a, block.SourceBits6), true
}

// Share sends the peers the updated score of the client that caused a log event. The caller must hold the scorer's
// lock. If ok is true, the caller must decide again whether to block the returned source, because peers may have
// reported their scores for it before the event.
func (c *Cluster) Share(e *maillog.Event, score *score.Scorer, now time.Time) (source netip.Prefix, ok bool) {
	if c.replica == nil {
		return source, false
	}
	h := c.evidence
	if c.opts.Config.Weights[e.Kind] == 0 || e.Kind == maillog.AuthFailure {
		if e.Kind != maillog.Delivered || !h.wasQueried(e.Source) {
			return source, false
		}
	}
	p, ok := h.sharedPrefix(e.Source)
	if !ok {
		return source, false
	}
	bad, good, ok := score.LocalScore(e.Source, now)
	if !ok || !c.replica.ShareEvidence(p, roundPoints(bad), roundPoints(good)) {
		return source, false
	}
	h.recordQuery(p, now)
	c.SchedulePublish()
	return p, true
}

// wasQueried reports whether the peers were recently queried about the source of address a.
func (ex *evidenceExchange) wasQueried(a netip.Addr) bool {
	ex.mu.Lock()
	defer ex.mu.Unlock()
	_, ok := ex.queriedAt[block.SourceOf(a, block.SourceBits6)]
	return ok
}

func roundPoints(x float64) uint32 { return uint32(math.Round(min(max(x, 0), 1e6))) }

// recordQuery records the time at which the peers are queried about p, and returns that time. If the previous query is
// more recent than queryTTL, its time is kept. ok is false if too many sources are being tracked.
func (ex *evidenceExchange) recordQuery(p netip.Prefix, now time.Time) (at time.Time, ok bool) {
	ex.mu.Lock()
	defer ex.mu.Unlock()
	if at, ok = ex.queriedAt[p]; ok && now.Sub(at) < queryTTL && !now.Before(at) {
		return at, true
	}
	if len(ex.queriedAt) >= maxQueriedSources {
		if now.Sub(ex.lastSweep) > time.Second {
			ex.lastSweep = now
			maps.DeleteFunc(ex.queriedAt, func(_ netip.Prefix, t time.Time) bool { return now.Sub(t) >= queryTTL })
		}
		if len(ex.queriedAt) >= maxQueriedSources {
			return at, false
		}
	}
	ex.queriedAt[p] = now
	return now, true
}

// ShouldDelayVerdict reports whether the decision to block a source must wait until the peers have replied with their
// scores for it. It is called by the scorer.
func (c *Cluster) ShouldDelayVerdict(source netip.Prefix, now time.Time) bool {
	if c.replica == nil || c.livePeerCount.Load() == 0 {
		return false
	}
	h := c.evidence
	p, ok := h.sharedPrefix(source.Addr())
	if !ok {
		return false
	}
	at, ok := h.recordQuery(p, now)
	if !ok || now.Sub(at) >= replyTimeout {
		return false
	}
	h.mu.Lock()
	h.awaitingReplies[p] = struct{}{}
	h.mu.Unlock()
	h.delayedVerdictSignal.Notify()
	return true
}

// RunDelayedVerdicts makes each delayed blocking decision once the wait for replies from peers has ended. It runs until
// ctx is canceled.
func (c *Cluster) RunDelayedVerdicts(ctx context.Context) {
	if c.replica == nil {
		return
	}
	next := func() (wait time.Duration) {
		due, wait := c.evidence.popDueSources(time.Now())
		for _, p := range due {
			c.opts.Reevaluate(p)
		}
		return wait
	}
	for {
		select {
		case <-ctx.Done():
			return
		case <-c.evidence.delayedVerdictSignal:
		}
		for wait := next(); wait > 0; wait = next() {
			select {
			case <-ctx.Done():
				return
			case <-time.After(wait):
			}
		}
	}
}

// popDueSources removes and returns the sources that have waited replyTimeout for evidence from the peers. It also
// returns the time until the next source is due, or 0 if none is waiting.
func (ex *evidenceExchange) popDueSources(now time.Time) (list []netip.Prefix, wait time.Duration) {
	ex.mu.Lock()
	defer ex.mu.Unlock()
	for p := range ex.awaitingReplies {
		left := replyTimeout - now.Sub(ex.queriedAt[p])
		if left > 0 && left <= replyTimeout {
			if wait == 0 || left < wait {
				wait = max(left, verdictBatchWindow)
			}
			continue
		}
		delete(ex.awaitingReplies, p)
		list = append(list, p)
	}
	return list, wait
}

// RemoteEvidence returns the penalty points (for abuse) and the credit points (for accepted mail) that the peers have
// reported for a source.
func (c *Cluster) RemoteEvidence(p netip.Prefix) (bad, good float64) {
	b, g := c.replica.RemoteEvidence(p)
	return b, float64(g)
}

// handleUpdates processes scores that peers have just reported for sources. It replies with this node's scores where
// requested, and decides again whether to block each source.
func (ex *evidenceExchange) handleUpdates(list []replica.EvidenceUpdate) {
	c, now := ex.cluster, time.Now()
	for _, x := range list {
		a := x.Source.Addr()
		if p, ok := ex.sharedPrefix(a); !ok || p != x.Source {
			continue
		}
		var bad, good float64
		var ok bool
		c.opts.WithScorer(func(s *score.Scorer) { bad, good, ok = s.LocalScore(a, now) })
		if !ok {
			continue
		}
		if x.Asks && good >= 0.5 && c.replica.ReplyWithEvidence(x.Source, roundPoints(bad), roundPoints(good)) {
			c.SchedulePublish()
		}
		c.opts.Reevaluate(x.Source)
	}
}
