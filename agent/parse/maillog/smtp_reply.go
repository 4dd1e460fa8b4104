package maillog

// This file determines from an SMTP reply why a server has rejected a client. A reply consists of a code, an enhanced
// status code (RFC 3463) and a text, which often begins by repeating the client's input:
//
//	550 5.1.1 <x@example.org>: Recipient address rejected: User unknown in local recipient table
//
// Where the codes do not show the reason, the text is compared with known phrases. The repeated input is skipped
// first, because a client can put any phrase there. The kind Other means that the rejection is not an offence.

// maxReasonLen limits the text that is searched for phrases. A text may be long, but the reason comes first.
const maxReasonLen = 512

// These constants name boolean arguments.
const (
	aboutContent   = true // the content of a message was rejected, rather than its envelope
	permanentReply = true // the reply has a 5xx code
)

// classifyPostfixReply returns the event kind for the SMTP reply in a Postfix rejection, "reject: CMD from CLIENT:
// REPLY; from=<S> ...". isAboutContent is true if the message content rather than the envelope was rejected.
//
// The client's address has already been parsed, so crafted text can at worst hide one of the client's own offences.
// That does not help a dictionary attack, which must use realistic recipient addresses.
func classifyPostfixReply(reply []byte, isAboutContent bool) Kind {
	code, text := splitReply(reply)
	text, ok := skipEchoedInput(text)
	if !ok {
		return classifyAmbiguousReply(code, text)
	}
	if hasPrefix(text, "Recipient address rejected: User unknown") {
		// This is the most common rejection during an attack. Its code is 550 5.1.1, unless unknown_*_reject_code or
		// soft_bounce changes it.
		return UnknownRecipient
	}

	isAboutRecipient := !isAboutContent && contains(text, recipientMarker)
	text = truncate(textBefore(text, postfixFromMarker), maxReasonLen)
	if !code.permanent && containsFold(text, greylistPhrases...) {
		return Greylisted
	}
	if !hasPrefix(text, "Recipient address rejected: unverified address: ") && isLocalError(text) {
		return Other
	}

	switch {
	case hasPrefix(text, "Relay access denied"):
		return RelayDenied
	case hasPrefix(text, "Recipient address rejected: "):
		return classifyRecipientRejection(textAfter(text, ": "), code)
	case hasPrefix(text, "Sender address rejected: not owned by user "):
		return Other // only authenticated clients get this rejection
	case hasPrefix(text, "Sender address rejected: ") && !code.permanent && code.subject == subjectPolicy:
		return Other // a policy server has deferred the mail, as for greylisting; faults of the address have 4.1.x
	case hasPrefix(text, "Sender address rejected: "):
		return SenderReject
	case hasPrefix(text, "Helo command rejected: "):
		return HeloReject
	case hasPrefix(text, "Client host rejected: cannot find your "):
		return NoRDNS
	case hasPrefix(text, "Service unavailable; "):
		if contains(text, "] blocked using ") || hasPrefix(text, "Service unavailable; Client host [") {
			return classifyDNSBLReply(text)
		}
		return Other
	case isBlockedUsingReply(text):
		return classifyDNSBLReply(text)
	case hasPrefix(text, "Data command rejected: Improper use of SMTP command pipelining"),
		hasAnyPrefix(text, "bare <LF> received", "Protocol error"):
		return ProtocolError
	case contains(textAfter(text, "Error: too m"), " from "): // "too many" or "too much"
		// Postfix's errors for per-client limits include "from CLIENT". Without that part, a "too many" error concerns
		// the number of recipients in one message.
		return RateLimit
	case code.subject == subjectMailSystem:
		return Other
	case isAboutContent && code.permanent && mentionsSpam(text):
		return SpamReject
	case isAboutRecipient && code.permanent && !contains(text, " rejected: "): // a milter's own text
		return classifyRecipientRejection(text, code)
	}
	return Other
}

// isBlockedUsingReply reports whether text is a DNSBL rejection such as "Client host 192.0.2.1 blocked using NAME ...".
// postconf(5) suggests this form under rbl_reply_maps to hide a DNSBL access key.
func isBlockedUsingReply(text []byte) bool {
	subject, ok := cutAnyPrefix(text,
		"Client host ", "Unverified Client host ", "Helo command ", "Sender address ", "Recipient address ")
	return ok && hasPrefix(skipWord(subject), " blocked using ")
}

// classifyAmbiguousReply classifies a Postfix rejection in which the end of the quoted client input cannot be found,
// for example because a local part contains "<". It relies mainly on the status code, which the client cannot forge, so
// that such addresses do not evade detection. Forged text can only misclassify the client's own offence.
func classifyAmbiguousReply(code replyCode, text []byte) Kind {
	switch {
	case code.permanent && code.isBadMailbox():
		return UnknownRecipient
	case code.permanent && code.subject == subjectPolicy && contains(text, ">: Relay access denied; from=<"):
		return RelayDenied
	}
	return Other
}

// classifyRecipientRejection distinguishes a nonexistent mailbox from one that is temporarily unable to receive mail.
func classifyRecipientRejection(reason []byte, code replyCode) Kind {
	if result, ok := cutAnyPrefix(reason, "undeliverable address: ", "unverified address: "); ok {
		if verificationFoundNoMailbox(result, code.permanent) {
			return UnknownRecipient
		}
		return Other
	}

	switch {
	case mentionsUnknownRecipient(reason, code.permanent):
		return UnknownRecipient
	case hasPrefix(reason, "Relay access denied"):
		return RelayDenied
	case code.permanent && code.isBadMailbox():
		return UnknownRecipient
	}
	return Other
}

