package maillog

import (
	"bytes"
	"net/netip"
)

// The courierlogger process used by imapd and pop3d reads 511 bytes at a time. The rest of a longer line becomes a
// separate line with the same tag and no continuation marker. A login name of 500 characters therefore controls a log
// line from its first byte. Since imapd truncates a line after 1023 bytes, the name can also control the line's last
// byte. Without a defence, any client could get an arbitrary address blocked.
//
// A line from these daemons therefore counts only if both conditions hold:
//
//   - If the daemon logs connections, the line has the address and port of a logged connection. A client does not know
//     the ports of other clients.
//   - The previous line from the same daemon, host and log was complete: it ended as expected and was shorter than the
//     logger's limit.
//
// The logger also discards the line that follows, which the parser cannot fix.
//
// Cyrus logs under the same tags. It is recognized by never having written a Courier-style line.

// minTruncatedCourierLen is the minimum length of a line that courierlogger has split: 511 bytes minus the "DEBUG: "
// prefix, which the logger strips.
const minTruncatedCourierLen = 511 - len("DEBUG: ")

// A courierDaemonLog is the parser state for one IMAP or POP3 daemon on one host in one log.
type courierDaemonLog struct {
	maybeSplit      bool // the next line may be the remainder of the previous one
	logsConnections bool // the daemon logs "Connection" lines
}

const (
	maxCourierDaemonLogs = 256 // each host has four daemons
	maxConnections       = 4096
)

// courierDaemons holds the state of all Courier IMAP and POP3 daemons. The zero value is ready to use.
type courierDaemons struct {
	logs map[uint64]*courierDaemonLog
	// connections is a direct-mapped table of hashes of daemon, address and port, so only another connection can evict
	// an entry. Closed connections may stay, because no other client has learned their port.
	connections []uint64
}

// lookupLog returns the state of a daemon. If there is none, it creates it if add is set and otherwise returns nil.
func (x *courierDaemons) lookupLog(key uint64, add bool) *courierDaemonLog {
	l := x.logs[key]
	if l != nil || !add {
		return l
	}
	if x.logs == nil {
		x.logs = map[uint64]*courierDaemonLog{}
		x.connections = make([]uint64, maxConnections)
	}
	if len(x.logs) >= maxCourierDaemonLogs {
		for k := range x.logs {
			delete(x.logs, k)
			break
		}
	}
	l = new(courierDaemonLog)
	x.logs[key] = l
	return l
}

func (x *courierDaemons) hasConnection(sum uint64) bool {
	return x.connections[sum%maxConnections] == sum
}
func (x *courierDaemons) addConnection(sum uint64) { x.connections[sum%maxConnections] = sum }

// connectionHash identifies a connection to a daemon. port is the text from the log, and is empty if no port was
// logged.
func (p *courierParser) connectionHash(tag []byte, a netip.Addr, port []byte) uint64 {
	b := a.As16()
	return hash(hash(hash(p.seed^p.host, tag, false), b[:], false), port, false)
}

// parseMailboxLine parses a line from Courier's imapd or pop3d, or from Cyrus.
func (p *courierParser) parseMailboxLine(h *header, tag []byte, e *Event) bool {
	m := h.msg
	key := hash(p.seed^p.host^uint64(h.logID), tag, false)
	l := p.daemons.lookupLog(key, hasPrefix(m, "Connection, ip=[") || hasPrefix(m, "LOGIN"))
	if l == nil {
		return p.parseCyrus(m, e)
	}
	trusted := !l.maybeSplit
	l.maybeSplit = h.truncated || len(m)+h.trimmedSpaces >= minTruncatedCourierLen
	if l.maybeSplit {
		return false
	}
	if hasPrefix(m, "LOGIN") {
		return p.parseLogin(tag, m, l, trusted, e)
	}
	if b, ok := cutPrefix(m, "Connection, "); ok && hasPrefix(b, "ip=[") {
		// The rest of the line is "ip=[IP][, port=[N]]".
		a, port, rest, ok := parseCourierAddrPort(b)
		if l.maybeSplit = !ok || len(rest) > 0; l.maybeSplit || !trusted {
			return false
		}
		l.logsConnections = true
		p.daemons.addConnection(p.connectionHash(tag, a, port))
		e.Kind, e.Source = Connect, a
		return true
	}
	if b, ok := cutPrefix(m, "Disconnected, "); ok && hasPrefix(b, "ip=[") {
		a, _, rest, ok := parseCourierAddrPort(b)
		if l.maybeSplit = !ok || len(rest) > 0 && !hasPrefix(rest, ", time="); l.maybeSplit || !trusted {
			return false
		}
		e.Kind, e.Source = Disconnect, a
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
	l.maybeSplit = true
	b, failed := cutPrefix(m, "LOGIN FAILED, ")
	if !failed {
		var ok bool
		if b, ok = cutPrefix(m, "LOGIN, "); !ok || !hasPrefix(b, "user=") {
			return false
		}
	}
	i, from := lastIndex(b, ", ip=["), 2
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
	if l.logsConnections && !p.daemons.hasConnection(p.connectionHash(tag, a, port)) && !p.daemons.hasConnection(p.connectionHash(tag, a, nil)) {
		return false
	}
	if l.maybeSplit = false; !trusted {
		return false
	}
	e.Kind, e.Source = AuthSuccess, a
	if failed {
		e.Kind = AuthFailure
	}
	if u, named := cutPrefix(b[:i], "user="); named {
		p.setLogin(u, e)
	}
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
		port, b = c[:n], c[n+1:]
	}
	return a, port, b, true
}
