package score

import "github.com/mxshield/mxshield/agent/internal/parse/maillog"

// This file selects the scoring rule that applies to an offending log event. Failed logins are handled in logins.go.

// An offence describes how an offending log event is scored: which rule applies, and how many times.
type offence struct {
	rule       Rule
	eventCount int     // number of events that the log line represents
	multiplier float64 // multiplier for the points of the rule

	// rapidRetryRule is an additional scoring rule that penalizes rapid retries of the same recipient or login name.
	rapidRetryRule Rule
	rapidRetries   int // number of retries that rapidRetryRule penalizes

	raisesFloor       bool // the points also raise the level below which the score does not decay
	loginNewToNetwork bool // this login name has not failed before anywhere in the source's network
}

// An offenderState is the state of a source just before an offence is scored.
type offenderState struct {
	*sourceRecord
	key  sourceKey
	hash uint64

	secondsSinceEvent int64 // seconds since the source's last event
	// secondsSinceOffence is the time since the source's last offence or, if that is unknown, since its last event.
	secondsSinceOffence int64
}

// classify selects the scoring rule for an offending event. The weight argument is the configured weight of the event's
// kind.
func (s *siteProfile) classify(r offenderState, e *maillog.Event, weight float64) offence {
	n := min(max(e.Count, 1), maxEventsPerLine)
	o := offence{rule: defaultRuleFor[e.Kind], eventCount: n, multiplier: float64(n)}
	switch e.Kind {
	case maillog.UnknownRecipient:
		s.classifyUnknownRecipient(&o, r, e)
	case maillog.RelayDenied:
		s.classifyRelayDenied(&o, r, e)
	case maillog.AuthFailure:
		s.classifyFailedLogin(&o, r, e)
	case maillog.Trap:
		if e.User != 0 && s.recipients.has(uint32(e.User>>32)) { // an active mailbox or domain is listed as a spamtrap by mistake
			o.rule = ruleRecentRecipient
		}
	case maillog.SpamReject:
		// Spam from an authenticated user is attributed to the account, so the client's IP address gets no points.
		if e.Submission {
			o.rule = ruleRepeatedMistake
		}
	case maillog.Pregreet:
		o.raisesFloor = r.acceptedMessages() == 0
	case maillog.ProtocolError:
		// An occasional protocol error from a source whose mail is accepted is probably a bug in a legitimate device.
		if r.secondsSinceEvent >= burstGapSeconds && r.isActiveSender() {
			o.rule = ruleRepeatedMistake
		}
	case maillog.RateLimit:
		// Ignore rate limit hits within the same second. A large provider may open a hundred connections at once, and
		// have fifty of them rejected before its first accepted message earns it any credit.
		if r.secondsSinceEvent == 0 {
			o.multiplier = 0
		}
	case maillog.SenderReject, maillog.HeloReject, maillog.NoRDNS:
		// A deferral adds no points, because a legitimate client retries for days until its configuration is fixed.
		if e.Temporary {
			o.rule = ruleRepeatedMistake
		}
	case maillog.DNSBLReject:
		// Rejected bounces add no points, because the MTA may be using a DNSBL that applies only to bounces.
		if o.rule, o.multiplier = ruleDNSBLListed, float64(n)*weight; e.AutomatedSender {
			o.multiplier = 0
		}
	}
	if e.Kind == maillog.UnknownRecipient || e.Kind == maillog.RelayDenied || e.Kind == maillog.Trap {
		if s.notices.validRecipients.addReject(e.User, o.rule == ruleRecentRecipient, r.updatedAt) {
			s.notices.enqueue(s.notices.validRecipients.buildNotice())
		}
	}
	if o.rule == noRule {
		o.rule, o.multiplier = ruleCustomWeight, float64(n)*weight
	}
	// Protocol violations add no points if users log in from the source, because mail clients do not behave like MTAs.
	if defaultRules[o.rule].points[CategoryProtocol] > 0 && s.hasUsers(r.key, r.sourceRecord) {
		o.rule, o.multiplier, o.raisesFloor = ruleRepeatedMistake, float64(n), false
	}
	return o
}

