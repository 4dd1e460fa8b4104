package maillog

import (
	"bytes"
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
	return hash(hash(hash(p.seed^p.hostHash, tag, false), b[:], false), port, false)
}

// parseMailboxLine parses a line from Courier's imapd or pop3d, or from Cyrus.
func (p *courierParser) parseMailboxLine(h *header, tag []byte, e *Event) bool {
	m := h.msg
	key := hash(p.seed^p.hostHash^uint64(h.logID), tag, false)
	isCourier := p.daemons.Get(key) != nil || hasPrefix(m, "Connection, ip=[") || hasPrefix(m, "LOGIN")
	if !isCourier {
		return p.parseCyrus(m, e)
	}

	l := p.daemons.Touch(key, maxSessions)
	trusted := !l.lastLineMaybeSplit
	l.lastLineMaybeSplit = len(m)+h.trimmedSpaces >= minTruncatedCourierLen
	if l.lastLineMaybeSplit {
		return false
	}
	if hasPrefix(m, "LOGIN") {
		return p.parseLogin(tag, m, l, trusted, e)
	}
	if b, ok := cutPrefix(m, "Connection, "); ok && hasPrefix(b, "ip=[") {
		// The rest of the line is "ip=[IP][, port=[N]]".
		a, port, rest, ok := parseCourierAddrPort(b)
		l.lastLineMaybeSplit = !ok || len(rest) > 0
		if l.lastLineMaybeSplit || !trusted {
			return false
		}
		l.logsConnections = true
		p.connections.Touch(p.connectionHash(tag, a, port), maxSessions)
		e.Kind = Connect
		e.Source = a
		return true
	}
	if b, ok := cutPrefix(m, "Disconnected, "); ok && hasPrefix(b, "ip=[") {
		a, _, rest, ok := parseCourierAddrPort(b)
		l.lastLineMaybeSplit = !ok || len(rest) > 0 && !hasPrefix(rest, ", time=")
		if l.lastLineMaybeSplit || !trusted {
			return false
		}
		e.Kind = Disconnect
		e.Source = a
		return true
	}
	return false
}

// parseLogin parses these lines:
//
//	LOGIN FAILED, {user=U|method=M}, ip=[IP][, port=[N]]
//	LOGIN, user=U, ip=[IP][, port=[N]][, protocol=P][, stls=1]
//
// The client controls U but nothing after it. The last ip= is therefore used, and only known fields may follow it.
func (p *courierParser) parseLogin(tag, m []byte, l *courierDaemonLog, trusted bool, e *Event) bool {
	l.lastLineMaybeSplit = true
	b, failed := cutPrefix(m, "LOGIN FAILED, ")
	if !failed {
		var ok bool
		if b, ok = cutPrefix(m, "LOGIN, "); !ok || !hasPrefix(b, "user=") {
			return false
		}
	}
	i := lastIndex(b, ", ip=[")
	from := 2
	if i < 0 {
		if !failed { // early Courier versions log no user for a failed login
			return false
		}
		i, from = 0, 0
	}
	a, port, rest, ok := parseCourierAddrPort(b[i+from:])
	if !ok || len(rest) > 0 && (failed || !hasPrefix(rest, ", protocol=") && !hasPrefix(rest, ", stls=")) {
		return false
	}
	connection := p.connectionHash(tag, a, port)
	if l.logsConnections && p.connections.Get(connection) == nil {
		connection = p.connectionHash(tag, a, nil) // older versions log the port only for a successful login
		if p.connections.Get(connection) == nil {
			return false
		}
	}
	l.lastLineMaybeSplit = false
	if !trusted {
		return false
	}
	e.Kind = AuthSuccess
	e.Source = a
	if failed {
		e.Kind = AuthFailure
	}
	if u, named := cutPrefix(b[:i], "user="); named {
		p.setLogin(u, e)
	}
	if mechanism, ok := cutPrefix(b[:i], "method="); ok {
		p.step.mechanism = mechanism
	}
	p.step.session = connection
	return true
}

// parseCourierAddrPort parses "ip=[IP][, port=[N]]". port is empty if it is absent.
func parseCourierAddrPort(b []byte) (a netip.Addr, port, rest []byte, ok bool) {
	b, ok = cutPrefix(b, "ip=[")
	n := bytes.IndexByte(b[:min(len(b), 100)], ']')
	if !ok || n < 0 {
		return a, nil, nil, false
	}
	if a, ok = parseAddr(b[:n]); !ok {
		return a, nil, nil, false
	}
	b = b[n+1:]
	if c, ok := cutPrefix(b, ", port=["); ok {
		n := bytes.IndexByte(c[:min(len(c), 6)], ']')
		if n < 0 {
			return a, nil, nil, false
		}
		port = c[:n]
		b = c[n+1:]
	}
	return a, port, b, true
}
