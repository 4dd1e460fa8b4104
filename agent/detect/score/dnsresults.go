package score

import (
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/config/rules"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file scores the results of the agent's own DNS queries: DNSBL listings and PTR records. Each method changes the
// score of a source (the IPv4 address or IPv6 network of the client), and returns a verdict and true if the source or
// its network has then reached the block threshold. Points that are zero, negative or NaN change nothing.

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

	t := s.clock.timingAt(now)
	src := s.startOffence(source, t)
	src.history.addEvents(maillog.DNSListed, 1)

	weight := s.rules.defs[rules.DNSBLListed].Points[rules.CategorySpam]
	src.dnsblPoints = max(src.dnsblPoints, float32(min(points, maxScore))*weight)

	v, ok = s.scoreNetworksAndEvaluate(src, rules.CategorySpam, t)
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

	t := s.clock.timingAt(now)
	src := s.startOffence(source, t)
	src.history.addEvents(maillog.NoRDNS, 1)

	current := float64(src.scores[rules.CategoryProtocol])
	if current >= 0 && current < points && !s.site.hasUsers(src.key, src.sourceRecord) {
		s.rules.applyRule(src.sourceRecord, src.history, rules.MissingPTR, points-current, 1)
	}

	return s.scoreNetworksAndEvaluate(src, rules.CategoryProtocol, t)
}
