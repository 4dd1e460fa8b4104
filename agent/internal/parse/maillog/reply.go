package maillog

import "bytes"

// classify says what a refusal was about. r is REPLY in "reject: CMD from C: REPLY; from=<S> ...". With content, the
// message itself was refused and not its envelope. The source is known by then. So the client's text can at worst hide
// one of its offences, and none that pays: a dictionary attack needs real-looking recipients.
func classify(r []byte, content bool) Kind {
	rc, text := splitReply(r)
	text, ok := skipEcho(text)
	if !ok {
		return unclear(rc, text)
	}
	if has(text, "Recipient address rejected: User unknown") {
		// The most common one in an attack. The code is 550 5.1.1, unless unknown_*_reject_code or soft_bounce changes it.
		return UnknownRecipient
	}
	if i := bytes.Index(text, markFrom); i >= 0 {
		text = text[:i]
	}
	text = text[:min(len(text), 512)] // a policy's text may be long, but its subject stands in front
	if !rc.hard && containsFold(text, greylistWords...) {
		return Greylisted
	}
	if !has(text, "Recipient address rejected: unverified address: ") && ourFault(text) {
		return Other
	}
	switch {
	case has(text, "Relay access denied"):
		return RelayDenied
	case has(text, "Recipient address rejected: "):
		return recipient(text[len("Recipient address rejected: "):], rc)
	case has(text, "Sender address rejected: not owned by user "):
		return Other // a client that has logged in
	case has(text, "Sender address rejected: "):
		return SenderReject
	case has(text, "Helo command rejected: "):
		return HeloReject
	case has(text, "Client host rejected: cannot find your "):
		return NoRDNS
	case has(text, "Service unavailable; "):
		if bytes.Contains(text, []byte("] blocked using ")) {
			return listing(text)
		}
		return Other
	case blockedUsing(text):
		return listing(text)
	case has(text, "Data command rejected: Improper use of SMTP command pipelining"),
		has(text, "bare <LF> received"), has(text, "Protocol error"):
		return ProtocolError
	}
	if i := bytes.Index(text, []byte("Error: too m")); i >= 0 && bytes.Contains(text[i:], []byte(" from ")) {
		return RateLimit // without "from" it is one message with many recipients
	}
	if rc.subject == '3' {
		return Other
	}
	if content && rc.hard && aboutSpam(text) {
		return SpamReject
	}
	return Other
}

// blockedUsing reads "CLASS WHAT blocked using NAME ...", the text that Postfix's manual gives as an example for hiding the key
// of a DNS list (rbl_reply_maps in postconf(5)).
func blockedUsing(text []byte) bool {
	for _, class := range [...]string{"Client host ", "Unverified Client host ", "Helo command ", "Sender address ", "Recipient address "} {
		if b, ok := cut(text, class); ok {
			return has(b[blank(b):], " blocked using ")
		}
	}
	return false
}

// unclear says what a refusal was about if the end of the echo is not certain. A client that writes "<" into a local part
// must not go unseen. The code is the server's own. The words may be the client's, and can only give its offence a wrong
// name.
func unclear(rc replyCode, text []byte) Kind {
	switch {
	case rc.hard && rc.subject == '1' && rc.detail == '1':
		return UnknownRecipient // RFC 3463: X.1.1 bad destination mailbox address
	case rc.hard && rc.subject == '7' && bytes.Contains(text, []byte(">: Relay access denied; from=<")):
		return RelayDenied
	}
	return Other
}

// recipient tells a mailbox that does not exist from one that cannot take mail now.
func recipient(why []byte, rc replyCode) Kind {
	for _, verified := range [...]string{"undeliverable address: ", "unverified address: "} {
		if c, ok := cut(why, verified); ok {
			if noMailbox(c) {
				return UnknownRecipient
			}
			return Other
		}
	}
	switch {
	case noSuchRecipient(why, rc.hard):
		return UnknownRecipient
	case has(why, "Relay access denied"):
		return RelayDenied
	case rc.hard && rc.subject == '1' && rc.detail == '1':
		return UnknownRecipient // RFC 3463: X.1.1 bad destination mailbox address, in whatever words
	}
	return Other
}

// noMailbox reads why the verification of a recipient failed: "host H[A] said: 550 5.1.1 ... (in reply to RCPT TO
// command)", or what our own delivery says. It is true if there is no such mailbox. That is final, also if our own code
// is 450 (reject_unverified_recipient). Everything else is our own fault: the other host does not relay for us, wants
// TLS, or cannot be found.
func noMailbox(text []byte) bool {
	_, said, ok := bytes.Cut(text, []byte(" said: "))
	if !ok {
		return noSuchRecipient(text, true)
	}
	return saysNoSuchRecipient(said)
}

