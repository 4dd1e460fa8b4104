package pipeline

import (
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/internal/detect/dnslist"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// noTime is the time of an event without a stamp, in seconds.
var noTime = time.Time{}.Unix()

// queryListsLocked queues the source of an event for the lists, without waiting. It returns true if the event needs no more
// work: a refusal of the mail server because of a list counts only if the list confirms it to us.
func (p *Pipeline) queryListsLocked(e *maillog.Event, now time.Time) (done bool) {
	if p.o.Lists.engine == nil || e.Submission { // home users are on these lists, and they log in
		return false
	}
	// A line that is older than the window is history. An agent that reads a log from its beginning must not use up the day's
	// queries. The times are compared in seconds, because subtracting two time.Time would cost more than the rest of this
	// function.
	second, at := now.Unix(), e.Time.Unix()
	old := second-at > int64(p.o.Config.Block.HalfLife/time.Second) && at != noTime
	if e.Kind != maillog.DNSBLReject {
		if e.Kind != maillog.Disconnect && !old {
			p.o.Lists.seen.Add(e.Source, second)
		}
		return false
	}
	// The mail server may query a list for bounces only, so a rejected bounce does not count.
	if !old && !e.Automatic && p.o.Lists.Listed() && p.o.Lists.engine.Rejected(e.Source, e.Count) {
		p.confirmedLocked(e.Source, e.Count, now)
	}
	return true
}

// confirmedLocked counts refusals by the mail server that our own query has confirmed.
func (p *Pipeline) confirmedLocked(a netip.Addr, n int, now time.Time) {
	if v, ok := p.scorer.Confirmed(a, n, p.o.Config.Weights[maillog.DNSBLReject], now); ok {
		p.EvaluateLocked(&v, a, now)
	}
}

// OnFinding handles the answers of the lists about a source.
func (p *Pipeline) OnFinding(f dnslist.Finding) {
	defer p.o.Panics.Recover("DNS answer", nil) // recovers after the lock below has been released
	now := time.Now()
	p.pending.learn(&f)
	if !p.o.Lists.Listed() {
		return // the names were looked up to spare the source, not to accuse it
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	switch f.RDNS {
	case resolve.StateNone:
		if v, ok := p.scorer.Nameless(f.Source, pointsNoName, now); ok {
			p.EvaluateLocked(&v, f.Source, now)
		}
	case resolve.StateMismatch:
		if v, ok := p.scorer.Nameless(f.Source, pointsOtherName, now); ok {
			p.EvaluateLocked(&v, f.Source, now)
		}
	}
	if f.Sum > 0 {
		if v, ok := p.scorer.Listed(f.Source, f.Sum, f.Words(), now); ok {
			p.EvaluateLocked(&v, f.Source, now)
		}
	}
	if f.Rejects > 0 && f.Listed() {
		p.confirmedLocked(f.Source, f.Rejects, now)
	}
	p.logNoticesLocked()
}
