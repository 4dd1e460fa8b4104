package maillog

// This file parses the login lines of the Cyrus IMAP server:
//
//	badlogin: host.example.net [192.0.2.7] plaintext (anna) [SASL(-13): authentication failure: checkpass failed]
//	login: host.example.net [192.0.2.7] anna PLAIN+TLS User logged in SESSIONID=<...>
//
// They yield an AuthFailure and an AuthSuccess event. The parse functions fill e and report whether the line is an
// event.

// parseCyrus parses "badlogin: NAME [IP] MECH ..." and "login: NAME [IP] USER MECH User logged in...". NAME comes from
// a PTR record, and the C library accepts only valid host names there. Early versions omit the space after it. No other
// client-controlled text precedes the address. For the format used since 3.13, see parseCyrusEvent.
func (s *commonState) parseCyrus(msg []byte, e *Event) bool {
	if text, ok := cutPrefix(msg, "event=login."); ok {
		return s.parseCyrusEvent(text, e)
	}

	text, ok := cutAnyPrefix(msg, "badlogin: ", "login: ")
	if !ok {
		return false
	}
	if name, rest := cutHostName(text); len(name) > 0 {
		text = trimPrefix(rest, " ")
	}
	if e.Source, text, ok = parseBracketedAddr(text); !ok {
		return false
	}
	details, ok := cutPrefix(text, " ")
	if !ok {
		return false
	}

	if hasPrefix(msg, "login: ") {
		e.Kind = AuthSuccess
		s.setLogin(firstWord(details), e)
		return contains(details, " User logged in")
	}

	s.step.mechanism = firstWord(details)
	user, reason := splitCyrusFailure(details)
	e.Kind, e.Fault = classifyCyrusReason(reason)
	if e.Kind == AuthFailure && len(user) > 0 {
		s.setLogin(user, e)
	}
	return true
}

// splitCyrusFailure extracts the user and the reason from the text that follows the address in a failed login:
//
//	MECH (USER) [REASON]
//	plaintext (USER) invalid user
//	APOP (<CHALLENGE>) REASON
//	plaintext USER REASON            before Cyrus 3.5
//	MECH [REASON]                    before Cyrus 3.5
//	MECH REASON                      ManageSieve
//
// REASON may start with "SASL(-N): ". The client controls USER and MECH, and part of REASON if USER is -notset-. The
// name of a nonexistent user may contain any text.
func splitCyrusFailure(text []byte) (user, reason []byte) {
	if hasSuffix(trimSuffix(text, "]"), noMechanismReason) {
		return nil, []byte(noMechanismReason)
	}

	mechanism, text, _ := cut(text, " ")
	text, inParens := cutPrefix(text, "(")
	user, isInvalidUser := cutSuffix(text, " invalid user")

	switch {
	case string(mechanism) == "APOP":
		return nil, textAfter(text, ") ")
	case isInvalidUser && inParens:
		return trimSuffix(user, ")"), nil
	case isInvalidUser:
		return user, nil
	case inParens && hasPrefix(text, "-notset-) ["):
		return nil, textAfter(text, ") [")
	case inParens:
		if user, reason, ok := cutLast(text, ") ["); ok {
			return user, reason
		}
		return nil, nil
	case hasPrefix(mechanism, "plaintext"):
		if i := lastIndex(text, " SASL("); i >= 0 {
			return text[:i], text[i+1:]
		}
		return nil, nil
	}
	return nil, trimPrefix(text, "[")
}

// noMechanismReason is logged if the client asks for a mechanism that the server does not offer.
const noMechanismReason = "no mechanism available"

// classifyCyrusReason returns AuthFailure for a failed login. If no password was checked, it returns Other and who
// caused that.
func classifyCyrusReason(reason []byte) (Kind, Fault) {
	if hasPrefix(reason, "SASL(") {
		_, reason, _ = cut(reason, "): ")
	}

	switch {
	case failedBeforePasswordCheck(reason):
		return Other, ClientFault
	case hasPrefix(reason, "generic failure: All-whitespace username"):
		return AuthFailure, NoFault
	case hasAnyPrefix(reason, "generic failure", "remote authentication server unavailable", "no memory available"):
		return Other, ServerFault
	}
	return AuthFailure, NoFault
}

// parseCyrusEvent parses the text after "event=login.", which Cyrus logs since 3.13:
//
//	bad r.clienthost=HOST u.username=U ... error=REASON
//	good r.sessionid=ID r.clienthost=HOST u.username=U ...
//
// HOST is "NAME [IP]" in quotes, or [IP]. The text after it is client-controlled.
func (n *nameHasher) parseCyrusEvent(text []byte, e *Event) bool {
	text, failed := cutPrefix(text, "bad ")
	if !failed {
		// Skip the session ID. A quoted one may contain spaces, so its end would be uncertain.
		fields, isGood := cutPrefix(text, "good r.sessionid=")
		id, afterID, hasEnd := cutWithin(fields, " ", 256)
		isPlainID := hasEnd && len(id) > 0 && id[0] != '"'
		if !isGood || !isPlainID {
			return false
		}
		text = afterID
	}

	text, ok := parseCyrusHost(text, e)
	if !ok {
		return false
	}
	text, quoted := cutPrefix(text, `"`)
	user, rest := cutCyrusValue(text, quoted)

	e.Kind = AuthSuccess
	if failed {
		reason := trimPrefix(textAfter(rest, " error="), `"`)
		e.Kind, e.Fault = classifyCyrusReason(reason)
	}
	if e.Kind == Other || string(user) == "~null~" { // "~null~" stands for no name
		return true
	}

	n.setLogin(user, e)
	if quoted {
		e.Login = n.unquoteLogin(e.Login)
		if !hasPrefix(rest, `" `) { // the name may be truncated
			e.Login = nil
		}
	}
	return true
}

// cutCyrusValue splits text at the end of a field's value, which is the first unescaped space or, if the value is
// quoted, the first unescaped quote.
func cutCyrusValue(text []byte, quoted bool) (value, rest []byte) {
	end := byte(' ')
	if quoted {
		end = '"'
	}

	for i := 0; i < len(text); i++ {
		switch text[i] {
		case end:
			return text[:i], text[i:]
		case '\\':
			i++
		}
	}
	return text, nil
}

// parseCyrusHost parses "r.clienthost=HOST u.username=" in a Cyrus login line, and stores the IP address from HOST in
// e.Source.
func parseCyrusHost(text []byte, e *Event) (rest []byte, ok bool) {
	if text, ok = cutPrefix(text, "r.clienthost="); !ok {
		return nil, false
	}

	text, quoted := cutPrefix(text, `"`)
	if quoted {
		name, afterName := cutHostName(text)
		if text, ok = cutPrefix(afterName, " "); !ok || len(name) == 0 {
			return nil, false
		}
	}
	if e.Source, text, ok = parseBracketedAddr(text); !ok {
		return nil, false
	}

	if quoted {
		return cutPrefix(text, `" u.username=`)
	}
	return cutPrefix(text, " u.username=")
}
