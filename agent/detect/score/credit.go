package score

import (
	"math"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config/rules"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file gives credit for accepted mail, delivered recipients and successful logins. Credit is a negative score,
// which the offences of a source (an IPv4 address or an IPv6 network) must use up before it can be blocked.
//
// Mail earns credit against dictionary attacks only for different recipients, or an attacker could earn it by writing
// to its own mailbox. The MTA logs the recipient later than the message, so the credit is given in advance and then
// corrected. With the default points, the dictionary score changes as follows:
//
//	message accepted                -24
//	delivered to alice@example.org    0  (the credit was given in advance)
//	delivered to bob@example.org    -24  (a further new recipient)
//	message accepted                -24
//	delivered to alice@example.org  +24  (a repeated recipient cancels the advance)

// observeCredit records an event that lowers the score of its source. Mail submitted by authenticated users earns no
// credit, and its recipients are not treated as local.
func (s *Scorer) observeCredit(k sourceKey, e *maillog.Event, t timing) Observation {
	if e.Submission && e.Kind != maillog.AuthSuccess {
		s.countMessage(e)
		return Observation{}
	}

	if e.FullMailbox != noName && s.site.recordHyphenated(k, e.OrigRecipient, t.at) {
		e = new(*e)
		e.User = e.FullMailbox
	}

	s.site.sharedAddrs.observe(k, e, t.at, t.now)
	if e.Kind == maillog.Recipient {
		return Observation{Recipient: s.observeRecipient(k, e, t)}
	}

	// What is left is an accepted message or a successful login.
	_, r, _ := s.sources.getOrCreate(k, t.at)
	s.sources.setUse(r, useProtected)
	secondsLate := s.rules.decay(r, t)
	decayFactor := s.rules.creditDecay.factor(secondsLate)

	s.site.recordLegitimate(k, e, t.at)
	hist := s.sources.history(r)
	hist.clearOffendedInTrial()

	n := eventCount(e)
	if e.Kind == maillog.Delivered || e.WithMessage {
		addCapped(&r.messageCount, n)
	}

	if e.Kind == maillog.AuthSuccess {
		addCapped(&r.loginCount, n)
		r.renew(loginsAge)
		isNewName := !r.acceptedNames.Has(e.User) // the bitmap also holds login names
		isFirst, isEarlierDay := r.markToday(flagLoginToday, t.at)

		dailyUsers := 0
		if isFirst {
			dailyUsers = max(1, s.localUsers(k, t.at))
		}
		s.rules.creditLogin(r, hist, e, dailyUsers, decayFactor)
		return Observation{IsFirstOfDay: isFirst || isEarlierDay || isNewName}
	}

	r.renew(inboundMailAge)
	isFirst, isEarlierDay := r.markToday(flagMailToday, t.at)
	senderDomain := uint32(e.User)
	s.site.volume.add(k, uint32(n), t.at, t.now)
	s.site.correspondents.recordInbound(senderDomain, t.at)
	s.rules.creditMail(r, hist, n, decayFactor)
	return Observation{IsFirstOfDay: isFirst || isEarlierDay}
}

// markToday sets flagMailToday or flagLoginToday for an event at the given time, and reports whether the event is the
// first to do so. Decay must have been applied up to that time. An event from an earlier day, as in an old log, sets
// no flag. Whether it was the first of its day is unknown.
func (r *sourceRecord) markToday(flag uint8, at uint32) (isFirst, isEarlierDay bool) {
	if at/secondsPerDay != r.updatedAt/secondsPerDay {
		return false, true
	}

	isFirst = r.flags&flag == 0
	r.flags |= flag
	return isFirst, false
}

// observeRecipient records the delivery of an accepted message to a local recipient.
func (s *Scorer) observeRecipient(k sourceKey, e *maillog.Event, t timing) RecipientClass {
	s.site.recordRecipient(e, t.at)
	slot, r, hist := s.sources.get(k)
	if r == nil {
		return 0
	}

	secondsLate := s.rules.decay(r, t)
	isFurtherRecipient := r.mailAwaitingRecipient == 0
	s.rules.creditRecipient(r, hist, e, s.rules.creditDecay.factor(secondsLate))
	s.sources.dirty.add(slot)

	if isFurtherRecipient && s.hasOffsetMisses(k, r, hist) {
		return OffsettingHit
	}
	return 0
}

// HasRecentMessages reports whether the source that contains the address a has had a message accepted in about the
// last month. Unlike Credit, it includes the messages in trials.
func (s *Scorer) HasRecentMessages(a netip.Addr, now time.Time) bool {
	const maxAge = 2 // in intervals of 11 days
	_, r, _, _ := s.decayedCopy(a, now)
	return r.messageCount > 0 && r.age(inboundMailAge) <= maxAge
}

// CountTrialMessage counts a message that was accepted in a trial, without giving credit for it. The source may be new
// to the scorer, because the block may be that of a peer or of the source's network.
func (s *Scorer) CountTrialMessage(e *maillog.Event, now time.Time) {
	if e.Kind == maillog.Delivered {
		s.sources.getOrCreate(s.keys.sourceKey(e.Source), s.clock.seconds(now))
	}
	s.countMessage(e)
}

// countMessage updates the message count of a source for mail that earns no credit. An accepted message raises the
// count, and one that is rejected or discarded afterwards lowers it again.
func (s *Scorer) countMessage(e *maillog.Event) {
	if e.Kind != maillog.Delivered && !e.RevokesDelivery {
		return
	}
	slot, r, hist := s.sources.get(s.keys.sourceKey(e.Source))
	if r == nil {
		return
	}

	if e.RevokesDelivery {
		r.messageCount -= min(1, r.messageCount)
	} else {
		addCapped(&r.messageCount, eventCount(e))
		if !e.Submission {
			r.renew(inboundMailAge)
		}
		if !e.Submission && hist != nil {
			addCapped(&hist.trialMessages, eventCount(e))
		}
	}
	s.sources.dirty.add(slot)
}

// revokeCredit cancels the credit for a message that was rejected or discarded after it was accepted. See
// maillog.Event.RevokesDelivery.
func (s *Scorer) revokeCredit(k sourceKey, e *maillog.Event, t timing) {
	s.site.volume.removeMessage(k, t.at, t.now)
	slot, r, hist := s.sources.get(k)
	if r == nil {
		return
	}

	r.flags &^= flagMailToday
	r.messageCount -= min(1, r.messageCount)
	s.sources.dirty.add(slot)

	// The record counts only the advances of the day of its last update, and a message in a trial has had none.
	isAwaited := r.mailAwaitingRecipient > 0 && (t.at-e.QueuedSeconds)/secondsPerDay >= r.updatedAt/secondsPerDay
	if isAwaited {
		s.rules.revokeCredit(r, hist)
		return
	}

	// The amount is unknown, so take no more than the source has. Pending recipients pay back their own credit.
	settled := r.scores
	if owed := s.pendingCredit.Get(k); owed != nil {
		settled[rules.CategoryDictionary] += owed.points
	}
	for c, points := range s.rules.defs[rules.CreditRevoked].Points {
		points = min(points, max(0, -settled[c]))
		r.scores[c] += points
		if hist != nil {
			hist.initialScores[c] += points
		}
	}
}

// ForfeitCredit returns a verdict on a source that has exceeded its allowance, whatever its score. The source loses its
// dictionary credit, and the exemptions that its mail has earned.
func (s *Scorer) ForfeitCredit(a netip.Addr, now time.Time) Verdict {
	const category = rules.CategoryDictionary
	k := s.keys.sourceKey(a)
	t := s.clock.timingAt(now)
	slot, r, _ := s.sources.getOrCreate(k, t.at)
	s.rules.decay(r, t)

	sum := s.tally(k, r, category)
	sum.category = category
	v := s.newVerdict(k, r, block.Dictionary, block.ScopeMX, t)
	s.fillEvidence(&sum, r, s.sources.history(r), &v.Evidence)
	v.Evidence.ExceedsAllowance = true

	r.scores[category] = max(0, r.scores[category])
	s.sources.dirty.add(slot)
	s.site.volume.removeSource(k)
	if shared := s.site.sharedAddrs.get(k); shared != nil {
		clear(shared.distinctValues[distinctHours][:])
		s.site.sharedAddrs.markChanged(shared)
	}
	return v
}

// creditMail lowers a source's scores for count accepted messages. The credit depends on the recipients, which the MTA
// logs later, so full credit is given in advance. Once maxAdvanceCredits messages are waiting for their recipients to
// be logged, further messages earn less.
func (rs *ruleSet) creditMail(r *sourceRecord, hist *offenceHistory, count int, decayFactor float64) {
	rs.forgiveViolations(r, hist)
	r.clearFloor(rules.CategoryProtocol)

	n := float64(count)
	withFullCredit := min(n, max(0, maxAdvanceCredits-float64(r.mailAwaitingRecipient)))
	rs.applyRule(r, hist, rules.MessageAccepted, withFullCredit, decayFactor)
	rs.applyRule(r, hist, rules.AcceptedAwaitingRecipient, n-withFullCredit, decayFactor)
	addCapped(&r.mailAwaitingRecipient, count)
}

// forgiveViolations removes a source's points for earlier protocol violations. It is called when the MTA accepts a
// message from the source, which suggests that the violations were not an attack.
func (rs *ruleSet) forgiveViolations(r *sourceRecord, hist *offenceHistory) {
	if hist == nil || r.scores[rules.CategoryProtocol] <= 0 {
		return
	}

	// Sum up the forgivable points that earlier messages have not cancelled yet.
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

	// If no message awaits its recipient, this is a further recipient of an earlier one, and had no credit in advance.
	hadReducedAdvance := r.mailAwaitingRecipient > maxAdvanceCredits
	hadFullAdvance := r.mailAwaitingRecipient > 0 && !hadReducedAdvance

	switch {
	case isNew && hadFullAdvance:
		// The source keeps the advance.
	case isNew:
		rs.applyRule(r, hist, rules.NewRecipient, 1, decayFactor)
	case hadReducedAdvance:
		rs.applyRule(r, hist, rules.RecipientLoggedLate, 1, decayFactor) // cancels the reduced advance
	case hadFullAdvance && r.acceptedNames.Len() >= minRegularRecipientBits:
		rs.applyRule(r, hist, rules.RegularRecipient, 1, decayFactor) // cancels most of the advance
	case hadFullAdvance:
		rs.applyRule(r, hist, rules.SameRecipient, 1, decayFactor) // cancels all of it
	}

	r.mailAwaitingRecipient -= min(1, r.mailAwaitingRecipient)
}

// revokeCredit cancels the credit for one message that awaits its recipient.
func (rs *ruleSet) revokeCredit(r *sourceRecord, hist *offenceHistory) {
	if r.mailAwaitingRecipient > maxAdvanceCredits { // the message had a reduced advance
		rs.applyRule(r, hist, rules.RecipientLoggedLate, 1, 1)
		r.addPoints(rules.CategorySpam, -float64(rs.defs[rules.MessageAccepted].Points[rules.CategorySpam]))
	} else {
		rs.applyRule(r, hist, rules.CreditRevoked, 1, 1)
	}
	r.mailAwaitingRecipient--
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
