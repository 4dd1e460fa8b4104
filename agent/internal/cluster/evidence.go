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

// This file exchanges evidence with the other nodes. A node that sees an offence tells them. A node that has accepted mail from
// the source, or has seen offences too, answers, and its evidence goes into the score. A verdict waits a moment for these
// answers, but only once. Without them, a mailing list would be blocked too early if it has outdated recipients here and much
// accepted mail elsewhere.

const (
	answerWait = 300 * time.Millisecond
	answerStep = 25 * time.Millisecond // sources whose wait ends within this time are judged together
	askedLife  = 10 * time.Minute      // after this time the other nodes are asked again
	maxAsked   = 100_000
)

// evidence exchanges evidence with the other nodes. It knows which sources they were told about, and which verdicts wait for their answers.
type evidence struct {
	cluster *Cluster
	kick    wake.Bell // signals that a verdict waits

	mu      sync.Mutex                 // guards the fields below; the lock of the scores may be held when it is taken, and not the other way round
	asked   map[netip.Prefix]time.Time // when the other nodes were asked
	waiting map[netip.Prefix]struct{}
	swept   time.Time
}

func newEvidence(c *Cluster) *evidence {
	return &evidence{cluster: c, asked: map[netip.Prefix]time.Time{}, waiting: map[netip.Prefix]struct{}{}, kick: wake.New()}
}

// options returns how much evidence of other nodes counts here.
func (h *evidence) options() replica.EvidenceOptions {
	b := h.cluster.o.Config.Block
	return replica.EvidenceOptions{Threshold: b.Threshold, HalfLife: b.HalfLife, Floor: uint32(max(1, b.Threshold/10))}
}

// sharedPrefix returns the prefix by which other nodes know a source. ok is false if this node scores wider prefixes than they
// do.
func (h *evidence) sharedPrefix(a netip.Addr) (p netip.Prefix, ok bool) {
	if a.Is6() && h.cluster.o.Config.Block.IPv6Prefix < 64 {
		return p, false
	}
	return block.SourceOf(a, block.SourceBits6), true
}

// Share shares the new score of a source with the other nodes after an event, whose caller guards the scores. It returns the source if it must be judged
// with what they have told: that may have come before the event.
func (c *Cluster) Share(e *maillog.Event, score *score.Scorer, now time.Time) (source netip.Prefix, ok bool) {
	if c.replica == nil {
		return source, false
	}
	h := c.evidence
	if c.o.Config.Weights[e.Kind] == 0 || e.Kind == maillog.AuthFailure {
		if e.Kind != maillog.Delivered || !h.known(e.Source) {
			return source, false
		}
	}
	p, ok := h.sharedPrefix(e.Source)
	if !ok {
		return source, false
	}
	bad, good, ok := score.Own(e.Source, now)
	if !ok || !c.replica.Share(p, whole(bad), whole(good)) {
		return source, false
	}
	h.noteAsked(p, now)
	c.PublishSoon()
	return p, true
}

// known reports whether the other nodes were told about a source lately.
func (h *evidence) known(a netip.Addr) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	_, ok := h.asked[block.SourceOf(a, block.SourceBits6)]
	return ok
}

func whole(x float64) uint32 { return uint32(math.Round(min(max(x, 0), 1e6))) }

// noteAsked notes that the other nodes are asked about a source now, unless they were asked lately. It returns when they were
// asked. ok is false if too many sources are remembered.
func (h *evidence) noteAsked(p netip.Prefix, now time.Time) (at time.Time, ok bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if at, ok = h.asked[p]; ok && now.Sub(at) < askedLife && !now.Before(at) {
		return at, true
	}
	if len(h.asked) >= maxAsked {
		if now.Sub(h.swept) > time.Second {
			h.swept = now
			maps.DeleteFunc(h.asked, func(_ netip.Prefix, t time.Time) bool { return now.Sub(t) >= askedLife })
		}
		if len(h.asked) >= maxAsked {
			return at, false
		}
	}
	h.asked[p] = now
	return now, true
}

// Wait reports whether a verdict must wait for the answers of the other nodes. The score calls it.
func (c *Cluster) Wait(source netip.Prefix, now time.Time) bool {
	if c.replica == nil || c.alive.Load() == 0 {
		return false
	}
	h := c.evidence
	p, ok := h.sharedPrefix(source.Addr())
	if !ok {
		return false
	}
	at, ok := h.noteAsked(p, now)
	if !ok || now.Sub(at) >= answerWait {
		return false
	}
	h.mu.Lock()
	h.waiting[p] = struct{}{}
	h.mu.Unlock()
	h.kick.Ring()
	return true
}

// JudgeWaiting has the sources judged whose wait is over, until ctx ends.
func (c *Cluster) JudgeWaiting(ctx context.Context) {
	if c.replica == nil {
		return
	}
	next := func() (wait time.Duration) {
		over, wait := c.evidence.over(time.Now())
		for _, p := range over {
			c.o.Judge(p)
		}
		return wait
	}
	for {
		select {
		case <-ctx.Done():
			return
		case <-c.evidence.kick:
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

// over returns the sources whose wait is over, and how long the next one has to wait, or 0 if none waits.
func (h *evidence) over(now time.Time) (list []netip.Prefix, wait time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for p := range h.waiting {
		left := answerWait - now.Sub(h.asked[p])
		if left > 0 && left <= answerWait {
			if wait == 0 || left < wait {
				wait = max(left, answerStep)
			}
			continue
		}
		delete(h.waiting, p)
		list = append(list, p)
	}
	return list, wait
}

// Elsewhere returns the evidence of the other nodes about a source.
func (c *Cluster) Elsewhere(p netip.Prefix) (bad, good float64) {
	b, g := c.replica.Elsewhere(p)
	return b, float64(g)
}

// merge takes in what other nodes have just told about sources.
func (h *evidence) merge(list []replica.HeardEvidence) {
	c, now := h.cluster, time.Now()
	for _, x := range list {
		a := x.Source.Addr()
		if p, ok := h.sharedPrefix(a); !ok || p != x.Source {
			continue
		}
		var bad, good float64
		var ok bool
		c.o.Score(func(s *score.Scorer) { bad, good, ok = s.Own(a, now) })
		if !ok {
			continue
		}
		if x.Asks && good >= 0.5 && c.replica.Answer(x.Source, whole(bad), whole(good)) {
			c.PublishSoon()
		}
		c.o.Judge(x.Source)
	}
}
