package maillog

import "bytes"

// This file parses the fields that follow the client in a line of Exim:
//
//	I=[198.51.100.1]:587 TFO P=esmtpsa L. X=TLS1.3:AES_256_GCM:256 CV=no SNI=mail.example.org A=plain:anna S=1234
//
// log_selector and the release decide which fields there are, so a field is recognized by its form: NAME=value, or a
// flag in upper case. The client controls the ident reply in U= and the values in quotes. Exim escapes neither spaces
// nor quotes in them, so they can imitate further fields. Since 4.95, SNI= is one word, which may start with a quote.

// cutEximField parses the space and the name of the field at the start of text. It returns the text after the equals
// sign, or after the name of a flag.
func cutEximField(text []byte) (name, rest []byte, hasValue, ok bool) {
	field, ok := cutPrefix(text, " ")
	name, rest = cutLeading(field, func(c byte) bool { return isAlnum(c) || c == '_' || c == '*' }, 16)
	if !ok || len(name) == 0 {
		return nil, text, false, false
	}
	if value, ok := cutPrefix(rest, "="); ok {
		return name, value, true, true
	}

	word := firstWord(field)
	hasLowerCase := bytes.ContainsFunc(word, func(r rune) bool { return 'a' <= r && r <= 'z' })
	if !isUpper(word[0]) || hasLowerCase || string(word) == "RCPT" { // RCPT starts a verdict
		return nil, text, false, false
	}
	return name, field[len(word):], false, true
}

// skipEximFields skips the fields at the start of text, up to the ident reply. Their values must be single words.
func skipEximFields(text []byte) []byte {
	for {
		name, rest, _, ok := cutEximField(text)
		if !ok || string(name) == "U" {
			return text
		}
		text = skipWord(rest)
	}
}

// parseEximFields parses the fields before the verdict in a rejection, and sets e.Submission from the local port (I=).
// The results report whether there was a sender in angle brackets, and whether the client authenticated (A=). A crafted
// value cannot change the client's address, which has already been parsed.
func parseEximFields(fields []byte, e *Event) (rest []byte, hasSender, hasLogin bool) {
	hasIdent := false
	for {
		name, value, hasValue, ok := cutEximField(fields)
		if !ok {
			return trimPrefix(fields, " "), hasSender, hasLogin
		}
		if !hasValue {
			fields = value
			continue
		}

		valueLen := eximValueLen(value)
		if isOneOf(name, "SNI", "DN") {
			hasSender = contains(value, " F=<") // in case this value ends the parsing
		}
		if string(name) == "SNI" {
			valueLen = wordLen(value)
		}
		if valueLen < 0 {
			return fields, hasSender, hasLogin
		}
		fields = value[valueLen:]

		switch string(name) {
		case "I":
			e.Submission = isSubmissionPort(value[:valueLen])
		case "U":
			hasIdent = true // the client's host controls the ident reply, which could imitate A=
		case "F":
			hasSender = hasPrefix(value, "<")
			hasLogin = false // Exim writes A= after the sender, so an earlier one is an imitation
		case "A":
			hasLogin = !hasIdent
		}
	}
}

// eximValueLen returns the length of a field value, which is a bare word, "quoted" or <bracketed>. It returns -1 if the
// value is unterminated.
func eximValueLen(text []byte) int {
	if !hasAnyPrefix(text, "<", `"`) {
		return index(text, " ")
	}

	isBracketed := text[0] == '<'
	quoted := !isBracketed
	for i := 1; i < len(text); i++ {
		switch {
		case text[i] == '\\' && quoted:
			i++
		case text[i] == '"' && !isBracketed, text[i] == '>' && !quoted: // the closing quote or bracket
			return i + 1
		case text[i] == '"':
			quoted = !quoted
		}
	}
	return -1
}

// isSubmissionPort reports whether "[IP]:PORT" has port 465 or 587.
func isSubmissionPort(b []byte) bool {
	return hasAnySuffix(trimSuffix(b, ":"), "]:587", "]:465")
}

// eximSession is what the fields after the client in an Exim line show about its session.
type eximSession struct {
	submission    bool   // I= has a submission port
	implicitTLS   bool   // P= is the protocol of a login with implicit TLS
	authenticated bool   // P= is the protocol of an authenticated client
	authenticator []byte // the authenticator in A=
	login         []byte // the name in A=
}

// parseEximSession parses the fields after the client, up to the first one whose value the client may have chosen. It
// returns the fields from that one on, or nil if it has read all that describe the session.
func parseEximSession(fields []byte) (session eximSession, rest []byte) {
	for {
		name, afterName, hasValue, ok := cutEximField(fields)
		if !ok {
			return session, nil
		}
		if !hasValue {
			fields = afterName
			continue
		}

		value := firstWord(afterName)
		switch string(name) {
		case "I":
			session.submission = isSubmissionPort(value)
		case "P":
			session.setProtocol(value)
		case "A":
			session.setLogin(value)
			return session, nil
		case "X", "CV", "C", "Ci", "SPF": // Exim generates these values
		case "SNI":
			if hasPrefix(value, `"`) {
				return session, fields
			}
		case "S": // the size follows the last field that describes the session
			return session, nil
		default:
			return session, fields
		}
		fields = afterName[len(value):]
	}
}

// parseArrivalSession is like parseEximSession for an arrival line, which always has P=, and has A= if the client has
// authenticated. A client can add imitations of these fields but cannot remove them. After its own text, a field
// therefore still counts if it occurs only once.
func (p *eximParser) parseArrivalSession(fields []byte) eximSession {
	session, rest := parseEximSession(fields)
	if rest == nil || !p.lineIsComplete {
		return session
	}

	hasProtocol := contains(fields[:len(fields)-len(rest)], " P=")
	if _, protocol, ok := cutUnique(rest, " P="); ok && !hasProtocol {
		session.setProtocol(firstWord(protocol))
	}
	if _, value, ok := cutUnique(rest, " A="); ok && session.authenticated {
		session.setLogin(firstWord(value))
	}
	return session
}

// setLogin records the value of A=, "AUTHENTICATOR[:NAME[:SENDER]]".
func (s *eximSession) setLogin(value []byte) {
	s.authenticator = textBefore(value, ":")
	s.login = textBefore(textAfter(value, ":"), ":")
}

// setProtocol records what the value of P= shows (protocols[] in Exim's smtp_in.c). Since 4.99, essmtpa is a login with
// implicit TLS, which port 25 does not offer. Messages with SMTPUTF8 have the prefix "utf8".
func (s *eximSession) setProtocol(protocol []byte) {
	protocol = trimPrefix(protocol, "utf8")
	s.authenticated = isOneOf(protocol, "esmtpa", "esmtpsa", "essmtpa")
	s.implicitTLS = string(protocol) == "essmtpa"
}
