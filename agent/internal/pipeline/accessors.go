package pipeline

import (
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// EventCounts holds the number of events by mail server and kind.
type EventCounts [maillog.NumMTAs][maillog.NumKinds]uint64

// Events returns the number of events since the agent started.
func (p *Pipeline) Events() EventCounts {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.eventCounts
}

// BlocksMade returns the number of automatic blocks since the agent started.
func (p *Pipeline) BlocksMade() (n uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, k := range p.blockCounts {
		n += k
	}
	return n
}

// LookupScore returns the score of the source that contains the address.
func (p *Pipeline) LookupScore(a netip.Addr, now time.Time) (score.SourceStatus, bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.scorer.Lookup(a, now)
}

// SampleLines returns recent log lines with offences by the source that contains the address.
func (p *Pipeline) SampleLines(a netip.Addr) []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.sampleLines.Get(p.opts.Config.SourceOf(a))
}

// InstallTime returns the agent's installation time, taken as the time at which it started to keep scores. It returns
// the zero time if that is unknown.
func (p *Pipeline) InstallTime() time.Time {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.scorer.InstallTime()
}

// HasAcceptedMail reports whether the scorer has seen accepted mail from the address.
func (p *Pipeline) HasAcceptedMail(a netip.Addr) bool {
	acc, ok := p.LookupScore(a, time.Now())
	return ok && acc.Evidence.Accepted > 0
}

// HasLegitimateHistory reports whether the address belongs to a known sender, or has had mail accepted or logged in
// successfully.
func (p *Pipeline) HasLegitimateHistory(a netip.Addr) bool {
	now := time.Now()
	if p.opts.KnownSenders.Lookup(a, p.opts.Table.TrustedNow(now)).Known() {
		return true
	}
	acc, ok := p.LookupScore(a, now)
	return ok && (acc.Evidence.Accepted > 0 || acc.Evidence.Logins > 0)
}

// Allowlisted reports whether the address can never be blocked, so that a DNSBL query for it would be useless.
func (p *Pipeline) Allowlisted(a netip.Addr) bool {
	switch p.opts.Table.Decide(p.opts.Config.SourceOf(a), time.Now()).Rule {
	case block.RuleNever, block.RuleConfig, block.RuleManualAllow:
		return true
	}
	return false
}

// OwnAddrs returns the addresses and gateways of this host.
func (p *Pipeline) OwnAddrs() []netip.Addr {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Clone(p.ownAddrs)
}

// Status adds the event and block counters to s, and the warnings of the parser and the scorer to warnings.
func (p *Pipeline) Status(s *control.Status, warnings map[string]string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, n := range p.scorer.Notices(time.Now()) {
		warnings["verdict "+n.Key] = n.Text
	}
	for i, text := range p.loginNames.Warnings() {
		warnings[fmt.Sprintf("unnamed %d", i)] = text
	}
	for _, name := range p.parser.MismatchedFormats() {
		warnings["format "+name] = "log format " + name + ": most lines match only the start of a pattern, so events may be missed; check whether the program's version has changed its log format (see `mxshieldctl manual log-formats`)"
	}
	s.Events, s.EventsByMTA, s.Made = map[string]uint64{}, map[string]map[string]uint64{}, map[string]uint64{}
	for m, kinds := range p.eventCounts {
		by := map[string]uint64{}
		for k, n := range kinds {
			if n > 0 {
				by[maillog.Kind(k).String()] = n
				s.Events[maillog.Kind(k).String()] += n
			}
		}
		if len(by) > 0 {
			s.EventsByMTA[maillog.MTA(m).String()] = by
		}
	}
	for c, n := range p.blockCounts {
		if n > 0 {
			s.Made[block.Cause(c).String()] = n
		}
	}
	s.Sources, s.KnownSenders = p.scorer.Len(), p.scorer.SenderCount()
}

// MayBeKnownSender reports whether mail from the address may have been accepted before. In a cluster it always returns
// true, because another node may have accepted such mail.
func (p *Pipeline) MayBeKnownSender(a netip.Addr) bool {
	if p.opts.Config.Cluster != nil || p.HasAcceptedMail(a) || p.opts.KnownSenders.Lookup(a, p.opts.Table.TrustedNow(time.Now())).Known() {
		return true
	}
	e := p.StoredEvidence(p.opts.Config.SourceOf(a))
	return e != nil && e.Accepted > 0
}