// isLocalError reports whether a rejection was caused by this server or the mailbox rather than by the client. It
// checks the text, because these errors use various reply codes.
func isLocalError(text []byte) bool {
	// Skip a prefix such as "Recipient address rejected: ".
	if subject, reason, ok := cut(text, " rejected: "); ok && len(subject) < 32 {
		text = reason
	}

	var buf [maxReasonLen + 2]byte
	isAboutQuota := containsAny(appendOwnWords(buf[:0], text), "mailbox full", "mailbox is full", "quota")
	return len(text) == 0 || hasAnyPrefix(text, localErrorPrefixes...) || isAboutQuota
}

var localErrorPrefixes = []string{
	"Server configuration error", "Server local ", "Server error", "Try again later", "Temporary ",
	"Insufficient system ",
	"unverified address: ", // the address verification probe is still pending
}

// isAuthBackendError reports whether a login failed because the local authentication server did not work. The
// reason must not include the login name, which the client controls.
func isAuthBackendError(reason []byte) bool {
	return hasAnyPrefix(reason, authBackendErrorPrefixes...) || containsFold(reason, "temporary", "internal error")
}

var authBackendErrorPrefixes = []string{
	// Postfix with Dovecot: xsasl_dovecot_server.c
	"Connection lost to authentication server", "Can't connect to authentication server",
	"Authentication backend error",

	// Cyrus SASL: sasl_errstring in lib/common.c
	"generic failure", "transient failure", "remote authentication server unavailable", "no memory available",
	"SASL library ", "version mismatch with plug-in", "error when parsing configuration file",

	// Other reasons that Sendmail may log
	"no connection", "can't connect",
}

// isFilterReply reports whether text contains an LMTP reply that comes from a content filter, not from a mailbox.
func isFilterReply(text []byte) bool {
	return containsAny(text,
		"queued as ",                     // Postfix, as the filter's next hop
		" Message accepted for delivery", // Sendmail as the next hop
		" from MTA(", " Ok, id=",         // amavis
		"250 2.5.0 OK (", // Proxmox Mail Gateway
	)
}

// mailcowSpamReply is the text that mailcow sets in place of Rspamd's "Spam message rejected".
const mailcowSpamReply = "This message does not meet our delivery requirements"

// mentionsSpam reports whether a filter's text refers to spam or malware. DNSBL names such as "spamhaus" do not count.
func mentionsSpam(text []byte) bool {
	text = truncate(text, maxReasonLen)
	if containsFold(text, "virus", "malware", "phish", "spamassassin", "score=", "hits=") {
		return true
	}
	if contains(text, mailcowSpamReply) {
		return true
	}

	// Look for the word "spam", or for a longer one such as "spammer".
	for {
		i := indexFold(text, "spam")
		if i < 0 {
			return false
		}

		text = text[i+len("spam"):]
		if len(text) == 0 || !isAlnum(text[0]) || toLower(text[0]) == 'm' {
			return true
		}
	}
}

// A replyCode holds the relevant parts of an SMTP reply code and enhanced status code, "NNN D.S.N".
type replyCode struct {
	permanent       bool // the code is 5xx, or 5.x.x if there is no three-digit code
	subject, detail byte // second and third part of the enhanced status code; 0 unless one digit
}

// These are values of replyCode.subject; see RFC 3463.
const (
	subjectUndefined  = '0'
	subjectAddress    = '1'
	subjectMailbox    = '2'
	subjectMailSystem = '3'
	subjectContent    = '6'
	subjectPolicy     = '7'
)

// isBadMailbox reports whether the status is X.1.1, which is "bad destination mailbox address" in RFC 3463.
func (c replyCode) isBadMailbox() bool { return c.subject == subjectAddress && c.detail == '1' }

// isTemporaryOrEmpty reports whether a reply has a 4xx code, or is too short to have a code and a text.
func isTemporaryOrEmpty(reply []byte) bool { return len(reply) < len("550 ") || reply[0] == '4' }

// splitReply splits an SMTP reply, such as "550 5.1.1 text", into its codes and text. The three-digit code and the
// enhanced status code are both optional.
func splitReply(input []byte) (code replyCode, text []byte) {
	hasCode := len(input) > len("550 ") && matchesLayout(input, "000 ")
	if hasCode {
		code.permanent = input[0] == '5'
		input = input[len("550 "):]
	}

	// The parts of an enhanced status code have up to three digits each.
	status, rest := cutLeading(input, func(c byte) bool { return isDigit(c) || c == '.' }, 10)
	class, status, _ := cut(status, ".")
	subject, detail, ok := cut(status, ".")
	if !ok || contains(detail, ".") || !hasPrefix(rest, " ") {
		return code, input
	}

	if !hasCode {
		code.permanent = string(class) == "5"
	}
	if len(subject) == 1 {
		code.subject = subject[0]
	}
	if len(detail) == 1 {
		code.detail = detail[0]
	}
	return code, rest[1:]
}

// skipEchoedInput skips the client input that an SMTP reply quotes at its start, as in "<input>: ". The input may
// contain angle brackets, and quoted strings with any byte. If it is unterminated, the result is input and false.
func skipEchoedInput(input []byte) ([]byte, bool) {
	if !hasPrefix(input, "<") {
		// A log line copied from a web page may have lost "<input>", which looks like an HTML tag, leaving only the
		// colon.
		return trimPrefix(input, ": "), true
	}

	depth := 0
	quoted := false
	for i := 0; i < len(input); i++ {
		c := input[i]
		switch {
		case c == '\\' && quoted:
			i++
		case c == '"':
			quoted = !quoted
		case quoted: // angle brackets have no meaning here
		case c == '<':
			depth++
		case c == '>':
			depth--
			if text, ok := cutPrefix(input[i+1:], ": "); ok && depth <= 0 {
				return text, true
			}
		}
	}
	return input, false
}
