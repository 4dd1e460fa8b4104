package score

import (
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config/rules"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file scores two ways in which a source (an IPv4 address or an IPv6 network) can tie up the mail server: stalled
// sessions, and storms, which are hundreds of fruitless sessions or rejections in a few minutes. Other packages detect
// them. Both add to the score for protocol violations.

// A Stall is a session that has kept a flooded server waiting without bringing mail.
type Stall struct {
	Source       netip.Addr
	Submission   bool // the session was on a submission port
	NoServerName bool // DNS shows that the client has no mail server's name; false if that is unknown
}

// ObserveStall scores a stalled session, unless its source has accepted mail or logins. It returns a verdict if the
// source or its network has reached the block threshold.
func (s *Scorer) ObserveStall(stall Stall, now time.Time) (v Verdict, ok bool) {
	if !stall.Source.IsValid() || s.Credit(stall.Source, now) != (Credit{}) { // the zero Credit means none
		return v, false
	}

	rule := rules.Stalled
	switch {
	case stall.Submission:
		rule = rules.StalledSubmission
	case stall.NoServerName:
		rule = rules.StalledNoName
	}

	t := s.clock.timingAt(now)
	src := s.startOffence(stall.Source, t)
	s.rules.applyRule(src.sourceRecord, src.history, rule, 1, 1)

	// Only clients without a server name count against their network. The servers of one provider, or the users of
	// one mobile network, may all be slow for the same reason.
	if rule == rules.StalledNoName {
		return s.scoreNetworksAndEvaluate(src, rules.CategoryProtocol, t)
	}
	ok = s.evaluate(src, rules.CategoryProtocol, t, &v)
	return v, ok
}

// ObserveStorm scores a storm that the event e has completed. The verdict is valid if the result says so.
func (s *Scorer) ObserveStorm(e *maillog.Event, now time.Time) (v Verdict, result Observation) {
	rule := rules.StormSubmission
	if e.Service() == maillog.ServiceMX {
		rule = rules.Storm
	}
	result.Penalty = s.rules.penalty(rule, 1)
	if result.Penalty == 0 { // the config has turned the rule off
		return v, result
	}

	t := s.clock.timingOf(e, now)
	src := s.startOffence(e.Source, t)
	s.rules.applyRule(src.sourceRecord, src.history, rule, 1, 1)

	result.HasVerdict = s.evaluate(src, rules.CategoryProtocol, t, &v)
	return v, result
}

var stallRules = []rules.Rule{rules.Stalled, rules.StalledNoName, rules.StalledSubmission}

func (h *offenceCounts) stallCount() (n uint32) {
	for _, rule := range stallRules {
		n += uint32(h.ruleCounts[rule])
	}
	return n
}

// blockScope returns the ports that a block with the given cause closes. A block for a flood includes the submission
// ports only if the source has flooded them. h may be nil.
func (h *offenceHistory) blockScope(cause block.Cause) block.Scope {
	if h != nil && cause == block.Flood {
		if h.ruleCounts[rules.StalledSubmission] > 0 || h.ruleCounts[rules.StormSubmission] > 0 {
			return block.ScopeAll
		}
	}
	return cause.Scope()
}
