package maillog

import "bytes"

// classifyPostfixReply returns the event kind for the SMTP reply in a Postfix rejection, "reject: CMD from CLIENT:
// REPLY; from=<S> ...". The content argument is true if the message content rather than the envelope was rejected.
//
// The client's address has already been parsed, so crafted text can at worst hide one of the client's own offences.
// That does not help a dictionary attack, which must use realistic recipient addresses.
func classifyPostfixReply(r []byte, content bool) Kind {
	rc, text := splitReply(r)
	text, ok := skipEchoedInput(text)
	if !ok {
		return classifyAmbiguousReply(rc, text)
	}
	if hasPrefix(text, "Recipient address rejected: User unknown") {
		// This is the most common rejection during an attack. Its code is 550 5.1.1, unless unknown_*_reject_code or
		// soft_bounce changes it.
		return UnknownRecipient
	}
	if i := bytes.Index(text, postfixFromMarker); i >= 0 {
		text = text[:i]
	}
	text = text[:min(len(text), 512)] // a policy server's text may be long, but the reason comes first
	if !rc.permanent && containsFold(text, greylistPhrases...) {
		return Greylisted
	}
	if !hasPrefix(text, "Recipient address rejected: unverified address: ") && isLocalError(text) {
		return Other
	}
	switch {
	case hasPrefix(text, "Relay access denied"):
		return RelayDenied
	case hasPrefix(text, "Recipient address rejected: "):
		return classifyRecipientRejection(text[len("Recipient address rejected: "):], rc)
	case hasPrefix(text, "Sender address rejected: not owned by user "):
		return Other // only authenticated clients get this rejection
	case hasPrefix(text, "Sender address rejected: "):
		return SenderReject
	case hasPrefix(text, "Helo command rejected: "):
		return HeloReject
	case hasPrefix(text, "Client host rejected: cannot find your "):
		return NoRDNS
	case hasPrefix(text, "Service unavailable; "):
		if bytes.Contains(text, []byte("] blocked using ")) || hasPrefix(text, "Service unavailable; Client host [") {
			return classifyDNSBLReply(text)
		}
		return Other
	case isBlockedUsingReply(text):
		return classifyDNSBLReply(text)
	case hasPrefix(text, "Data command rejected: Improper use of SMTP command pipelining"),
		hasPrefix(text, "bare <LF> received"), hasPrefix(text, "Protocol error"):
		return ProtocolError
	}
	if i := bytes.Index(text, []byte("Error: too m")); i >= 0 && bytes.Contains(text[i:], []byte(" from ")) {
		// Postfix's errors for per-client limits include "from CLIENT". Without that part, a "too many" error concerns
		// the number of recipients in one message.
		return RateLimit
	}
	if rc.subject == '3' {
		return Other
	}
	if content && rc.permanent && mentionsSpam(text) {
		return SpamReject
	}
	return Other
}

// isBlockedUsingReply reports whether text is a DNSBL rejection such as "Client host 192.0.2.1 blocked using NAME ...".
// postconf(5) suggests this form under rbl_reply_maps to hide a DNSBL access key.
func isBlockedUsingReply(text []byte) bool {
	for _, class := range [...]string{"Client host ", "Unverified Client host ", "Helo command ", "Sender address ", "Recipient address "} {
		if b, ok := cutPrefix(text, class); ok {
			return hasPrefix(b[wordLen(b):], " blocked using ")
		}
	}
	return false
}

// classifyAmbiguousReply classifies a Postfix rejection in which the end of the quoted client input cannot be found,
// for example because a local part contains "<". It relies mainly on the status code, which the client cannot forge, so
// that such addresses do not evade detection. Forged text can only misclassify the client's own offence.
func classifyAmbiguousReply(rc replyCode, text []byte) Kind {
	switch {
	case rc.permanent && rc.subject == '1' && rc.detail == '1':
		return UnknownRecipient // X.1.1 is "bad destination mailbox address" in RFC 3463
	case rc.permanent && rc.subject == '7' && bytes.Contains(text, []byte(">: Relay access denied; from=<")):
		return RelayDenied
	}
	return Other
}

