package pipeline

import (
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/internal/detect/dnslist"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// zeroTimeUnix is the Unix time of an event without a timestamp.
var zeroTimeUnix = time.Time{}.Unix()

// queryListsLocked queues DNSBL queries for the source of an event, without waiting for them. It reports whether the
// event must not be scored: a DNSBL rejection by the MTA counts only once the agent's own query confirms it.
func (p *Pipeline) queryListsLocked(e *maillog.Event, now time.Time) (done bool) {
	if p.o.Lists.engine == nil || e.Submission { // authenticated users often connect from listed residential addresses
		return false
	}
	// Lines older than one half-life cause no queries, so that reading a log from the beginning does not use up the
	// daily query budget. The times are compared in seconds, because subtracting two time.Time values would cost more
	// than the rest of this function.
	second, at := now.Unix(), e.Time.Unix()
	old := second-at > int64(p.o.Config.Block.HalfLife/time.Second) && at != zeroTimeUnix
	if e.Kind != maillog.DNSBLReject {
		if e.Kind != maillog.Disconnect && !old {
			p.o.Lists.collector.Add(e.Source, second)
		}
		return false
	}
	// The MTA may query a DNSBL only for bounces, so a rejected bounce does not count.
	if !old && !e.AutomatedSender && p.o.Lists.HasLists() && p.o.Lists.engine.ConfirmReject(e.Source, e.Count) {
		p.scoreConfirmedRejectsLocked(e.Source, e.Count, now)
	}
	return true
}

// scoreConfirmedRejectsLocked scores n DNSBL rejections by the MTA that the agent's own query has confirmed.
func (p *Pipeline) scoreConfirmedRejectsLocked(a netip.Addr, n int, now time.Time) {
	if v, ok := p.scorer.ObserveConfirmedRejects(a, n, p.o.Config.Weights[maillog.DNSBLReject], now); ok {
		p.EvaluateLocked(&v, a, now)
	}
}

// OnFinding scores the DNSBL and PTR results for a source.
func (p *Pipeline) OnFinding(f dnslist.Finding) {
	defer p.o.Panics.Recover("DNS answer", nil) // recovers after the lock below has been released
	now := time.Now()
	p.pending.learnNames(&f)
	if !p.o.Lists.HasLists() {
		return // PTR names that were looked up only for the allowlist add no points
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	switch f.RDNS {
	case resolve.StateNone:
		if v, ok := p.scorer.ObserveMissingPTR(f.Source, pointsNoPTR, now); ok {
			p.EvaluateLocked(&v, f.Source, now)
		}
	case resolve.StateMismatch:
		if v, ok := p.scorer.ObserveMissingPTR(f.Source, pointsUnconfirmedPTR, now); ok {
			p.EvaluateLocked(&v, f.Source, now)
		}
	}
	if f.Sum > 0 {
		if v, ok := p.scorer.ObserveListing(f.Source, f.Sum, f.Describe(), now); ok {
			p.EvaluateLocked(&v, f.Source, now)
		}
	}
	if f.Rejects > 0 && f.Listed() {
		p.scoreConfirmedRejectsLocked(f.Source, f.Rejects, now)
	}
	p.logNoticesLocked()
}
