package maillog

// parseCyrus parses "badlogin: NAME [IP] MECH ..." and "login: NAME [IP] USER MECH User logged in...". NAME comes from
// a PTR record, and the C library accepts only valid host names there. Early versions omit the space after it. No other
// client-controlled text precedes the address. For the format used since 3.13, see parseCyrusEvent.
func (s *commonState) parseCyrus(msg []byte, e *Event) bool {
	if b, ok := cutPrefix(msg, "event=login."); ok {
		return s.parseCyrusEvent(b, e)
	}

	b, ok := cutAnyPrefix(msg, "badlogin: ", "login: ")
	if !ok {
		return false
	}
	if name, rest := cutHostName(b); len(name) > 0 {
		b = trimPrefix(rest, " ")
	}
	if e.Source, b, ok = parseBracketedAddr(b); !ok {
		return false
	}
	rest, ok := cutPrefix(b, " ")
	if !ok {
		return false
	}

	if hasPrefix(msg, "login: ") {
		e.Kind = AuthSuccess
		s.setLogin(firstWord(rest), e)
		return contains(rest, " User logged in")
	}

	s.step.mechanism = firstWord(rest)
	user, reason := splitCyrusFailure(rest)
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
func splitCyrusFailure(b []byte) (user, reason []byte) {
	if hasSuffix(trimSuffix(b, "]"), noMechanismReason) {
		return nil, []byte(noMechanismReason)
	}

	mechanism, b, _ := cut(b, " ")
	b, inParens := cutPrefix(b, "(")
	user, isInvalidUser := cutSuffix(b, " invalid user")

	switch {
	case string(mechanism) == "APOP":
		return nil, textAfter(b, ") ")
	case isInvalidUser && inParens:
		return trimSuffix(user, ")"), nil
	case isInvalidUser:
		return user, nil
	case inParens && hasPrefix(b, "-notset-) ["):
		return nil, textAfter(b, ") [")
	case inParens:
		if user, reason, ok := cutLast(b, ") ["); ok {
			return user, reason
		}
		return nil, nil
	case hasPrefix(mechanism, "plaintext"):
		if i := lastIndex(b, " SASL("); i >= 0 {
			return b[:i], b[i+1:]
		}
		return nil, nil
	}
	return nil, trimPrefix(b, "[")
}

const noMechanismReason = "no mechanism available"

// classifyCyrusReason returns AuthFailure for a failed login, or Other if no password was checked.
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
func (n *nameHasher) parseCyrusEvent(b []byte, e *Event) bool {
	b, failed := cutPrefix(b, "bad ")
	if !failed {
		rest, isGood := cutPrefix(b, "good r.sessionid=")
		id, rest, ok := cutWithin(rest, " ", 256)
		isPlainID := ok && len(id) > 0 && id[0] != '"'
		if !isGood || !isPlainID {
			return false
		}
		b = rest
	}

	b, ok := parseCyrusHost(b, e)
	if !ok {
		return false
	}
	b, quoted := cutPrefix(b, `"`)
	user, rest := cutCyrusValue(b, quoted)

	e.Kind = AuthSuccess
	if failed {
		reason := trimPrefix(textAfter(rest, " error="), `"`)
		e.Kind, e.Fault = classifyCyrusReason(reason)
	}
	if e.Kind == Other || string(user) == "~null~" {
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

// cutCyrusValue splits b at the end of a field's value, which is the first unescaped space or, if the value is quoted,
// the first unescaped quote.
func cutCyrusValue(b []byte, quoted bool) (value, rest []byte) {
	end := byte(' ')
	if quoted {
		end = '"'
	}

	for i := 0; i < len(b); i++ {
		switch b[i] {
		case end:
			return b[:i], b[i:]
		case '\\':
			i++
		}
	}
	return b, nil
}

// parseCyrusHost parses "r.clienthost=HOST u.username=" in a Cyrus login line, and stores the IP address from HOST in
// e.Source.
func parseCyrusHost(b []byte, e *Event) (rest []byte, ok bool) {
	if b, ok = cutPrefix(b, "r.clienthost="); !ok {
		return nil, false
	}

	b, quoted := cutPrefix(b, `"`)
	if quoted {
		name, rest := cutHostName(b)
		if b, ok = cutPrefix(rest, " "); !ok || len(name) == 0 {
			return nil, false
		}
	}
	if e.Source, b, ok = parseBracketedAddr(b); !ok {
		return nil, false
	}

	if quoted {
		return cutPrefix(b, `" u.username=`)
	}
	return cutPrefix(b, " u.username=")
}