// classifyRecipientRejection distinguishes a nonexistent mailbox from one that is temporarily unable to receive mail.
func classifyRecipientRejection(reason []byte, rc replyCode) Kind {
	for _, verified := range [...]string{"undeliverable address: ", "unverified address: "} {
		if c, ok := cutPrefix(reason, verified); ok {
			if verificationFoundNoMailbox(c) {
				return UnknownRecipient
			}
			return Other
		}
	}
	switch {
	case mentionsUnknownRecipient(reason, rc.permanent):
		return UnknownRecipient
	case hasPrefix(reason, "Relay access denied"):
		return RelayDenied
	case rc.permanent && rc.subject == '1' && rc.detail == '1':
		return UnknownRecipient // X.1.1 is "bad destination mailbox address" in RFC 3463
	}
	return Other
}

// verificationFoundNoMailbox reports whether Postfix's recipient verification failed because the mailbox does not
// exist. The text is "host H[A] said: 550 5.1.1 ... (in reply to RCPT TO command)" or a local delivery error. A missing
// mailbox counts even if Postfix replied to the client with 450 (reject_unverified_recipient). Other failures are local
// problems, such as a backend that denies relaying, requires TLS or cannot be found.
func verificationFoundNoMailbox(text []byte) bool {
	_, remoteReply, ok := bytes.Cut(text, []byte(" said: "))
	if !ok {
		return mentionsUnknownRecipient(text, true)
	}
	return isUnknownRecipientReply(remoteReply)
}

// isUnknownRecipientReply reports whether another host's reply, "NNN D.S.N text", means that the recipient does not
// exist. The status is X.1.1, or X.1.10 for Exchange.
func isUnknownRecipientReply(remoteReply []byte) bool {
	if len(remoteReply) < 5 || remoteReply[0] != '5' {
		return false
	}
	rc, text := splitReply(remoteReply[4:]) // skip "550 ", or "550-" in a multiline reply
	if rc.subject == '1' && rc.detail == '1' || hasPrefix(remoteReply[4:], "5.1.10 ") {
		return true
	}
	text, _ = skipEchoedInput(text)
	return mentionsUnknownRecipient(text, true)
}

// mentionsUnknownRecipient reports whether a text from a policy server or administrator states that the recipient does
// not exist.
func mentionsUnknownRecipient(text []byte, permanent bool) bool {
	return containsFold(text, unknownUserPhrases...) || permanent && containsFold(text, permanentUnknownUserPhrases...)
}

var (
	// unknownUserPhrases indicate an unknown recipient even in a temporary (4xx) reply.
	unknownUserPhrases          = []string{"user unknown", "unknown user", "no such user"}
	permanentUnknownUserPhrases = []string{"recipient address unknown", "unknown recipient", "recipient unknown", "invalid recipient", "no such recipient", "no such address",
		"no such mailbox", "no mailbox here", "mailbox not found", "user not found", "mailbox does not exist", "user does not exist",
		"user doesn't exist", "recipient does not exist", "account does not exist", "recipient not found", "account that you tried to reach does not exist"}
)

// isLocalError reports whether a rejection was caused by this server or the mailbox rather than by the client. It
// checks the text, because these errors use various reply codes.
func isLocalError(text []byte) bool {
	if n, ok := cutPrefix(text, "Recipient address rejected: "); ok {
		text = n
	} else if i := bytes.Index(text, []byte(" rejected: ")); i >= 0 && i < 32 {
		text = text[i+len(" rejected: "):]
	}
	if len(text) == 0 {
		return true
	}
	switch text[0] {
	case 'S':
		if hasPrefix(text, "Server configuration error") || hasPrefix(text, "Server local ") || hasPrefix(text, "Server error") {
			return true
		}
	case 'T':
		if hasPrefix(text, "Temporary lookup failure") || hasPrefix(text, "Try again later") || hasPrefix(text, "Temporary ") {
			return true
		}
	case 'I':
		if hasPrefix(text, "Insufficient system ") {
			return true
		}
	case 'u':
		if hasPrefix(text, "unverified address: ") {
			return true // the address verification probe is still pending
		}
	}
	return containsFold(text, "mailbox full", "mailbox is full", "quota")
}

