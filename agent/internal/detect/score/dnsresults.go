package score

import (
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/internal/config/rules"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// This file scores the results of the agent's own DNS queries: DNSBL listings and PTR records.

// ObserveListing records the DNSBL results for a source. The points argument is the sum over all DNSBLs that list the
// source, and lists holds their names. ObserveListing returns a verdict if the source has reached the block threshold,
// which a listing alone can cause.
//
// A listing counts only once, so repeated hourly queries do not add up to a block. If points is zero or negative,
// nothing changes, because the caller handles DNSWL results.
func (s *Scorer) ObserveListing(source netip.Addr, points float64, lists string, now time.Time) (v Verdict, ok bool) {
	if !source.IsValid() || !(points > 0) {
		return v, false
	}
	ok = s.evaluateDNSResult(source, maillog.DNSListed, now, &v, func(r *sourceRecord, _ *offenceHistory) rules.Category {
		r.dnsblPoints = max(r.dnsblPoints, float32(min(points, 1e6))*s.rules.defs[rules.DNSBLListed].Points[rules.CategorySpam])
		return rules.CategorySpam
	})
	v.Evidence.Lists = lists
	return v, ok
}

// ObserveMissingPTR records that a source has no forward-confirmed PTR record, and raises its protocol score to the
// given points. The score stays unchanged if it is already higher, if it is negative, or if users log in from the
// source.
func (s *Scorer) ObserveMissingPTR(source netip.Addr, points float64, now time.Time) (v Verdict, ok bool) {
	if !source.IsValid() || !(points > 0) {
		return v, false
	}
	ok = s.evaluateDNSResult(source, maillog.NoRDNS, now, &v, func(r *sourceRecord, hist *offenceHistory) rules.Category {
		if more := points - float64(r.scores[rules.CategoryProtocol]); more > 0 && r.scores[rules.CategoryProtocol] >= 0 && !s.site.hasUsers(s.keys.sourceKey(source), r) {
			s.rules.applyRule(r, hist, rules.MissingPTR, more, 1)
		}
		return rules.CategoryProtocol
	})
	return v, ok
}

// ObserveConfirmedRejects records n DNSBL rejections by the MTA that the agent's own query has confirmed. Each
// rejection adds the given points.
func (s *Scorer) ObserveConfirmedRejects(source netip.Addr, n int, points float64, now time.Time) (v Verdict, ok bool) {
	if !source.IsValid() || !(points > 0) {
		return v, false
	}
	ok = s.evaluateDNSResult(source, maillog.DNSBLReject, now, &v, func(r *sourceRecord, hist *offenceHistory) rules.Category {
		count := min(max(n, 1), maxEventsPerLine)
		hist.addEvents(maillog.DNSBLReject, count-1) // evaluateDNSResult has counted one
		return s.rules.applyRule(r, hist, rules.DNSBLListed, min(points, 1e6)*float64(count), 1)
	})
	return v, ok
}

// evaluateDNSResult applies a DNS result to a source's scores by calling change, which returns the affected category.
// If the source or its network must now be blocked, it writes the verdict to v and returns true.
func (s *Scorer) evaluateDNSResult(source netip.Addr, kind maillog.Kind, now time.Time, v *Verdict, change func(*sourceRecord, *offenceHistory) rules.Category) bool {
	at := s.clock.seconds(now)
	k := s.keys.sourceKey(source)
	h := s.keys.hash(k)
	slot, r, _ := s.sources.getOrCreate(k, h, at, false)
	s.rules.decay(r, at, at)
	hist := s.recordOffence(slot, at)
	hist.setOffender(source)
	hist.addEvents(kind, 1)
	before := r.highestScore()
	category := change(r, hist)
	forNetwork := networkPoints(before, r.highestScore()-before, false)
	return s.evaluateNetworks(k, r, hist, forNetwork, 0, at, at, now, v) || s.evaluate(k, source, r, hist, category, at, at, now, v)
}
