package score

import "github.com/mxshield/mxshield/agent/internal/parse/maillog"

// This file selects the rule for an offence. The rules for failed logins are in logins.go.

// An offence is an event together with the rule that applies to it.
type offence struct {
	rule  Rule
	count int     // number of events that the log line represents
	times float64 // multiplier for the points of the rule

	// rapidRule is the additional rule for retrying the same name many times without a pause.
	rapidRule    Rule
	rapidRetries int // how often rapidRule applies

	raisesFloor  bool // the points also raise the decay floor; see decayfloor.go
	newToNetwork bool // no address in the source's network has failed under this login name
}

// An offender is the state of a source just before an offence.
type offender struct {
	*record
	key  key
	hash uint64

	gap        int64 // seconds since the source's last event
	offenceGap int64 // seconds since the source's last offence, or gap if that is unknown
}

// classify selects the rule for an event. weight is the configured weight of the event's kind.
func (s *siteProfile) classify(r offender, e *maillog.Event, weight float64) offence {
	n := min(max(e.Count, 1), maxEventsPerLine)
	o := offence{rule: defaultRuleFor[e.Kind], count: n, times: float64(n)}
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
		if e.Submission { // the account is responsible, not the address
			o.rule = ruleRepeatedMistake
		}
	case maillog.Pregreet:
		o.raisesFloor = r.acceptedMessages() == 0
	case maillog.ProtocolError:
		if r.gap >= burstGapSeconds && r.isActiveSender() { // probably a legitimate device with a long-standing bug
			o.rule = ruleRepeatedMistake
		}
	case maillog.RateLimit:
		// A provider that opens a hundred connections at once is rejected fifty times before its first message is
		// accepted.
		if r.gap == 0 {
			o.times = 0
		}
	case maillog.SenderReject, maillog.HeloReject, maillog.NoRDNS:
		if e.Temporary { // a deferred client retries for days, until its operator fixes it
			o.rule = ruleRepeatedMistake
		}
	case maillog.DNSBLReject:
		if o.rule, o.times = ruleDNSBLListed, float64(n)*weight; e.AutomatedSender { // the DNSBL may apply only to bounces
			o.times = 0
		}
	}
	if e.Kind == maillog.UnknownRecipient || e.Kind == maillog.RelayDenied || e.Kind == maillog.Trap {
		if s.notices.lost.addReject(e.User, o.rule == ruleRecentRecipient, r.updatedAt) {
			s.notices.raise(s.notices.lost.notice())
		}
	}
	if o.rule == noRule {
		o.rule, o.times = ruleCustomWeight, float64(n)*weight
	}
	if defaultRules[o.rule].points[CategoryProtocol] > 0 && s.hasUsers(r.key, r.record) { // a mail client need not behave like an MTA
		o.rule, o.times, o.raisesFloor = ruleRepeatedMistake, float64(n), false
	}
	return o
}

func (s *siteProfile) classifyUnknownRecipient(o *offence, r offender, e *maillog.Event) {
	o.rapidRule = ruleRapidRecipientRetry
	recipient := uint32(e.User >> 32)
	switch {
	case e.User != 0 && s.recipients.has(recipient):
		o.rule = ruleRecentRecipient
	case e.Submission && s.hasUsers(r.key, r.record): // most Postfix versions do not log the login name with a rejection
		o.rule = ruleRepeatedMistake
	case e.AutomatedSender && !e.AfterAcceptedRecipient:
		s.classifyBounce(o, r, e.User)
	case s.correspondents.contains(r.hash):
		o.rule = ruleUnknownFromCorrespondent
	case e.User != 0 && s.formerRecipients.has(recipient):
		o.rule = ruleFormerRecipient
		o.countOnce(r, e.User)
	default:
		if e.AfterAcceptedRecipient {
			o.rule = ruleUnknownWithValid
		}
		o.countOnce(r, e.User)
		if r.isTrusted() && o.rule != ruleRepeatedMistake && e.User != 0 {
			s.formerRecipients.add(recipient, r.updatedAt)
		}
	}
	// Do not penalize rapid retries from legitimate sources, such as a monitor that alerts a deleted mailbox or a mail
	// client with a message stuck in its outbox.
	if o.rapidRetries > 0 && (r.isActiveSender() || s.hasUsers(r.key, r.record)) {
		o.rapidRetries = 0
	}
	s.sharedAddrs.addRejects(r.key, r.hash, o.count, r.updatedAt)
}

// classifyBounce selects the rule for a bounce or a sender verification callout to an unknown recipient. All bounces of
// a mailing may go to one address, which counts only once. A known server may send a burst of backscatter.
func (s *siteProfile) classifyBounce(o *offence, r offender, recipient uint64) {
	if recipient != 0 {
		if s.recordReject(recipient, ^uint32(r.hash), r.updatedAt) {
			o.rule = ruleRepeatedMistake
			return
		}
		o.times = 1
	}
	if o.rule = ruleBounceToUnknown; r.addBounces(int(o.times), r.gap) && !r.isActiveSender() {
		o.rule = ruleBounceBurst
	}
}

func (s *siteProfile) classifyRelayDenied(o *offence, r offender, e *maillog.Event) {
	if e.User == 0 {
		return
	}
	domain, domainBits := uint32(e.User), e.User<<32 // the lower 32 bits of the hash identify the domain
	if r.isTrusted() && !s.recipients.has(domain) && s.notices.stray.addReject(domain, r.hash, r.updatedAt) {
		s.notices.raise(s.notices.stray.notice())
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
	if !e.SameMessage { // the recipients of one large message would saturate the set
		r.triedNames.Add(domainBits)
	}
}

// countOnce makes a rejected recipient count only the first time, unless the source retries it many times without a
// pause.
func (o *offence) countOnce(r offender, name uint64) {
	if name == 0 {
		return
	}
	if r.hasTried(name) {
		o.rule = ruleRepeatedMistake
		o.rapidRetries = r.countRapidRetries(o.count, r.gap)
		return
	}
	r.triedNames.Add(name)
	o.times = 1
	if o.count > 1 {
		o.rapidRetries = r.countRapidRetries(o.count-1, r.gap)
	}
}
