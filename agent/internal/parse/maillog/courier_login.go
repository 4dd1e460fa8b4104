package maillog

import (
	"net/netip"
)

// This file parses the login lines of Courier's imapd and pop3d, and guards against forged lines.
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
	lastLineMaybeSplit bool // the logger may have split the last line, so the next one may be its remainder
	logsConnections    bool // the daemon logs "Connection" lines
}

// connectionHash returns a hash of a daemon's syslog tag and a client's address and port. The port is given as logged,
// and is empty if the log omits it.
func (p *courierParser) connectionHash(tag []byte, a netip.Addr, port []byte) uint64 {
	b := a.As16()
	return hash(hash(hash(p.seed^p.hostHash, tag), b[:]), port)
}

// parseMailboxLine parses a line from Courier's imapd or pop3d, or from Cyrus.
func (p *courierParser) parseMailboxLine(h *header, tag []byte, e *Event) bool {
	msg := h.msg
	key := hash(p.seed^p.hostHash^uint64(h.logID), tag)
	isCourier := p.daemons.Get(key) != nil || hasAnyPrefix(msg, "Connection, ip=[", "LOGIN")
	if !isCourier {
		return p.parseCyrus(msg, e)
	}

	daemon := p.daemons.Touch(key, maxSessions)
	trusted := !daemon.lastLineMaybeSplit
	daemon.lastLineMaybeSplit = len(msg)+h.trimmedSpaces >= minTruncatedCourierLen

	switch {
	case daemon.lastLineMaybeSplit:
		return false

	case hasPrefix(msg, "LOGIN"):
		return p.parseLogin(tag, msg, daemon, trusted, e)

	case hasPrefix(msg, "Connection, ip=["):
		addr, port, rest, ok := parseCourierAddrPort(msg[len("Connection, "):])
		daemon.lastLineMaybeSplit = !ok || len(rest) > 0
		if daemon.lastLineMaybeSplit || !trusted {
			return false
		}

		daemon.logsConnections = true
		p.connections.Touch(p.connectionHash(tag, addr, port), maxSessions)
		e.Kind = Connect
		e.Source = addr
		return true

	case hasPrefix(msg, "Disconnected, ip=["):
		addr, _, rest, ok := parseCourierAddrPort(msg[len("Disconnected, "):])
		daemon.lastLineMaybeSplit = !ok || !endsOrContinuesWith(rest, ", time=")
		e.Kind = Disconnect
		e.Source = addr
		return trusted && !daemon.lastLineMaybeSplit
	}
	return false
}

// parseLogin parses these lines:
//
//	LOGIN FAILED, {user=U|method=M}, ip=[IP][, port=[N]]
//	LOGIN, user=U, ip=[IP][, port=[N]][, protocol=P][, stls=1]
//
// The client controls U but nothing after it. The last ip= is therefore used, and only known fields may follow it.
func (p *courierParser) parseLogin(tag, msg []byte, daemon *courierDaemonLog, trusted bool, e *Event) bool {
	daemon.lastLineMaybeSplit = true // until the line proves to be complete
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

	connection := p.connectionHash(tag, addr, port)
	if daemon.logsConnections && p.connections.Get(connection) == nil {
		connection = p.connectionHash(tag, addr, nil) // older versions log the port only for a successful login
		if p.connections.Get(connection) == nil {
			return false
		}
	}

	daemon.lastLineMaybeSplit = false
	if !trusted {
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
func parseCourierAddrPort(b []byte) (a netip.Addr, port, rest []byte, ok bool) {
	if b, ok = cutPrefix(b, "ip=["); !ok {
		return a, nil, nil, false
	}
	if a, b, ok = parseAddrUntil(b, "]"); !ok {
		return a, nil, nil, false
	}

	b, hasPort := cutPrefix(b, ", port=[")
	if hasPort {
		port, b, ok = cutWithin(b, "]", len("65535]"))
	}
	return a, port, b, ok
}
