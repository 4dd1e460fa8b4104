package score

import "github.com/mxshield/mxshield/agent/internal/parse/maillog"

// This file selects the rule for an offence. The rules for failed logins are in logins.go.

// An offence is an event with the rule that applies to it.
type offence struct {
	rule  Rule
	count int     // events that the line stands for
	times float64 // how often the rule counts

	// The same name again and again, without a pause, has a rule of its own.
	hammerRule Rule
	hammers    int // how often that one counts

	raisesFloor  bool // see floor.go
	newToNetwork bool // no address in the source's network has failed under this login name
}

// An offender is the source of an offence, as it was before that offence.
type offender struct {
	*record
	key  key
	hash uint64

	gap        int64 // seconds since its last event
	offenceGap int64 // seconds since its last offence, or gap if that is not known
}

// offence selects the rule for an event. weight is the configured weight of the event's kind.
func (x *site) offence(r offender, e *maillog.Event, weight float64) offence {
	n := min(max(e.Count, 1), maxCount)
	o := offence{rule: ruleOf[e.Kind], count: n, times: float64(n)}
	switch e.Kind {
	case maillog.UnknownRecipient:
		x.unknownRecipient(&o, r, e)
	case maillog.RelayDenied:
		x.relayDenied(&o, r, e)
	case maillog.AuthFailure:
		x.failedLogin(&o, r, e)
	case maillog.Trap:
		if e.User != 0 && x.readers.has(uint32(e.User>>32)) { // a mailbox in use, or all of a domain, is among the traps by mistake
			o.rule = known
		}
	case maillog.SpamReject:
		if e.Submission { // the account is responsible for it, not the address
			o.rule = again
		}
	case maillog.Pregreet:
		o.raisesFloor = r.messages() == 0
	case maillog.ProtocolError:
		if r.gap >= rowPause && r.brings() { // a device with an old fault
			o.rule = again
		}
	case maillog.RateLimit:
		if r.gap == 0 { // a provider that opens a hundred connections at once is refused fifty times before its first message is through
			o.times = 0
		}
	case maillog.SenderReject, maillog.HeloReject, maillog.NoRDNS:
		if e.Temporary { // the client retries for days, until its owner has fixed it
			o.rule = again
		}
	case maillog.DNSBLReject:
		if o.rule, o.times = listed, float64(n)*weight; e.Automatic { // the list may apply to bounces only
			o.times = 0
		}
	}
	if e.Kind == maillog.UnknownRecipient || e.Kind == maillog.RelayDenied || e.Kind == maillog.Trap {
		if x.notices.lost.refuse(e.User, o.rule == known, r.at) {
			x.notices.tell(x.notices.lost.notice())
		}
	}
	if o.rule == noRule {
		o.rule, o.times = weighted, float64(n)*weight
	}
	if rows[o.rule].points[NoServer] > 0 && x.hasUsers(r.key, r.record) { // a mail client need not behave like an MTA
		o.rule, o.times, o.raisesFloor = again, float64(n), false
	}
	return o
}

func (x *site) unknownRecipient(o *offence, r offender, e *maillog.Event) {
	o.hammerRule = hammersRecipient
	recipient := uint32(e.User >> 32)
	switch {
	case e.User != 0 && x.readers.has(recipient):
		o.rule = known
	case e.Submission && x.hasUsers(r.key, r.record): // most versions of Postfix do not log the login with a rejection
		o.rule = again
	case e.Automatic && !e.Midway:
		x.bounce(o, r, e.User)
	case x.written.knows(r.hash):
		o.rule = unknownFromFriend
	case e.User != 0 && x.former.has(recipient):
		o.rule = unknownFormer
		o.countOnce(r, e.User)
	default:
		if e.Midway {
			o.rule = unknownBesideGood
		}
		o.countOnce(r, e.User)
		if r.trusted() && o.rule != again && e.User != 0 {
			x.former.add(recipient, r.at)
		}
	}
	// A monitor that alerts a deleted mailbox, or a message that is stuck in an outbox.
	if o.hammers > 0 && (r.brings() || x.hasUsers(r.key, r.record)) {
		o.hammers = 0
	}
	x.crowds.refused(r.key, r.hash, o.count, r.at)
}

// bounce selects the rule for a bounce or callout to an unknown recipient. All bounces of a mailing may go to one
// address, which counts once. A known server may return a burst of backscatter.
func (x *site) bounce(o *offence, r offender, recipient uint64) {
	if recipient != 0 {
		if x.repeats(recipient, ^uint32(r.hash), r.at) {
			o.rule = again
			return
		}
		o.times = 1
	}
	if o.rule = unknownToBounce; r.rushes(int(o.times), r.gap) && !r.brings() {
		o.rule = unknownInRush
	}
}

func (x *site) relayDenied(o *offence, r offender, e *maillog.Event) {
	if e.User == 0 {
		return
	}
	domain, domainBits := uint32(e.User), e.User<<32 // the lower half of the hash is that of the domain
	if r.trusted() && !x.readers.has(domain) && x.notices.stray.refuse(domain, r.hash, r.at) {
		x.notices.tell(x.notices.stray.notice())
	}
	switch {
	case x.readers.has(domain):
		o.rule = known
	case e.SameMessage || r.tried(domainBits): // a user who has forgotten to authenticate
		o.rule = relaySameDomain
	case x.former.has(domain):
		o.rule = relayFormer
	}
	if r.trusted() && o.rule != known {
		x.former.add(domain, r.at)
	}
	if !e.SameMessage { // the recipients of one long list would saturate the set
		r.names.Add(domainBits)
	}
}

// countOnce lets a recipient count only the first time, unless it is rejected again and again without a pause.
func (o *offence) countOnce(r offender, name uint64) {
	if name == 0 {
		return
	}
	if r.tried(name) {
		o.rule = again
		o.hammers = r.tooManyInRow(o.count, r.gap)
		return
	}
	r.names.Add(name)
	o.times = 1
	if o.count > 1 {
		o.hammers = r.tooManyInRow(o.count-1, r.gap)
	}
}
