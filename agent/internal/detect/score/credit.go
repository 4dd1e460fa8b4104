package score

import (
	"math"

	"github.com/mxshield/mxshield/agent/internal/config/rules"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// This file gives credit for accepted mail, delivered recipients and successful logins.

// observeCredit records an event that lowers the score of its source. Mail submitted by authenticated users earns no
// credit, and its recipients are not treated as local.
func (s *Scorer) observeCredit(k sourceKey, h uint64, e *maillog.Event, at, now uint32) {
	if e.Submission && e.Kind != maillog.AuthSuccess {
		s.CountMessage(e)
		return
	}

	s.site.sharedAddrs.observe(k, e, at, now)
	if e.Kind == maillog.Recipient {
		s.observeRecipient(k, h, e, at, now)
		return
	}

	_, r, _ := s.sources.getOrCreate(k, h, at)
	s.sources.setUse(r, useProtected)
	late := s.rules.decay(r, at, now)
	decayFactor := s.rules.creditDecay.factor(late)

	hadLogin := r.flags&flagLoginToday != 0
	s.lastEventWasFirstOfDay = r.markFirstOfDay(e, at)
	s.site.recordLegitimate(k, e, at)

	hist := s.sources.history(r)
	n := eventCount(e)
	if e.Kind == maillog.Delivered || e.WithMessage {
		r.countUsage(uint32(n), 0)
	}

	if e.Kind == maillog.AuthSuccess {
		r.countUsage(0, uint32(n))
		dailyUsers := 0
		if !hadLogin && r.flags&flagLoginToday != 0 {
			dailyUsers = max(1, s.site.userCount(k, at))
		}
		s.rules.creditLogin(r, hist, e, dailyUsers, decayFactor)
		return
	}

	s.site.volume.add(k, uint32(n), at, now)
	s.site.correspondents.recordInbound(uint32(e.User), at)
	s.rules.creditMail(r, hist, n, decayFactor)
}

// observeRecipient records the delivery of an accepted message to a local recipient.
func (s *Scorer) observeRecipient(k sourceKey, h uint64, e *maillog.Event, at, now uint32) {
	s.site.recordRecipient(e, at)
	_, slot, found := s.sources.find(k, h)
	if !found {
		return
	}

	r := s.sources.recordAt(slot)
	late := s.rules.decay(r, at, now)
	s.rules.creditRecipient(r, s.sources.history(r), e, s.rules.creditDecay.factor(late))
	s.sources.dirty.add(slot)
}

// CountMessage updates the message count of a source for mail that earns no credit.
func (s *Scorer) CountMessage(e *maillog.Event) {
	if e.Kind != maillog.Delivered && !e.RevokesDelivery {
		return
	}
	slot, found := s.sources.lookup(s.keys.sourceKey(e.Source))
	if !found {
		return
	}

	r := s.sources.recordAt(slot)
	if e.RevokesDelivery {
		r.messageCount -= min(1, r.messageCount)
	} else {
		r.countUsage(uint32(eventCount(e)), 0)
	}
	s.sources.dirty.add(slot)
}

// revokeCredit cancels the credit for a message that was rejected or discarded after it was accepted. See
// maillog.Event.RevokesDelivery.
func (s *Scorer) revokeCredit(k sourceKey, h uint64, at, now uint32) {
	s.site.volume.removeMessage(k, at, now)
	if _, slot, ok := s.sources.find(k, h); ok {
		r := s.sources.recordAt(slot)
		s.rules.revokeCredit(r, s.sources.history(r))
		r.flags &^= flagMailToday
		r.messageCount -= min(1, r.messageCount)
		s.sources.dirty.add(slot)
	}
}

// creditMail lowers a source's scores for count accepted messages. The credit depends on the recipients, which the MTA
// logs later, so full credit is given in advance. Once maxAdvanceCredits messages are waiting for their recipients to
// be logged, further messages earn less.
func (rs *ruleSet) creditMail(r *sourceRecord, hist *offenceHistory, count int, decayFactor float64) {
	rs.forgiveViolations(r, hist)
	r.clearFloor(rules.CategoryProtocol)

	n := float64(count)
	full := min(n, max(0, maxAdvanceCredits-float64(r.mailAwaitingRecipient)))
	rs.applyRule(r, hist, rules.MessageAccepted, full, decayFactor)
	rs.applyRule(r, hist, rules.AcceptedAwaitingRecipient, n-full, decayFactor)
	r.mailAwaitingRecipient = uint8(min(math.MaxUint8, float64(r.mailAwaitingRecipient)+n))
}

// forgiveViolations removes a source's points for earlier protocol violations. It is called when the MTA accepts a
// message from the source, which suggests that the violations were not an attack.
func (rs *ruleSet) forgiveViolations(r *sourceRecord, hist *offenceHistory) {
	if hist == nil || r.scores[rules.CategoryProtocol] <= 0 {
		return
	}

	forgivable := -float32(hist.ruleCounts[rules.ViolationForgiven])
	for rule, n := range hist.ruleCounts {
		if rs.defs[rule].IsForgivable {
			forgivable += rs.defs[rule].Points[rules.CategoryProtocol] * float32(n)
		}
	}

	forgiven := min(forgivable, r.scores[rules.CategoryProtocol], maxForgivenPerMessage)
	if forgiven >= 1 {
		rs.applyRule(r, hist, rules.ViolationForgiven, float64(forgiven), 1)
	}
}

// creditRecipient adjusts a source's credit when one of its messages is delivered to a recipient. A new recipient earns
// credit, unless that credit was already given when the message was accepted. A repeated recipient cancels most or all
// of the credit that was given for the message.
func (rs *ruleSet) creditRecipient(r *sourceRecord, hist *offenceHistory, e *maillog.Event, decayFactor float64) {
	isNew := r.addRecipient(e)
	lackedAdvance := r.mailAwaitingRecipient > maxAdvanceCredits
	repeatRule := rules.SameRecipient
	if r.recipients.Len() >= minRegularRecipientBits {
		repeatRule = rules.RegularRecipient
	}

	switch {
	case isNew && (lackedAdvance || r.mailAwaitingRecipient == 0):
		rs.applyRule(r, hist, rules.NewRecipient, 1, decayFactor)
	case isNew || r.mailAwaitingRecipient == 0:
		// The credit was given in advance, or there is none to cancel.
	case lackedAdvance:
		rs.applyRule(r, hist, rules.RecipientLoggedLate, 1, decayFactor)
	default:
		rs.applyRule(r, hist, repeatRule, 1, decayFactor)
	}

	r.mailAwaitingRecipient -= min(1, r.mailAwaitingRecipient)
}

// revokeCredit cancels the credit for one accepted message.
func (rs *ruleSet) revokeCredit(r *sourceRecord, hist *offenceHistory) {
	switch {
	case r.mailAwaitingRecipient > maxAdvanceCredits:
		rs.applyRule(r, hist, rules.RecipientLoggedLate, 1, 1)
		fallthrough
	case r.mailAwaitingRecipient == 0:
		r.addPoints(rules.CategorySpam, -float64(rs.defs[rules.MessageAccepted].Points[rules.CategorySpam]))
	default:
		rs.applyRule(r, hist, rules.CreditRevoked, 1, 1)
	}
	r.mailAwaitingRecipient -= min(1, r.mailAwaitingRecipient)
}

// acceptedMessages estimates from the source's credit how many of its messages were accepted. Rejected spam lowers the
// result.
func (r *sourceRecord) acceptedMessages() uint32 {
	points := min(r.scores[rules.CategorySpam], r.scores[rules.CategoryDictionary]/dictionaryCreditRatio)
	return creditedEvents(points, rules.Defaults[rules.MessageAccepted].Points[rules.CategorySpam])
}

// dictionaryCreditRatio is the credit for a message in the dictionary category, relative to that in the spam category.
const dictionaryCreditRatio = 1.2

// loginCredit returns the source's credit for successful logins, counted once per user and day. Failed logins reduce
// it.
func (r *sourceRecord) loginCredit() uint32 {
	const category = rules.CategoryBruteForce
	return creditedEvents(r.scores[category], rules.Defaults[rules.LoginSuccess].Points[category])
}

func (r *sourceRecord) hasCredit() bool { return r.acceptedMessages() > 0 || r.loginCredit() > 0 }

// creditedEvents returns the number of events that it takes to reach a negative score, or 0 for any other score.
func creditedEvents(score, pointsPerEvent float32) uint32 {
	if score >= 0 {
		return 0
	}
	return uint32(max(1, math.Round(float64(score)/float64(pointsPerEvent))))
}
