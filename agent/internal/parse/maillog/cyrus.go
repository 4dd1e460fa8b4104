package maillog

import "bytes"

// cyrus reads "badlogin: NAME [IP] MECH ..." and "login: NAME [IP] USER MECH User logged in...". NAME comes from a PTR
// record, of which the C library lets only host names pass. The first versions write no blank behind it. Nothing else of
// the client's stands in front of the address. Since 3.13 the lines have another form, see cyrusEvent.
func (n *names) cyrus(m []byte, e *Event) bool {
	if b, ok := cut(m, "event=login."); ok {
		return n.cyrusEvent(b, e)
	}
	b, failed := cut(m, "badlogin: ")
	if !failed {
		var ok bool
		if b, ok = cut(m, "login: "); !ok {
			return false
		}
	}
	if i := run(b, aHost, 256); i > 0 {
		b, _ = cut(b[i:], " ")
	}
	a, rest, ok := bracketed(b)
	if !ok || len(rest) == 0 || rest[0] != ' ' {
		return false
	}
	e.Source, rest = a, rest[1:]
	if !failed {
		i := bytes.IndexByte(rest, ' ')
		if i < 0 || last(rest, " User logged in") < i {
			return false
		}
		e.Kind = AuthSuccess
		n.setLogin(rest[:i], e)
		return true
	}
	u, why := cyrusFailure(rest)
	if e.Kind = cyrusReason(why); e.Kind == AuthFailure && len(u) > 0 {
		n.setLogin(u, e)
	}
	return true
}

// cyrusFailure reads what follows the address of a failed login:
//
//	MECH (USER) [WHY]
//	plaintext (USER) invalid user
//	APOP (<CHALLENGE>) WHY
//	plaintext USER WHY               before 3.5, and so the next
//	MECH [WHY]
//	MECH WHY                         ManageSieve
//
// WHY may have "SASL(-N): " in front. The client wrote USER and MECH, and a part of WHY if USER is -notset-. A name that
// is no user's may be anything.
func cyrusFailure(b []byte) (user, why []byte) {
	if bytes.HasSuffix(bytes.TrimSuffix(b, []byte("]")), noMechanism) {
		return nil, noMechanism
	}
	mech, b, _ := bytes.Cut(b, []byte(" "))
	c, parens := cut(b, "(")
	user, invalid := bytes.CutSuffix(c, []byte(" invalid user"))
	switch {
	case string(mech) == "APOP":
		_, why, _ = bytes.Cut(c, []byte(") "))
		return nil, why
	case invalid && parens:
		return bytes.TrimSuffix(user, []byte(")")), nil
	case invalid:
		return user, nil
	case has(c, "-notset-) [") && parens:
		return nil, c[len("-notset-) ["):]
	case parens:
		i := last(c, ") [")
		if i < 0 {
			return nil, nil
		}
		return c[:i], c[i+3:]
	case has(mech, "plaintext"):
		if i := last(c, " SASL("); i >= 0 {
			return c[:i], c[i+1:]
		}
		return nil, nil
	}
	why, _ = cut(c, "[")
	return nil, why
}

var noMechanism = []byte("no mechanism available")

// cyrusReason says what a failure is. It is Other if no password was checked.
func cyrusReason(why []byte) Kind {
	if has(why, "SASL(") {
		_, why, _ = bytes.Cut(why, []byte("): "))
	}
	switch {
	case passwordUnchecked(why):
		return Other
	case has(why, "generic failure: All-whitespace username"):
		return AuthFailure
	case has(why, "generic failure"), has(why, "remote authentication server unavailable"), has(why, "no memory available"):
		return Other
	}
	return AuthFailure
}

// cyrusEvent reads what follows "event=login." since 3.13: "bad r.clienthost=HOST u.username=U ... error=WHY" and "good
// r.sessionid=ID r.clienthost=HOST u.username=U ...". HOST is "NAME [IP]" in quotes, or [IP]. What follows it is the
// client's.
func (n *names) cyrusEvent(b []byte, e *Event) bool {
	b, failed := cut(b, "bad ")
	if !failed {
		var ok bool
		if b, ok = cut(b, "good r.sessionid="); !ok {
			return false
		}
		i := bytes.IndexByte(b[:min(len(b), 256)], ' ')
		if i <= 0 || b[0] == '"' {
			return false
		}
		b = b[i+1:]
	}
	b, ok := cyrusHost(b, e)
	if !ok {
		return false
	}
	u, quoted := cut(b, `"`)
	i, end := 0, byte(' ')
	if quoted {
		end = '"'
	}
	for i < len(u) && u[i] != end {
		if i++; u[i-1] == '\\' {
			i++
		}
	}
	i = min(i, len(u))
	e.Kind = AuthSuccess
	if failed {
		_, why, _ := bytes.Cut(u[i:], []byte(" error="))
		why, _ = cut(why, `"`)
		if e.Kind = cyrusReason(why); e.Kind != AuthFailure {
			return true
		}
	}
	whole := !quoted || has(u[i:], `" `)
	if u = u[:i]; string(u) != "~null~" {
		n.setLogin(u, e)
		if quoted {
			e.Login = n.unquoted(e.Login)
		}
		if !whole {
			e.Login = nil
		}
	}
	return true
}

// cyrusHost reads "r.clienthost=HOST u.username=".
func cyrusHost(b []byte, e *Event) (rest []byte, ok bool) {
	if b, ok = cut(b, "r.clienthost="); !ok {
		return nil, false
	}
	b, quoted := cut(b, `"`)
	if quoted {
		i := run(b, aHost, 256)
		if b, ok = cut(b[i:], " "); !ok || i == 0 {
			return nil, false
		}
	}
	if e.Source, b, ok = bracketed(b); !ok {
		return nil, false
	}
	if quoted {
		if b, ok = cut(b, `"`); !ok {
			return nil, false
		}
	}
	return cut(b, " u.username=")
}
