package maillog

import "bytes"

// parseCyrus parses "badlogin: NAME [IP] MECH ..." and "login: NAME [IP] USER MECH User logged in...". NAME comes from
// a PTR record, and the C library accepts only valid host names there. Early versions omit the space after it. No other
// client-controlled text precedes the address. For the format used since 3.13, see parseCyrusEvent.
func (s *commonState) parseCyrus(m []byte, e *Event) bool {
	if b, ok := cutPrefix(m, "event=login."); ok {
		return s.parseCyrusEvent(b, e)
	}
	b, failed := cutPrefix(m, "badlogin: ")
	if !failed {
		var ok bool
		if b, ok = cutPrefix(m, "login: "); !ok {
			return false
		}
	}
	if i := countLeading(b, classHost, 256); i > 0 {
		b, _ = cutPrefix(b[i:], " ")
	}
	a, rest, ok := parseBracketedAddr(b)
	if !ok || len(rest) == 0 || rest[0] != ' ' {
		return false
	}
	e.Source = a
	rest = rest[1:]
	if !failed {
		i := bytes.IndexByte(rest, ' ')
		if i < 0 || lastIndex(rest, " User logged in") < i {
			return false
		}
		e.Kind = AuthSuccess
		s.setLogin(rest[:i], e)
		return true
	}
	s.step.mechanism = rest[:wordLen(rest)]
	u, reason := splitCyrusFailure(rest)
	e.Kind, e.Fault = classifyCyrusReason(reason)
	if e.Kind == AuthFailure && len(u) > 0 {
		s.setLogin(u, e)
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
	if bytes.HasSuffix(bytes.TrimSuffix(b, []byte("]")), noMechanismReason) {
		return nil, noMechanismReason
	}
	mech, b, _ := bytes.Cut(b, []byte(" "))
	c, parens := cutPrefix(b, "(")
	user, invalid := bytes.CutSuffix(c, []byte(" invalid user"))
	switch {
	case string(mech) == "APOP":
		_, reason, _ = bytes.Cut(c, []byte(") "))
		return nil, reason
	case invalid && parens:
		return bytes.TrimSuffix(user, []byte(")")), nil
	case invalid:
		return user, nil
	case hasPrefix(c, "-notset-) [") && parens:
		return nil, c[len("-notset-) ["):]
	case parens:
		i := lastIndex(c, ") [")
		if i < 0 {
			return nil, nil
		}
		return c[:i], c[i+3:]
	case hasPrefix(mech, "plaintext"):
		if i := lastIndex(c, " SASL("); i >= 0 {
			return c[:i], c[i+1:]
		}
		return nil, nil
	}
	reason, _ = cutPrefix(c, "[")
	return nil, reason
}

var noMechanismReason = []byte("no mechanism available")

// classifyCyrusReason returns AuthFailure for a failed login, or Other if no password was checked.
func classifyCyrusReason(reason []byte) (Kind, Fault) {
	if hasPrefix(reason, "SASL(") {
		_, reason, _ = bytes.Cut(reason, []byte("): "))
	}
	switch {
	case failedBeforePasswordCheck(reason):
		return Other, ClientFault
	case hasPrefix(reason, "generic failure: All-whitespace username"):
		return AuthFailure, NoFault
	case hasPrefix(reason, "generic failure"), hasPrefix(reason, "remote authentication server unavailable"), hasPrefix(reason, "no memory available"):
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
		var ok bool
		if b, ok = cutPrefix(b, "good r.sessionid="); !ok {
			return false
		}
		i := bytes.IndexByte(b[:min(len(b), 256)], ' ')
		if i <= 0 || b[0] == '"' {
			return false
		}
		b = b[i+1:]
	}
	b, ok := parseCyrusHost(b, e)
	if !ok {
		return false
	}
	u, quoted := cutPrefix(b, `"`)
	i := 0
	end := byte(' ')
	if quoted {
		end = '"'
	}
	for i < len(u) && u[i] != end {
		i++
		if u[i-1] == '\\' {
			i++
		}
	}
	i = min(i, len(u))
	e.Kind = AuthSuccess
	if failed {
		_, reason, _ := bytes.Cut(u[i:], []byte(" error="))
		reason, _ = cutPrefix(reason, `"`)
		e.Kind, e.Fault = classifyCyrusReason(reason)
		if e.Kind != AuthFailure {
			return true
		}
	}
	complete := !quoted || hasPrefix(u[i:], `" `)
	u = u[:i]
	if string(u) != "~null~" {
		n.setLogin(u, e)
		if quoted {
			e.Login = n.unquoteLogin(e.Login)
		}
		if !complete {
			e.Login = nil
		}
	}
	return true
}

// parseCyrusHost parses "r.clienthost=HOST u.username=" in a Cyrus login line, and stores the IP address from HOST in
// e.Source.
func parseCyrusHost(b []byte, e *Event) (rest []byte, ok bool) {
	if b, ok = cutPrefix(b, "r.clienthost="); !ok {
		return nil, false
	}
	b, quoted := cutPrefix(b, `"`)
	if quoted {
		i := countLeading(b, classHost, 256)
		if b, ok = cutPrefix(b[i:], " "); !ok || i == 0 {
			return nil, false
		}
	}
	if e.Source, b, ok = parseBracketedAddr(b); !ok {
		return nil, false
	}
	if quoted {
		if b, ok = cutPrefix(b, `"`); !ok {
			return nil, false
		}
	}
	return cutPrefix(b, " u.username=")
}
