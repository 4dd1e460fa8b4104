package maillog

import "bytes"

// This file parses the fields of a Dovecot login line, which login_log_format_elements defines. The default is:
//
//	user=<anna>, method=PLAIN, rip=192.0.2.7, lip=192.0.2.25, mpid=95, TLS, session=<S>
//
// Administrators often add ports, as fields or after an address, remove lip= or the angle brackets, or change
// the order.

// splitLoginFields splits a message into the head, the user name, and the other fields. The last two are nil if the
// message has no name.
func splitLoginFields(msg []byte, ripOffset int) (head, user, fields []byte) {
	head, user, hasUser := cut(msg[:ripOffset], ": user=")
	if !hasUser {
		return splitReorderedFields(msg, ripOffset)
	}

	userOffset := ripOffset - len(user)
	if end := lastIndex(user, ">"); end >= 0 && hasPrefix(user, "<") {
		return head, user[len("<"):end], msg[userOffset+end:]
	}

	// No account has a comma in its name.
	user = textBefore(user, ",")
	return head, user, msg[userOffset+len(user):]
}

// splitReorderedFields is like splitLoginFields for a message whose first field is not user=. The fields that it returns
// include the name.
func splitReorderedFields(msg []byte, ripOffset int) (head, user, fields []byte) {
	beforeUser, user, hasUser := cut(msg, ", user=")
	head, _, hasHead := cutLast(truncate(beforeUser, ripOffset+len(" ")), ": ")
	if !hasUser || !hasHead {
		return msg[:ripOffset], nil, nil
	}

	// No account has a comma in its name.
	user = textBefore(user, ",")
	if enclosed, ok := cutPrefix(user, "<"); ok {
		user = trimSuffix(enclosed, ">")
	}
	return head, user, msg[len(head):]
}

// parseRemoteIP parses " rip=IP" into e.Source and returns its offset, or -1. The user name may contain a forged rip=,
// but no client text follows the real one, so the last occurrence is used.
func (p *dovecotParser) parseRemoteIP(text []byte, e *Event) int {
	const marker = " rip="
	head, value, ok := cutLast(text, marker)
	if !ok || len(text) > maxUntruncatedLen || !hasAnySuffix(head, ",", ":") {
		return -1
	}

	addr := textBefore(value, ",")
	rest := skipNumericFields(value[len(addr):])

	// The address is Dovecot's own if lip= follows it, or if it is the only one and only known fields follow it.
	beforeEarlier, afterEarlier, isRepeated := cut(head, marker)
	isTrusted := hasPrefix(rest, ", lip=") || !isRepeated && isSafeLoginSuffix(rest)
	mayBeInTLSError := contains(afterEarlier, ", TLS") // this rip= follows a TLS error text and may be part of it
	mayBeInName := contains(afterEarlier, " user=") && !contains(beforeEarlier, " user=")
	if !isTrusted || mayBeInTLSError || mayBeInName || !p.parseRemoteAddr(addr, e) {
		return -1
	}
	return len(head)
}

// parseRemoteAddr parses "IP", "IP:PORT" or "[IP]:PORT" into e.Source. An IPv6 address with a short port can be another
// valid address, so the form of the last unambiguous field decides.
func (p *dovecotParser) parseRemoteAddr(text []byte, e *Event) bool {
	addr, isAddr := parseAddr(text)

	host, port, hasColon := cutLast(text, ":")
	if hasColon && isNumber(port) {
		hostAddr, isHost := parseAddr(trimSuffix(trimPrefix(host, "["), "]"))
		if isHost && (!isAddr || p.LogsRemotePort) {
			p.LogsRemotePort = true
			e.Source = hostAddr
			return true
		}
	}

	if isAddr {
		p.LogsRemotePort = false
	}
	e.Source = addr
	return isAddr
}

func isNumber(b []byte) bool { return len(b) > 0 && consistsOf(b, isDigit) }

// skipNumericFields removes the leading fields of the form ", NAME=NUMBER", such as ports and mpid=.
func skipNumericFields(b []byte) []byte {
	for {
		rest, ok := cutPrefix(b, ", ")
		field := textBefore(rest, ",")
		if !ok || !isNumericField(field) {
			return b
		}
		b = rest[len(field):]
	}
}

func isNumericField(field []byte) bool {
	name, value, _ := cut(field, "=")
	return consistsOf(name, isNameByte) && isNumber(value)
}

// isSafeLoginSuffix reports whether b, the text after the client's address, contains only fields that Dovecot
// generates, such as lport=N, TLS, secured and session=<S>. The check is needed if login_log_format_elements omits
// lip=, which normally marks the real address.
func isSafeLoginSuffix(b []byte) bool {
	if head, session, ok := cutLast(b, ", session="); ok {
		if isEnclosed(session, '<', '>') {
			session = session[1 : len(session)-1]
		}
		if !bytes.ContainsAny(session, "<>, ") {
			b = head
		}
	}

	for field := range bytes.SplitSeq(b, []byte(", ")) {
		if bytes.ContainsAny(field, "<>=") && !isNumericField(field) {
			return false
		}
	}
	return true
}
