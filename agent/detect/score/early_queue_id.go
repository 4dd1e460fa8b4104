package score

import (
	"github.com/mxshield/mxshield/agent/config/rules"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// An unknown recipient costs less if Postfix logs it with a queue ID, which normally shows that the message has a valid
// recipient. With smtpd_delay_open_until_valid_rcpt = no, every message has one. The end of the session then shows that
// there was no valid recipient; see maillog.Event.WithoutValidRecipient.

// chargeFullPoints raises the points for the unknown recipients of a session to those of the main rule, and returns
// the difference. If that leads to a verdict, it writes the verdict to v.
func (s *Scorer) chargeFullPoints(k sourceKey, e *maillog.Event, t timing, v *Verdict) (float64, bool) {
	const reducedRule, fullRule = rules.UnknownWithValidRecipient, rules.UnknownRecipient
	_, _, hist := s.sources.get(k)
	if hist == nil || s.isBlockedIndividually(k, e, t.systemNow) {
		return 0, false
	}

	// Some of the recipients may have matched another rule, for example as repeats.
	count := float64(min(e.WithoutValidRecipient, hist.ruleCounts[reducedRule]))
	points := s.rules.penalty(fullRule, count) - s.rules.penalty(reducedRule, count)
	offender, _ := s.offenderIn(k, e.Source, hist) // in an IPv6 network, it may be another address
	if points <= 0 || offender != e.Source {
		return 0, false
	}

	src := s.startOffence(e.Source, t)
	src.history.ruleCounts[reducedRule] -= min(uint16(count), src.history.ruleCounts[reducedRule])
	src.history.addRule(fullRule, count)
	src.addPoints(rules.CategoryDictionary, points)

	// A network is charged once for a recipient. The inverted hash keeps these points apart from the earlier ones.
	var name uint64
	if tried := src.history.names.all(); len(tried) > 0 {
		name = asName(^tried[0].hash)
	}
	const isNewLoginName = false
	forNetwork := networkPoints(src.scoreBefore, src.highestScore()-src.scoreBefore, isNewLoginName)
	return points, s.scoreNetworks(src, forNetwork, name, t, v) || s.evaluate(src, rules.CategoryDictionary, t, v)
}
