package maillog

import (
	"net/netip"
)

// This file parses the login lines of Courier's imapd and pop3d, and guards against forged lines:
//
//	imapd: Connection, ip=[::ffff:192.0.2.7], port=[49152]
//	imapd: LOGIN FAILED, user=anna, ip=[::ffff:192.0.2.7], port=[49152]
//
// These daemons log through courierlogger, which reads 511 bytes at a time. The rest of a longer line becomes a
// separate line with the same tag and no continuation marker. A client with a 500-character login name can therefore
// choose how that second line begins. Since imapd truncates a line after 1023 bytes, the client can also choose how it
// ends. It could thus forge a failed login and get an arbitrary address blocked.
//
// A line from these daemons therefore counts only if both conditions hold:
//
//   - If the daemon logs connections, the line has the address and port of a logged connection. A client does not know
//     the ports of other clients.
//   - The previous line from the same daemon, host and log was complete: it ended as expected and was shorter than the
//     logger's limit.
//
// A login name of 486 characters is enough to split a line. If the name is padded with spaces and rsyslog's imjournal
// strips them from the end of the line, the parser cannot detect the split.
//
// After a long line, courierlogger also discards the next line, which the parser cannot recover.
//
// Cyrus logs under the same tags. A daemon is assumed to be Cyrus until it writes a Courier-style line.

// minTruncatedCourierLen is the minimum length of a line that courierlogger has split: 511 bytes minus the "DEBUG: "
// prefix, which the logger strips.
const minTruncatedCourierLen = 511 - len("DEBUG: ")

// A courierDaemonLog is the parser state for one IMAP or POP3 daemon on one host in one log.
type courierDaemonLog struct {
	// LastLineMaybeSplit is set if the logger may have split the last line, so the next one may be its remainder.
	LastLineMaybeSplit bool `json:"split,omitzero"`
	// logsConnections is set if the daemon logs "Connection" lines. It is not saved, so that a restart corrects it
	// after the log level has changed.
	logsConnections bool
}

// connectionHash returns a hash of a daemon's syslog tag and a client's address and port. The port is given as logged,
// and is empty if the log omits it.
func (p *courierParser) connectionHash(tag []byte, a netip.Addr, port []byte) uint64 {
	return p.addrKey(a, hash(p.queueKey(tag), port))
}

// parseMailboxLine parses a line from Courier's imapd or pop3d, or from Cyrus. It fills e and reports whether the line
// is an event. It also records whether the line may have been split, which decides whether the next one is trusted.
func (p *courierParser) parseMailboxLine(h *header, tag []byte, e *Event) bool {
	msg := h.msg
	daemonKey := hash(p.seed^p.hostHash^uint64(h.logID), tag)
	isCourier := p.daemons.Get(daemonKey) != nil || hasAnyPrefix(msg, "Connection, ip=[", "LOGIN")
	if !isCourier {
		return p.parseCyrus(msg, e)
	}

	daemon := p.daemons.Touch(daemonKey, maxSessions)
	startIsTrusted := !daemon.LastLineMaybeSplit
	daemon.LastLineMaybeSplit = len(msg)+h.trimmedSpaces >= minTruncatedCourierLen

	switch {
	case daemon.LastLineMaybeSplit:
		return false

	case hasPrefix(msg, "LOGIN"):
		return p.parseLogin(tag, msg, daemon, startIsTrusted, e)

	case hasPrefix(msg, "Connection, ip=["):
		addr, port, rest, ok := parseCourierAddrPort(msg[len("Connection, "):])
		daemon.LastLineMaybeSplit = !ok || len(rest) > 0
		if daemon.LastLineMaybeSplit || !startIsTrusted {
			return false
		}

		daemon.logsConnections = true
		p.connections.Touch(p.connectionHash(tag, addr, port), maxSessions)
		e.Kind = Connect
		e.Source = addr
		return true

	case hasPrefix(msg, "Disconnected, ip=["):
		addr, _, rest, ok := parseCourierAddrPort(msg[len("Disconnected, "):])
		daemon.LastLineMaybeSplit = !ok || !endsOrContinuesWith(rest, ", time=")
		e.Kind = Disconnect
		e.Source = addr
		return startIsTrusted && !daemon.LastLineMaybeSplit
	}
	return false
}

// parseLogin parses these lines:
//
//	LOGIN FAILED, {user=U|method=M}, ip=[IP][, port=[N]]
//	LOGIN, user=U, ip=[IP][, port=[N]][, protocol=P][, stls=1]
//
// The client controls U but nothing after it. The last ip= is therefore used, and only known fields may follow it.
// startIsTrusted is false if this line may be the remainder of the previous one.
func (p *courierParser) parseLogin(tag, msg []byte, daemon *courierDaemonLog, startIsTrusted bool, e *Event) bool {
	daemon.LastLineMaybeSplit = true // until the line proves to be complete
	failed := hasPrefix(msg, "LOGIN FAILED, ")
	if !failed && !hasPrefix(msg, "LOGIN, user=") {
		return false
	}

	// Early Courier versions log no user for a failed login.
	var identity []byte
	client := textAfter(msg, ", ")
	if i := lastIndex(client, ", ip=["); i >= 0 {
		identity, client = client[:i], client[i+len(", "):]
	}

	addr, port, rest, ok := parseCourierAddrPort(client)
	hasKnownFields := !failed && hasAnyPrefix(rest, ", protocol=", ", stls=")
	isComplete := len(rest) == 0 || hasKnownFields
	if !ok || !isComplete {
		return false
	}

	// The line must be about a connection that the daemon has logged.
	connection := p.connectionHash(tag, addr, port)
	if daemon.logsConnections && p.connections.Get(connection) == nil {
		connection = p.connectionHash(tag, addr, nil) // older versions log the port only for a successful login
		if p.connections.Get(connection) == nil {
			return false
		}
	}

	daemon.LastLineMaybeSplit = false
	if !startIsTrusted {
		return false
	}

	e.Kind = AuthSuccess
	e.Source = addr
	if failed {
		e.Kind = AuthFailure
	}
	if user, ok := cutPrefix(identity, "user="); ok {
		p.setLogin(user, e)
	}
	if mechanism, ok := cutPrefix(identity, "method="); ok {
		p.step.mechanism = mechanism
	}
	p.step.session = connection
	return true
}

// parseCourierAddrPort parses "ip=[IP][, port=[N]]". port is empty if it is absent.
func parseCourierAddrPort(text []byte) (a netip.Addr, port, rest []byte, ok bool) {
	if text, ok = cutPrefix(text, "ip=["); !ok {
		return a, nil, nil, false
	}
	if a, text, ok = parseAddrUntil(text, "]"); !ok {
		return a, nil, nil, false
	}

	text, hasPort := cutPrefix(text, ", port=[")
	if hasPort {
		port, text, ok = cutWithin(text, "]", len("65535]"))
	}
	return a, port, text, ok
}
