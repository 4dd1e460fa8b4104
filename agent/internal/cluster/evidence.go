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

// This file exchanges evidence with the peers. A node that sees an offence announces it. A peer that has accepted mail
// from the source, or has also seen offences, replies, and its evidence is added to the score. A verdict is delayed
// briefly, and only once, for these replies. Without them, a mailing list server would be blocked too early if it has
// outdated recipients here but much accepted mail on other nodes.

const (
	replyTimeout = 300 * time.Millisecond
	// Delayed verdicts that become due within verdictBatchWindow of each other are evaluated together.
	verdictBatchWindow = 25 * time.Millisecond
	// queryTTL is the time after which the peers are queried about the same source again.
	queryTTL          = 10 * time.Minute
	maxQueriedSources = 100_000
)

// evidenceExchange exchanges evidence with the peers. It tracks the sources that the peers were queried about and the
// verdicts that are waiting for replies.
type evidenceExchange struct {
	cluster              *Cluster
	delayedVerdictSignal wake.Signal // signals that a verdict is waiting for replies

	// mu guards the fields below. It may be acquired with the scorer's lock held, but not the other way round.
	mu              sync.Mutex
	queriedAt       map[netip.Prefix]time.Time // time of the last query about each source
	awaitingReplies map[netip.Prefix]struct{}
	lastSweep       time.Time
}

func newEvidenceExchange(c *Cluster) *evidenceExchange {
	return &evidenceExchange{cluster: c, queriedAt: map[netip.Prefix]time.Time{}, awaitingReplies: map[netip.Prefix]struct{}{}, delayedVerdictSignal: wake.New()}
}

// options returns the parameters that determine how much the evidence of peers counts on this node.
func (ex *evidenceExchange) options() replica.EvidenceOptions {
	b := ex.cluster.opts.Config.Block
	return replica.EvidenceOptions{Threshold: b.Threshold, HalfLife: b.HalfLife, Floor: uint32(max(1, b.Threshold/10))}
}

// sharedPrefix returns the prefix under which evidence about an address is exchanged with the peers. ok is false for an
// IPv6 address if this node scores prefixes wider than /64, which the peers cannot use.
func (ex *evidenceExchange) sharedPrefix(a netip.Addr) (p netip.Prefix, ok bool) {
	if a.Is6() && ex.cluster.opts.Config.Block.IPv6Prefix < 64 {
		return p, false
	}
	return block.SourceOf(a, block.SourceBits6), true
}

// Share sends the updated score of an event's source to the peers. The caller must hold the scorer's lock. If ok is
// true, the caller must evaluate source again, because evidence from peers may have arrived before the event.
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

// recordQuery records that the peers are being queried about p, unless they were within queryTTL. It returns the time
// of the query. ok is false if too many sources are being tracked.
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

// ShouldDelayVerdict reports whether the verdict on a source must wait for replies from the peers. It is called by the
// scorer.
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

// RunDelayedVerdicts evaluates each source whose wait for peer replies has ended, until ctx is canceled.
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

// RemoteEvidence returns the penalty and the credit that the peers have reported for a source.
func (c *Cluster) RemoteEvidence(p netip.Prefix) (bad, good float64) {
	b, g := c.replica.RemoteEvidence(p)
	return b, float64(g)
}

// handleUpdates processes evidence that has just arrived from peers. It replies with the local evidence where
// requested, and evaluates each source again.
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
