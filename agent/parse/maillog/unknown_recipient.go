package maillog

// This file decides whether the text of a rejection says that the recipient does not exist. It is needed only where
// the status code does not say so. Servers word this in many ways, but nearly all put a word for the recipient beside a
// word for its absence:
//
//	Unknown user    No such person at this address    Mailbox <x@example.org> does not exist

var (
	recipientNouns = []string{" user ", " recipient ", " mailbox ", " account ", " person ", " address "}

	// These phrases precede or follow a noun. Each word is enclosed in spaces, as appendOwnWords writes it.
	absentBeforeNoun = []string{
		" unknown", " no such", " unrouteable", " unroutable", " nonexistent", " non existent", " not a valid",
		" unknown local", " no such local", " unknown email", " no such email", " unknown or illegal",
	}
	absentAfterNoun = []string{
		"unknown ", "is unknown ", "not known ", "not found ", "was not found ", "does not exist ", "doesn t exist ",
		"not exist ", "not listed in ",
	}

	// otherAbsentPhrases do not follow that pattern, or would be ambiguous with other nouns.
	otherAbsentPhrases = []string{
		" invalid recipient ", " invalid mailbox ", " invalid user ", " no mailbox ", " no user at ",
		" account that you tried to reach does not exist ", " unrouteable mail ",
	}

	// temporaryAbsentPhrases count even in a temporary (4xx) reply.
	temporaryAbsentPhrases = []string{" user unknown ", " unknown user ", " no such user "}
)

// mentionsUnknownRecipient reports whether a text from a backend, policy server or administrator states that the
// recipient does not exist.
func mentionsUnknownRecipient(text []byte, permanent bool) bool {
	var buf [maxReasonLen + 2]byte
	words := appendOwnWords(buf[:0], text)

	// What follows these words is about the sender or the client.
	for _, subject := range []string{" sender ", " from ", " ip "} {
		if i := index(words, subject); i >= 0 {
			words = words[:i+1]
		}
	}

	if !permanent {
		return containsFold(words, temporaryAbsentPhrases...)
	}
	for _, noun := range recipientNouns {
		for rest := words; ; {
			before, after, found := cut(rest, noun)
			if !found {
				break
			}
			if hasAnySuffix(before, absentBeforeNoun...) || hasAnyPrefix(after, absentAfterNoun...) {
				return true
			}
			rest = rest[len(before)+len(noun)-1:]
		}
	}
	return containsFold(words, otherAbsentPhrases...)
}

// appendOwnWords appends the words at the start of text to dst, in lower case and each enclosed in single spaces. It
// omits numbers, punctuation, and the addresses that a reply may repeat, because a client can put any words there.
func appendOwnWords(dst, text []byte) []byte {
	text = truncate(text, maxReasonLen)
	dst = append(dst, ' ')

	for len(text) > 0 {
		var token []byte
		token, text = cutToken(text)
		if contains(token, "@") || contains(token, "<") {
			continue
		}

		for _, c := range token {
			if isAlpha(c) {
				dst = append(dst, toLower(c))
			} else if !hasSuffix(dst, " ") {
				dst = append(dst, ' ')
			}
		}
		if !hasSuffix(dst, " ") {
			dst = append(dst, ' ')
		}
	}
	return dst
}

// cutToken splits text at its first space. An address with a quoted local part, as in <"a b"@example.org>, counts as
// one token. It may contain quotes itself, so it extends to the last quote that precedes an @.
func cutToken(text []byte) (token, rest []byte) {
	token = firstWord(text)
	if contains(token, `"`) {
		if end := lastIndex(text, `"@`); end >= len(token) {
			token = text[:end+len(firstWord(text[end:]))]
		}
	}
	return token, text[min(len(token)+1, len(text)):]
}

// verificationFoundNoMailbox reports whether Postfix's recipient verification failed because the mailbox does not
// exist. result is the text after "undeliverable address: " or "unverified address: ".
//
// Postfix normally gives the backend's reply there, "host H[A] said: 550 5.1.1 ... (in reply to RCPT TO command)", or a
// local delivery error. A missing mailbox then counts even if Postfix replied to the client with 450. Other failures
// are local problems, such as a backend that denies relaying, requires TLS or cannot be found.
//
// unverified_recipient_reject_reason replaces that text for every result. A permanent reply then counts, but a
// temporary one does not, whatever it says, because a backend that is down causes the same.
func verificationFoundNoMailbox(result []byte, permanent bool) bool {
	if _, remoteReply, ok := cut(result, " said: "); ok {
		return isUnknownRecipientReply(remoteReply)
	}
	if hasAnyPrefix(result, `unknown user: "`, "User unknown in ") {
		return true
	}
	return permanent && !hasAnyPrefix(result, probeFailurePrefixes...)
}

// probeFailurePrefixes start Postfix's own texts for a probe that has failed before any backend judged the recipient.
var probeFailurePrefixes = []string{
	"host ", "Host or domain name not found", "Name service error", "Domain ", "mail for ", "mail transport ",
	"mail forwarding loop", "unknown mail transport", "TLS is required", "SMTPUTF8 is required", "connect to ",
	"unable to look up host", "delivery temporarily suspended", "delivery via ", "lost connection with ",
	"conversation with ", "bad address syntax", "User has moved to ",
}

// isUnknownRecipientReply reports whether another host's reply, "NNN D.S.N text", means that the recipient does not
// exist. The status is X.1.1, or X.1.10 for Exchange. Exchange Online gives 5.4.1 for a name that is not in its
// directory.
func isUnknownRecipientReply(remoteReply []byte) bool {
	if len(remoteReply) < 5 || remoteReply[0] != '5' {
		return false
	}

	afterCode := remoteReply[len("550 "):] // or "550-" in a multiline reply
	code, text := splitReply(afterCode)
	if code.isBadMailbox() || hasPrefix(afterCode, "5.1.10 ") {
		return true
	}
	if hasPrefix(afterCode, "5.4.1 ") && contains(text, "Recipient address rejected: Access denied") {
		return true
	}

	text, _ = skipEchoedInput(text)
	return mentionsUnknownRecipient(text, permanentReply)
}