func (s *siteProfile) classifyUnknownRecipient(o *offence, r offenderState, e *maillog.Event) {
	o.rapidRetryRule = ruleRapidRecipientRetry
	recipient := uint32(e.User >> 32)
	switch {
	case e.User != 0 && s.recipients.has(recipient):
		o.rule = ruleRecentRecipient
	// This is probably a local user's typo. Most Postfix versions do not log the login name with a rejection, so the
	// user is recognized by earlier logins from the source.
	case e.Submission && s.hasUsers(r.key, r.sourceRecord):
		o.rule = ruleRepeatedMistake
	case e.AutomatedSender && !e.AfterAcceptedRecipient:
		s.classifyBounce(o, r, e.User)
	case s.correspondents.contains(r.hash):
		o.rule = ruleUnknownFromCorrespondent
	case e.User != 0 && s.formerRecipients.has(recipient):
		o.rule = ruleFormerRecipient
		o.countRecipientOnce(r, e.User)
	default:
		if e.AfterAcceptedRecipient {
			o.rule = ruleUnknownWithValidRecipient
		}
		o.countRecipientOnce(r, e.User)
		if r.isTrusted() && o.rule != ruleRepeatedMistake && e.User != 0 {
			s.formerRecipients.add(recipient, r.updatedAt)
		}
	}
	// Do not penalize rapid retries from legitimate sources, such as a monitor that alerts a deleted mailbox or a mail
	// client with a message stuck in its outbox.
	if o.rapidRetries > 0 && (r.isActiveSender() || s.hasUsers(r.key, r.sourceRecord)) {
		o.rapidRetries = 0
	}
	s.sharedAddrs.addRejects(r.key, r.hash, o.eventCount, r.updatedAt)
}

// classifyBounce selects the scoring rule for a bounce or a sender verification callout to an unknown recipient. Each
// recipient counts only once, because all bounces of a bulk mailing may go to one address. A burst of bounces gets a
// higher penalty, unless the source's mail was recently accepted, which suggests backscatter from a legitimate server.
func (s *siteProfile) classifyBounce(o *offence, r offenderState, recipient uint64) {
	if recipient != 0 {
		if s.recordReject(recipient, ^uint32(r.hash), r.updatedAt) {
			o.rule = ruleRepeatedMistake
			return
		}
		o.multiplier = 1
	}
	if o.rule = ruleBounceToUnknown; r.addBounces(int(o.multiplier), r.secondsSinceEvent) && !r.isActiveSender() {
		o.rule = ruleBounceBurst
	}
}

func (s *siteProfile) classifyRelayDenied(o *offence, r offenderState, e *maillog.Event) {
	if e.User == 0 {
		return
	}
	domain, domainBits := uint32(e.User), e.User<<32 // the lower 32 bits of the hash identify the domain
	if r.isTrusted() && !s.recipients.has(domain) && s.notices.strayDomain.addReject(domain, r.hash, r.updatedAt) {
		s.notices.enqueue(s.notices.strayDomain.buildNotice())
	}
	switch {
	case s.recipients.has(domain):
		o.rule = ruleRecentRecipient
	case e.SameMessage || r.hasTried(domainBits): // probably a user who forgot to authenticate
		o.rule = ruleRelaySameDomain
	case s.formerRecipients.has(domain):
		o.rule = ruleRelayFormerDomain
	}
	if r.isTrusted() && o.rule != ruleRecentRecipient {
		s.formerRecipients.add(domain, r.updatedAt)
	}
	// Record only the first recipient domain of a message, because a message with many recipients would fill the small
	// triedNames bitmap.
	if !e.SameMessage {
		r.triedNames.Add(domainBits)
	}
}

// countRecipientOnce adjusts the offence so that a rejected recipient adds points only the first time. Later attempts
// add points only if the source retries many times without a pause.
func (o *offence) countRecipientOnce(r offenderState, name uint64) {
	if name == 0 {
		return
	}
	if r.hasTried(name) {
		o.rule = ruleRepeatedMistake
		o.rapidRetries = r.countRapidRetries(o.eventCount, r.secondsSinceEvent)
		return
	}
	r.triedNames.Add(name)
	o.multiplier = 1
	if o.eventCount > 1 {
		o.rapidRetries = r.countRapidRetries(o.eventCount-1, r.secondsSinceEvent)
	}
}
