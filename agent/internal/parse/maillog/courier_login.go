package maillog

import (
	"bytes"
	"net/netip"
)

// Courier's logger (courierlogger -start, which imapd and pop3d have) reads 511 bytes at a time. The rest of a longer
// line becomes a line of its own, with the same tag and no mark. So a login name of 500 characters writes a line of the
// log from its first byte on. imapd ends a line after 1023 bytes, so the name may write it to its last byte too. Anybody
// who can connect could have anybody else blocked.
//
// So a line of these daemons counts only if
//
//   - it names the address and port of a connection that they have told of, where they tell of connections: the client does not know the
//     ports of others,
//   - and the line before it, of the same daemon, host and log, was whole: a login with nothing wrong at its end, and not as long as the
//     logger's lines can be.
//
// The logger also throws away the line that comes next, which nobody can mend here.
//
// Cyrus logs under the same tags. It is known by never having written such lines.

// torn is the shortest that a cut line may be: 511 bytes without "DEBUG: ", which the logger takes off.
const torn = 511 - len("DEBUG: ")

// A mailboxLog is what one daemon of one host writes into one log.
type mailboxLog struct {
	broken   bool // what comes next may be the rest of the line before
	connects bool // it tells of connections
}

const (
	maxMailboxLogs = 256 // a host has four daemons
	maxConnections = 4096
)

// mailboxes is what is known of all these daemons. The zero value knows nothing.
type mailboxes struct {
	logs map[uint64]*mailboxLog
	// connections holds hashes of daemon, address and port. Each has one place, so that only another connection can push
	// it out. Closed ones may stay: nobody else has learned their port.
	connections []uint64
}

// log finds what is known of a daemon, or, with add, begins to know it.
func (x *mailboxes) log(key uint64, add bool) *mailboxLog {
	l := x.logs[key]
	if l != nil || !add {
		return l
	}
	if x.logs == nil {
		x.logs = map[uint64]*mailboxLog{}
		x.connections = make([]uint64, maxConnections)
	}
	if len(x.logs) >= maxMailboxLogs {
		for k := range x.logs {
			delete(x.logs, k)
			break
		}
	}
	l = new(mailboxLog)
	x.logs[key] = l
	return l
}

func (x *mailboxes) connected(sum uint64) bool { return x.connections[sum%maxConnections] == sum }
func (x *mailboxes) connect(sum uint64)        { x.connections[sum%maxConnections] = sum }

// connection is the hash of a connection to a daemon. port is the text in the log, empty if there is none.
func (p *courier) connection(tag []byte, a netip.Addr, port []byte) uint64 {
	b := a.As16()
	return hash(hash(hash(p.seed^p.host, tag, false), b[:], false), port, false)
}

// mailbox reads what imapd and pop3d write, and Cyrus.
func (p *courier) mailbox(h *header, tag []byte, e *Event) bool {
	m := h.msg
	key := hash(p.seed^p.host^uint64(h.log), tag, false)
	l := p.mailboxes.log(key, has(m, "Connection, ip=[") || has(m, "LOGIN"))
	if l == nil {
		return p.cyrus(m, e)
	}
	believed := !l.broken
	l.broken = h.cut || len(m)+h.blanks >= torn
	if l.broken {
		return false
	}
	if has(m, "LOGIN") {
		return p.login(tag, m, l, believed, e)
	}
	if b, ok := cut(m, "Connection, "); ok && has(b, "ip=[") {
		// "ip=[IP][, port=[N]]"
		a, port, rest, ok := addressAndPort(b)
		if l.broken = !ok || len(rest) > 0; l.broken || !believed {
			return false
		}
		l.connects = true
		p.mailboxes.connect(p.connection(tag, a, port))
		e.Kind, e.Source = Connect, a
		return true
	}
	if b, ok := cut(m, "Disconnected, "); ok && has(b, "ip=[") {
		a, _, rest, ok := addressAndPort(b)
		if l.broken = !ok || len(rest) > 0 && !has(rest, ", time="); l.broken || !believed {
			return false
		}
		e.Kind, e.Source = Disconnect, a
		return true
	}
	return false
}

// login reads "LOGIN FAILED, {user=U|method=M}, ip=[IP][, port=[N]]" and "LOGIN, user=U, ip=[IP][, port=[N]][,
// protocol=P][, stls=1]". U is the client's and nothing behind it is. So the last ip= counts, and only known words may
// follow.
func (p *courier) login(tag, m []byte, l *mailboxLog, believed bool, e *Event) bool {
	l.broken = true
	b, failed := cut(m, "LOGIN FAILED, ")
	if !failed {
		var ok bool
		if b, ok = cut(m, "LOGIN, "); !ok || !has(b, "user=") {
			return false
		}
	}
	i, from := last(b, ", ip=["), 2
	if i < 0 {
		if !failed { // the first versions name nobody
			return false
		}
		i, from = 0, 0
	}
	a, port, rest, ok := addressAndPort(b[i+from:])
	if !ok || len(rest) > 0 && (failed || !has(rest, ", protocol=") && !has(rest, ", stls=")) {
		return false
	}
	if l.connects && !p.mailboxes.connected(p.connection(tag, a, port)) && !p.mailboxes.connected(p.connection(tag, a, nil)) {
		return false
	}
	if l.broken = false; !believed {
		return false
	}
	e.Kind, e.Source = AuthSuccess, a
	if failed {
		e.Kind = AuthFailure
	}
	if u, named := cut(b[:i], "user="); named {
		p.setLogin(u, e)
	}
	return true
}

// addressAndPort reads "ip=[IP][, port=[N]]". port is empty if there is none.
func addressAndPort(b []byte) (a netip.Addr, port, rest []byte, ok bool) {
	b, ok = cut(b, "ip=[")
	n := bytes.IndexByte(b[:min(len(b), 100)], ']')
	if !ok || n < 0 {
		return a, nil, nil, false
	}
	if a, ok = parseAddr(b[:n]); !ok {
		return a, nil, nil, false
	}
	b = b[n+1:]
	if c, ok := cut(b, ", port=["); ok {
		n := bytes.IndexByte(c[:min(len(c), 6)], ']')
		if n < 0 {
			return a, nil, nil, false
		}
		port, b = c[:n], c[n+1:]
	}
	return a, port, b, true
}