// isAuthBackendError reports whether a login failed because the local authentication server did not work.
func isAuthBackendError(reason []byte) bool {
	return hasPrefix(reason, "Connection lost to authentication server") || containsFold(reason, "temporary", "internal error") || hasPrefix(reason, "generic failure")
}

// mailcowSpamReply is the text that mailcow sets in place of Rspamd's "Spam message rejected".
const mailcowSpamReply = "This message does not meet our delivery requirements"

// mentionsSpam reports whether a filter's text refers to spam or malware. DNSBL names such as "spamhaus" do not count.
func mentionsSpam(text []byte) bool {
	text = text[:min(len(text), 512)]
	if containsFold(text, "virus", "malware", "phish", "spamassassin", "score=", "hits=") || bytes.Contains(text, []byte(mailcowSpamReply)) {
		return true
	}
	for i := 0; ; {
		j := indexFold(text[i:], "spam")
		if j < 0 {
			return false
		}
		i += j + 4
		if i == len(text) || !isAlnum(text[i]) || text[i]|0x20 == 'm' {
			return true
		}
	}
}

// A replyCode holds the relevant parts of an SMTP reply code and enhanced status code, "NNN D.S.N".
type replyCode struct {
	permanent       bool // the code is 5xx, or 5.x.x if there is no three-digit code
	subject, detail byte // second and third part of the enhanced status code; 0 unless one digit
}

// splitReply splits an SMTP reply, such as "550 5.1.1 text", into its codes and text. The three-digit code and the
// enhanced status code are both optional.
func splitReply(b []byte) (rc replyCode, text []byte) {
	if hasSimpleReplyCode(b) {
		return replyCode{b[0] == '5', b[6], b[8]}, b[10:]
	}
	coded := false
	if len(b) > 4 && isDigit(b[0]) && isDigit(b[1]) && isDigit(b[2]) && b[3] == ' ' {
		rc.permanent = b[0] == '5'
		coded = true
		b = b[4:]
	}
	// Parse the enhanced status code, whose parts have up to three digits each.
	var n, dots, start int
	var part [3]byte
	for n < len(b) && n < 10 && (isDigit(b[n]) || b[n] == '.') {
		if b[n] == '.' {
			dots++
			if dots > 2 {
				return rc, b
			}
			start = n + 1
		} else if part[dots] = b[n]; n != start {
			part[dots] = 0
		}
		n++
	}
	if dots != 2 || n == len(b) || b[n] != ' ' {
		return rc, b
	}
	if !coded {
		rc.permanent = part[0] == '5'
	}
	rc.subject = part[1]
	rc.detail = part[2]
	return rc, b[n+1:]
}

// hasSimpleReplyCode reports whether b begins with an SMTP reply code and an enhanced status code with one digit per
// part, such as "550 5.1.1 ".
func hasSimpleReplyCode(b []byte) bool {
	return len(b) > 10 && matchesLayout(b, "000 0.0.0 ")
}

// skipEchoedInput skips the client input that an SMTP reply quotes at its start, as in "<input>: ". The input may
// contain angle brackets, and quoted strings with any byte. If it is unterminated, the result is b and false.
func skipEchoedInput(b []byte) ([]byte, bool) {
	if len(b) == 0 || b[0] != '<' {
		// A log line copied from a web page may have lost "<input>", which looks like an HTML tag, leaving only the
		// colon.
		c, _ := cutPrefix(b, ": ")
		return c, true
	}
	depth := 0
	quoted := false
	for i := 0; i < len(b); i++ {
		c := b[i]
		if byteClass[c]&classEchoSyntax == 0 {
			continue
		}
		switch {
		case c == '\\' && quoted:
			i++
		case c == '"':
			quoted = !quoted
		case quoted:
		case c == '<':
			depth++
		case c == '>':
			depth--
			if depth <= 0 && i+2 < len(b) && b[i+1] == ':' && b[i+2] == ' ' {
				return b[i+3:], true
			}
		}
	}
	return b, false
}
