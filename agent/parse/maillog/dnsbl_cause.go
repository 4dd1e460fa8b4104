package maillog

// This file decides, for all mail servers, whether a DNSBL has caused a freely worded rejection or may have caused it.

// A wordedRejection is a rejection whose text an administrator or a filter may have chosen.
type wordedRejection struct {
	code replyCode
	text []byte // without the codes, and without the input that the MTA repeats before and after it

	// byOwnRule means that the MTA's own DNSBL rejections are worded freely, and that this may be one of them.
	byOwnRule bool
	isBounce  bool
}

// setCause sets the DNSBL fields of e other than the zone, and corrects its kind and fault if the text is about a
// DNSBL. The kind, the fault, Temporary and any zone must be set.
func (e *Event) setCause(r wordedRejection) {
	if e.DNSBLZone != nil || e.DNSBLUnnamed || e.Kind == Greylisted || e.Kind == AuthFailure {
		return
	}
	if mentionsUnknownRecipient(r.text, permanentReply) && e.Kind != DNSBLReject {
		return
	}

	outline := outlineOf(r.text)
	cause := statedCauseOf(outline)
	if cause == causeUnknown && r.byOwnRule && e.Kind == DNSBLReject && containsAny(outline, weakListingPhrases...) {
		cause = causeListing
	}

	switch cause {
	case causeDNSBLError:
		e.Kind = Other
		e.Fault = ServerFault
	case causeListing:
		e.setListing(r)
	case causeUnknown:
		isServerFault := len(r.text) > 0 && isLocalError(r.text)
		// Postfix says "Sender address rejected" or "Helo command rejected". Other servers show only the stage.
		blamesName := !r.byOwnRule && (e.Kind == SenderReject || e.Kind == HeloReject)
		e.Unexplained = e.mayBeForListing() && r.code.isGeneral() && !r.isBounce && !isServerFault && !blamesName
	}
}

// setListing describes a rejection whose text says that the client's address is on a DNSBL.
func (e *Event) setListing(r wordedRejection) {
	switch {
	case e.Temporary:
		e.Kind = Other
	case r.byOwnRule:
		e.Kind = DNSBLReject
		e.Fault = NoFault
		e.DNSBLUnnamed = true
	default:
		e.Kind = Other
		e.Fault = ClientFault
		e.Unexplained = !r.isBounce
		e.MentionsDNSBL = e.Unexplained
	}
}

// hasGeneralKind reports whether e is a rejection whose kind does not show the cause. SenderReject and HeloReject may
// show only the stage at which a rule was applied.
func (e *Event) hasGeneralKind() bool {
	if e.Kind == Other {
		return e.Fault == ClientFault
	}
	return e.Kind == DNSBLReject || e.Kind == SenderReject || e.Kind == HeloReject
}

// mayBeForListing reports whether the kind of e leaves open that a DNSBL has contributed to the rejection. A filter
// such as Rspamd counts listings towards its spam score.
func (e *Event) mayBeForListing() bool {
	return e.hasGeneralKind() || e.Kind == SpamReject && !e.RevokesDelivery
}

// isGeneral reports whether the enhanced status code is absent or does not show the cause of a rejection.
func (c replyCode) isGeneral() bool {
	return c.subject == 0 || c.subject == subjectPolicy || c.detail == '0' && c.subject != subjectContent
}

// reconcileDNSBLFields clears the DNSBL fields that the rest of a finished event rules out. A parser may learn of a
// login, a spamtrap or a duplicate line only after it has set them.
func (e *Event) reconcileDNSBLFields() {
	if e.Kind != DNSBLReject && !e.DNSBLFailed {
		e.DNSBLZone = nil
	}
	e.DNSBLGuessed = e.DNSBLGuessed && e.DNSBLZone != nil
	e.DNSBLUnnamed = e.DNSBLUnnamed && e.Kind == DNSBLReject && e.DNSBLZone == nil

	if !e.mayBeForListing() || e.DNSBLZone != nil || e.Temporary || e.Submission || e.ForeignRecipient {
		e.Unexplained = false
	}
	e.MentionsDNSBL = e.MentionsDNSBL && e.Unexplained
}