// saysNoSuchRecipient says that "NNN D.S.N text" of another host means a recipient that does not exist: X.1.1, or X.1.10 of
// Exchange.
func saysNoSuchRecipient(said []byte) bool {
	if len(said) < 5 || said[0] != '5' {
		return false
	}
	rc, text := splitReply(said[4:]) // behind "550 ", or "550-" if the answer has several lines
	if rc.subject == '1' && rc.detail == '1' || has(said[4:], "5.1.10 ") {
		return true
	}
	text, _ = skipEcho(text)
	return noSuchRecipient(text, true)
}

// noSuchRecipient says that the words of a policy or of an administrator are about a recipient that does not exist.
func noSuchRecipient(text []byte, hard bool) bool {
	return containsFold(text, noSuchWords...) || hard && containsFold(text, noSuchWordsIfHard...)
}

var (
	noSuchWords       = []string{"user unknown", "unknown user", "no such user"} // with a temporary code too
	noSuchWordsIfHard = []string{"recipient address unknown", "unknown recipient", "recipient unknown", "invalid recipient", "no such recipient", "no such address",
		"no such mailbox", "no mailbox here", "mailbox not found", "user not found", "mailbox does not exist", "user does not exist",
		"user doesn't exist", "recipient does not exist", "account does not exist", "recipient not found", "account that you tried to reach does not exist"}
)

// ourFault says that the reason lies with this server or with the mailbox, not with the client. These texts come with several
// codes.
func ourFault(text []byte) bool {
	if n, ok := cut(text, "Recipient address rejected: "); ok {
		text = n
	} else if i := bytes.Index(text, []byte(" rejected: ")); i >= 0 && i < 32 {
		text = text[i+len(" rejected: "):]
	}
	if len(text) == 0 {
		return true
	}
	switch text[0] {
	case 'S':
		if has(text, "Server configuration error") || has(text, "Server local ") || has(text, "Server error") {
			return true
		}
	case 'T':
		if has(text, "Temporary lookup failure") || has(text, "Try again later") || has(text, "Temporary ") {
			return true
		}
	case 'I':
		if has(text, "Insufficient system ") {
			return true
		}
	case 'u':
		if has(text, "unverified address: ") {
			return true // our probe has not been answered yet
		}
	}
	return containsFold(text, "mailbox full", "mailbox is full", "quota")
}

// ourAuthFault says that a login failed because our authentication server did not work.
func ourAuthFault(reason []byte) bool {
	return has(reason, "Connection lost to authentication server") || containsFold(reason, "temporary", "internal error") || has(reason, "generic failure")
}

// aboutSpam says that the words of a filter are about spam or malware. "spamhaus" and the like do not count, because they
// are names of lists.
func aboutSpam(text []byte) bool {
	text = text[:min(len(text), 512)]
	if containsFold(text, "virus", "malware", "phish", "spamassassin", "score=", "hits=") {
		return true
	}
	for i := 0; ; {
		j := indexFold(text[i:], "spam")
		if j < 0 {
			return false
		}
		if i += j + 4; i == len(text) || !isAlnum(text[i]) || text[i]|0x20 == 'm' {
			return true
		}
	}
}

// A replyCode is what matters of "NNN D.S.N".
type replyCode struct {
	hard            bool // 5xx, or 5.x.x without a three-digit code
	subject, detail byte // S and N of the enhanced code if they are one digit
}

// splitReply takes "NNN [D.S.N ]text" or "[D.S.N ]text" apart.
func splitReply(b []byte) (rc replyCode, text []byte) {
	if usualReply(b) {
		return replyCode{b[0] == '5', b[6], b[8]}, b[10:]
	}
	coded := false
	if len(b) > 4 && isDigit(b[0]) && isDigit(b[1]) && isDigit(b[2]) && b[3] == ' ' {
		rc.hard, coded = b[0] == '5', true
		b = b[4:]
	}
	// D.S.N with up to three digits each
	var n, dots, start int
	var part [3]byte
	for n < len(b) && n < 10 && (isDigit(b[n]) || b[n] == '.') {
		if b[n] == '.' {
			if dots++; dots > 2 {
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
		rc.hard = part[0] == '5'
	}
	rc.subject, rc.detail = part[1], part[2]
	return rc, b[n+1:]
}

// usualReply says that b begins with "NNN D.S.N ", with one digit each for D, S and N.
func usualReply(b []byte) bool {
	return len(b) > 10 && shaped(b, "000 0.0.0 ")
}

// skipEcho skips "<what the client sent>: " at the start of b. The echo may hold angle brackets, and quoted strings with
// any byte. If it has no end, skipEcho returns b and false.
func skipEcho(b []byte) ([]byte, bool) {
	if len(b) == 0 || b[0] != '<' {
		c, _ := cut(b, ": ") // a web page that took the echo for a tag lost it
		return c, true
	}
	depth, quoted := 0, false
	for i := 0; i < len(b); i++ {
		c := b[i]
		if class[c]&inEcho == 0 {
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
			if depth--; depth <= 0 && i+2 < len(b) && b[i+1] == ':' && b[i+2] == ' ' {
				return b[i+3:], true
			}
		}
	}
	return b, false
}
