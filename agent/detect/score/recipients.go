package score

import (
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config/rules"
	"github.com/mxshield/mxshield/agent/lib/sketch"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file tells what the scorer knows about the recipients of a source, so that the allowance and storms count them
// as the score does.

// A RecipientClass is the scorer's judgement of the recipient of an event.
type RecipientClass uint8

// These are the classes. A miss is a nonexistent recipient. The zero value stands for any other event, and for a
// rejection that is the server's fault or has no points by the config.
const (
	NewMiss    RecipientClass = iota + 1
	OffsetMiss                // a new miss without points, because a greylisted recipient offsets it
	RepeatedMiss
	GreylistedHit // it is known to exist, and is deferred for the first time
	OffsettingHit // with it, the delivered recipients of a message have offset all misses
)

// IsMiss reports whether the recipient does not exist.
func (c RecipientClass) IsMiss() bool { return c == NewMiss || c == OffsetMiss || c == RepeatedMiss }

// classOfRejection returns the class for an offence that has matched a rule.
func classOfRejection(e *maillog.Event, rule rules.Rule, penalty float64) RecipientClass {
	switch {
	case e.Kind != maillog.UnknownRecipient:
	case rule == rules.RepeatedMistake:
		return RepeatedMiss
	case rule == rules.OffsetRecipient:
		return OffsetMiss
	case penalty > 0:
		return NewMiss
	}
	return 0
}

// hasOffsetMisses reports whether a source has had misses, but has no points left for them even without the credit for
// its pending recipients.
func (s *Scorer) hasOffsetMisses(k sourceKey, r *sourceRecord, hist *offenceHistory) bool {
	points := r.scores[rules.CategoryDictionary]
	if owed := s.pendingCredit.Get(k); owed != nil {
		points += owed.points
	}
	hasMisses := hist != nil && hist.eventCounts[maillog.UnknownRecipient] > 0
	return hasMisses && points <= 0 && !s.rules.reachesThreshold(float64(r.highestScore()))
}

// Recipients estimates the recent recipients of a source. The numbers are too low for a source with many.
type Recipients struct {
	Hits, Greylisted, Guesses, Bounces int

	Awaited    int  // the hits that are messages whose first recipient has not been logged
	HasMailbox bool // in the last days, mail of the source has reached a mailbox, or a user has logged in
}

// Recipients returns the recipients of the source that contains a.
func (s *Scorer) Recipients(a netip.Addr) (n Recipients) {
	const category = rules.CategoryDictionary
	_, r, hist := s.sources.get(s.keys.sourceKey(a))
	if r == nil {
		return n
	}

	n.Hits = int(r.messageCount)
	n.Awaited = int(r.mailAwaitingRecipient)
	n.HasMailbox = r.acceptedNames.Len() > 0
	if n.Hits > 0 { // a message may have had many recipients
		n.Hits = max(n.Hits, int(creditedEvents(r.scores[category], rules.Defaults[rules.NewRecipient].Points[category])))
	}
	if hist == nil {
		return n
	}

	count := func(rule rules.Rule) int { return int(hist.ruleCounts[rule]) }
	n.Greylisted = max(0, count(rules.GreylistedRecipient)-n.Hits)
	n.Bounces = count(rules.BounceToUnknown) + count(rules.BounceBurst)
	n.Guesses = count(rules.UnknownRecipient) + count(rules.UnknownWithValidRecipient) + count(rules.FormerRecipient) +
		count(rules.OffsetRecipient)
	return n
}

// Role reports whether the source that contains a is exempt as a major sender or a relay, after mail in several hours.
// It also returns the sender domains of its recent mail.
func (s *Scorer) Role(a netip.Addr, now time.Time) (isExempt bool, domains sketch.Hashes64) {
	k := s.keys.sourceKey(a)
	at := s.clock.seconds(now)
	shared := s.site.sharedAddrAt(k, at)
	hours := max(s.site.volume.shareOf(k, at).activeHours, shared.countDistinct(distinctHours))

	isExempt = hours >= minMajorSenderHours && s.exemption(k, at).covers(block.ScopeMX)
	senders := shared.distinctValues[distinctSenders]
	return isExempt, senders[currentPeriod] | senders[previousPeriod]
}
