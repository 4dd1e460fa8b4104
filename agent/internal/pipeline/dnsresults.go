package pipeline

import (
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/internal/detect/dnslist"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// zeroTimeUnix is the zero time.Time in Unix seconds. It identifies events that have no timestamp.
var zeroTimeUnix = time.Time{}.Unix()

// queryListsLocked queues DNSBL queries for the source of an event, without waiting for them. It returns true if the
// caller must not score the event, because a DNSBL rejection by the MTA counts only once the agent's own query confirms
// it.
func (p *Pipeline) queryListsLocked(e *maillog.Event, now time.Time) (done bool) {
	if p.opts.DNSLists.engine == nil || e.Submission { // authenticated users often connect from listed residential addresses
		return false
	}
	// Lines older than the score half-life cause no DNSBL queries, so that reading a log from the beginning does not
	// use up the daily query budget. The times are compared in seconds, because subtracting two time.Time values would
	// cost more than the rest of this function.
	second, at := now.Unix(), e.Time.Unix()
	old := second-at > int64(p.opts.Config.Block.HalfLife/time.Second) && at != zeroTimeUnix
	if e.Kind != maillog.DNSBLReject {
		if e.Kind != maillog.Disconnect && !old {
			p.opts.DNSLists.collector.Add(e.Source, second)
		}
		return false
	}
	// Do not count a rejected bounce message or sender verification callout, because the MTA may apply that DNSBL only
	// to such mail.
	if !old && !e.AutomatedSender && p.opts.DNSLists.HasLists() && p.opts.DNSLists.engine.ConfirmReject(e.Source, e.Count) {
		p.scoreConfirmedRejectsLocked(e.Source, e.Count, now)
	}
	return true
}

// scoreConfirmedRejectsLocked scores n DNSBL rejections by the MTA that the agent's own query has confirmed.
func (p *Pipeline) scoreConfirmedRejectsLocked(a netip.Addr, n int, now time.Time) {
	if v, ok := p.scorer.ObserveConfirmedRejects(a, n, p.opts.Config.Weights[maillog.DNSBLReject], now); ok {
		p.EvaluateLocked(&v, a, now)
	}
}

// OnDNSFinding scores the DNSBL and PTR results for a source.
func (p *Pipeline) OnDNSFinding(f dnslist.Finding) {
	defer p.opts.Panics.Recover("DNS answer", nil) // recovers after the lock below has been released
	now := time.Now()
	p.ptrLookups.learnNames(&f)
	if !p.opts.DNSLists.HasLists() {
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
	if f.TotalPoints > 0 {
		if v, ok := p.scorer.ObserveListing(f.Source, f.TotalPoints, f.Describe(), now); ok {
			p.EvaluateLocked(&v, f.Source, now)
		}
	}
	if f.PendingRejects > 0 && f.Listed() {
		p.scoreConfirmedRejectsLocked(f.Source, f.PendingRejects, now)
	}
	p.logNoticesLocked()
}
