package score

import (
	"math"
	"net/netip"

	"github.com/mxshield/mxshield/agent/internal/config/rules"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// This file selects the scoring rule that applies to an offending log event. Failed logins are handled in logins.go.

// An offence describes how an offending log event is scored: which rule applies, and how many times.
type offence struct {
	rule       rules.Rule
	eventCount int     // number of events that the log line represents
	multiplier float64 // multiplier for the points of the rule

	// rapidRetryRule is an additional scoring rule that penalizes rapid retries of the same recipient or login name.
	rapidRetryRule rules.Rule
	rapidRetries   int // number of retries that rapidRetryRule penalizes

	raisesFloor bool // the points also raise the level below which the score does not decay

	// name is the recipient or relay domain of the offence, or 0. It adds points to a network only once.
	name                   uint64
	isRecipientList        bool // the name stands for eventCount different recipients, which are repeated only together
	loginNewToNetwork      bool // the login name has not failed before anywhere in the source's network
	loginRepeatedInNetwork bool // it has; both fields are false if the name is not logged
}

// An offenderState is the state of a source just before an offence is scored.
type offenderState struct {
	*sourceRecord
	key     sourceKey
	hash    uint64
	history *offenceHistory
	addr    netip.Addr // address of the offender

	scoreBefore       float32 // highest score of the source, after decay
	isOverThreshold   bool    // the source has already reached the block threshold
	secondsSinceEvent int64   // seconds since the source's last event
	// secondsSinceOffence is the time since the source's last offence or, if that is unknown, since its last event.
	secondsSinceOffence int64
}

// measurePauses sets the times since the source's last event and offence, for an offence at the given time. It must be
// called before decay is applied.
func (src *offenderState) measurePauses(at uint32, isNew bool) {
	src.secondsSinceEvent = int64(at) - int64(src.updatedAt)
	if isNew {
		src.secondsSinceEvent = math.MaxInt32
	}

	// The time since the last offence cannot be shorter than the time since the last event. It may appear so if the
	// system clock was wrong when the offence was recorded.
	src.secondsSinceOffence = src.secondsSinceEvent
	if src.history != nil {
		src.secondsSinceOffence = max(src.secondsSinceEvent, int64(at)-int64(src.history.lastOffence))
	}
}

// classify selects the scoring rule for an offending event. The weight argument is the configured weight of the event's
// kind.
func (s *siteProfile) classify(src offenderState, e *maillog.Event, weight float64) offence {
	n := eventCount(e)
	o := offence{rule: rules.ForKind[e.Kind], eventCount: n, multiplier: float64(n)}

	switch e.Kind {
	case maillog.UnknownRecipient:
		s.classifyUnknownRecipient(&o, src, e)
	case maillog.RelayDenied:
		s.classifyRelayDenied(&o, src, e)
	case maillog.AuthFailure:
		s.classifyFailedLogin(&o, src, e)
	case maillog.Trap:
		s.classifyTrap(&o, src, e)
	case maillog.SpamReject:
		// Spam from an authenticated user is attributed to the account, so the client's IP address gets no points.
		if e.Submission {
			o.rule = rules.RepeatedMistake
		}
	case maillog.Pregreet:
		o.raisesFloor = true
	case maillog.SenderReject, maillog.HeloReject, maillog.NoRDNS:
		// A deferral adds no points, because a legitimate client retries for days until its configuration is fixed.
		if e.Temporary {
			o.rule = rules.RepeatedMistake
		}
	case maillog.DNSBLReject:
		// Rejected bounces add no points, because the MTA may be using a DNSBL that applies only to bounces.
		o.rule = rules.DNSBLListed
		o.multiplier = float64(n) * weight
		if e.AutomatedSender {
			o.multiplier = 0
		}
	}

	switch e.Kind {
	case maillog.UnknownRecipient, maillog.RelayDenied, maillog.Trap:
		s.notices.countRejectedRecipient(e.User, o.rule == rules.RecentRecipient, src.updatedAt)
	}

	if o.rule == rules.None {
		o.rule = rules.CustomWeight
		o.multiplier = float64(n) * weight
	}
	if rules.Defaults[o.rule].Points[rules.CategoryProtocol] > 0 {
		s.excuseViolation(&o, src)
	}
	if o.rule == rules.RepeatedMistake {
		o.multiplier = float64(n - o.rapidRetries)
	}
	return o
}

// excuseViolation lowers the penalty for a protocol violation by a known source.
func (s *siteProfile) excuseViolation(o *offence, src offenderState) {
	if !s.isKnown(src) {
		return
	}

	o.raisesFloor = false
	switch {
	case s.hasUsers(src.key, src.sourceRecord): // mail clients do not behave like MTAs
		o.rule = rules.RepeatedMistake
	case o.rule == rules.RelayAttempt || o.rule == rules.CustomWeight || o.multiplier == 0:
		// These count as they do for any source.
	default:
		a := s.recordAttempt(src, ruleName, uint64(o.rule)<<32)
		o.rapidRetryRule = o.rule
		o.rapidRetries = a.countGuesses(a.repeats(o.eventCount))
		o.countOnce(a)
	}
}

func (s *siteProfile) classifyUnknownRecipient(o *offence, src offenderState, e *maillog.Event) {
	o.name = e.User
	o.isRecipientList = e.SameMessage

	recipient := nameKey(e.User)
	switch {
	case e.User != 0 && s.recipients.has(recipient, src.updatedAt):
		o.rule = rules.RecentRecipient
	// This is probably a local user's typo. Most Postfix versions do not log the login name with a rejection, so the
	// user is recognized by earlier logins from the source.
	case e.Submission && s.hasUsers(src.key, src.sourceRecord):
		o.rule = rules.RepeatedMistake
	case e.AutomatedSender && !e.AfterAcceptedRecipient:
		s.classifyBounce(o, src, e.User)
	case s.correspondents.contains(src.hash, src.updatedAt):
		o.rule = rules.UnknownFromCorrespondent
		s.countRecipientOnce(o, src, e.User)
	case e.User != 0 && s.formerRecipients.has(recipient, src.updatedAt):
		o.rule = rules.FormerRecipient
		s.countRecipientOnce(o, src, e.User)
	default:
		if e.AfterAcceptedRecipient {
			o.rule = rules.UnknownWithValidRecipient
		}
		s.countRecipientOnce(o, src, e.User)
		isRepeat := o.rule == rules.RepeatedMistake
		if !isRepeat && src.isTrusted() && e.User != 0 {
			s.formerRecipients.add(recipient, src.updatedAt)
		}
		if !isRepeat && src.history.unusedOffsets() >= int(o.multiplier) {
			o.rule = rules.OffsetRecipient
		}
	}

	s.sharedAddrs.addRejects(src.key, o.eventCount, src.updatedAt)
}

// countRecipientOnce adjusts the offence so that a rejected recipient adds points only the first time. Rapid retries
// add points only for an unknown source. A known one may be a monitor that alerts a deleted mailbox, or a mail client
// with a message stuck in its outbox.
func (s *siteProfile) countRecipientOnce(o *offence, src offenderState, recipient uint64) {
	if recipient == 0 {
		return
	}

	isCorrespondent := o.rule == rules.UnknownFromCorrespondent
	a := s.recordAttempt(src, recipientName, recipient)
	o.countOnce(a)
	if o.isRecipientList && !a.isRepeat {
		return
	}

	repeats := a.repeats(o.eventCount)
	if repeats > 0 && !isCorrespondent && !s.isKnown(src) {
		o.rapidRetryRule = rules.RapidRecipientRetry
		o.rapidRetries = src.countRapidRetries(recipientName, repeats, src.secondsSinceEvent)
	}
}

// classifyBounce selects the scoring rule for a bounce or a sender verification callout to an unknown recipient. Each
// recipient counts only once, because all bounces of a bulk mailing may go to one address. A burst of bounces gets a
// higher penalty, unless the source's mail was recently accepted, which suggests backscatter from a legitimate server.
func (s *siteProfile) classifyBounce(o *offence, src offenderState, recipient uint64) {
	if recipient != 0 {
		a := s.recordAttempt(src, bounceRecipientName, recipient)
		o.countOnce(a)
		if a.isRepeat {
			return
		}
	}

	o.rule = rules.BounceToUnknown
	isBurst := src.addBounces(int(o.multiplier), src.secondsSinceEvent)
	if isBurst && !src.isActiveSender() {
		o.rule = rules.BounceBurst
	}
}

// A sender's accepted mail protects it from a few spamtraps, because address lists contain old addresses.
const (
	messagesPerTrap = 40
	maxExcusedTraps = 5
)

// classifyTrap selects the scoring rule for mail to a spamtrap.
func (s *siteProfile) classifyTrap(o *offence, src offenderState, e *maillog.Event) {
	o.name = e.User
	if e.User != 0 && s.recipients.has(nameKey(e.User), src.updatedAt) {
		// An active mailbox or domain is listed as a spamtrap by mistake.

		o.rule = rules.RecentRecipient
		return
	}

	if src.acceptedMessages() == 0 {
		return
	}

	names := &src.history.names
	wasExcused := names.index(trapName, uint32(e.User>>32), src.updatedAt) >= 0
	excusable := int(min(src.messageCount/messagesPerTrap, maxExcusedTraps))
	if wasExcused || names.count(trapName, src.updatedAt) < excusable {
		o.rule = rules.UnknownRecipient
		o.countOnce(s.recordAttempt(src, trapName, e.User))
	}
}

// classifyRelayDenied selects the scoring rule for a denied relay attempt. A domain counts once, because a user who
// forgot to authenticate retries the same message.
func (s *siteProfile) classifyRelayDenied(o *offence, src offenderState, e *maillog.Event) {
	if e.User == 0 {
		return
	}

	domain := domainKey(e.User)
	o.name = e.User << 32
	isLocal := s.domains.has(domain, src.updatedAt)
	isFormer := s.formerDomains.has(domain, src.updatedAt)

	if e.ForeignRecipient { // the domain may be a local one that has had no mail yet, so retries add nothing
		isExcused := isLocal || isFormer || e.SameMessage
		if isExcused || s.recordAttempt(src, domainName, o.name).isRepeat {
			o.rule = rules.RepeatedMistake
		}
		return
	}

	if isLocal {
		o.rule = rules.RecentRecipient
		return
	}
	if src.isTrusted() {
		s.formerDomains.add(domain, src.updatedAt)
		s.notices.countStrayDomain(domain.hash, src.hash, src.updatedAt)
	}

	if e.SameMessage {
		o.rule = rules.RelaySameDomain
		return
	}

	a := s.recordAttempt(src, domainName, o.name)
	changesSender := s.changesSender(src, e, a)
	switch {
	case changesSender && !isFormer && !s.isKnown(src):
		o.multiplier = 1
	case a.isRepeat:
		o.rule = rules.RelaySameDomain
	case isFormer:
		o.rule = rules.RelayFormerDomain
	}
}

// senderChangeSeconds is the time within which a relay tester tries its recipient again with another sender.
const senderChangeSeconds = 120

// changesSender records the sender and recipient of a relay attempt, and reports whether the source has just tried that
// recipient and now uses a new sender. A mailing list also has a new sender address for each message, but it writes to
// one recipient less often.
func (s *siteProfile) changesSender(src offenderState, e *maillog.Event, a attempt) bool {
	recipient := uint16(e.User >> 32)
	isSameRecipient := a.position >= 0 && a.recipient == recipient
	a.recipient = recipient

	if e.Sender == 0 || src.isOverThreshold || s.rejectedNames.isFull() {
		return false
	}

	isNewSender := !s.recordReject(uint64(e.Sender)<<32, ^uint32(src.hash), src.updatedAt)
	return isNewSender && isSameRecipient && a.pause < senderChangeSeconds
}
