package proxies

import (
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/enforce/sessions"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file decides which TCP peers of a PROXY listener are proxies. It has no clock and does no I/O.
//
// A PROXY listener is a port on which the mail server takes the client's address from a header of the PROXY protocol.
// The log then names that client, and never the peer that has sent the header. The kernel does show the peer, so the
// two are matched by time:
//
//   - A connection from 192.0.2.10 ends just when the log shows mail accepted from 198.51.100.7. Then 192.0.2.10 has
//     relayed mail.
//   - A connection from 192.0.2.10 ends just when the log shows 192.0.2.10 itself. Then it has run a health check.
//
// Either makes it a proxy, which is exempt from blocks. An attacker can do the same, so misuse ends the exemption.
// Misuse is what no health check causes: an offence under the peer's own address, or a connection to an MX listener
// that does not require the PROXY protocol.

const (
	// maxProxies limits the proxies that have relayed mail, and separately those that only run health checks. Any host
	// that reaches the port can act as a proxy.
	maxProxies = 8
	// retention is how long a proxy is remembered after its last connection.
	retention = 7 * 24 * time.Hour
	// minMessageSegments is the number of replies that a server sends for a message even with pipelining: the greeting,
	// and the replies to EHLO, to DATA and to the message.
	minMessageSegments = 4
	// matchWindow is how far apart the end of a connection and its log lines may be.
	matchWindow = 10 * time.Second
	// misuseWindow is how long misuse keeps a peer from becoming a proxy, and the period in which maxMisuse applies.
	misuseWindow = time.Hour
	// maxMisuse is the count at which a proxy loses its exemption. It leaves room for the mail of the proxy's own host.
	maxMisuse = 10
	// maxRecent limits each map of recent observations.
	maxRecent = 10_000
)

// A standing is what the block table and the history know about a peer.
type standing struct {
	Allowlisted bool `json:"allowlisted,omitempty"` // it is exempt even if it is not a proxy
	HasLogins   bool `json:"has_logins,omitempty"`  // users log in from its own address

	blockedManually   bool // an operator has blocked it, and not just its network
	blockedForOffence bool // it has an automatic block for an attack
}

// A proxy is a TCP peer that is exempt from blocks, unless it is suspended.
type proxy struct {
	// Relayed is set if it has relayed accepted mail or a login. Otherwise only its health checks have been seen.
	Relayed bool `json:"relayed,omitempty"`
	// Suspended is set if it has relayed mail but also reached maxMisuse. Only the operator knows what it is.
	Suspended bool      `json:"suspended,omitempty"`
	LastSeen  time.Time `json:"last_seen"` // end of its last connection, rounded down to the hour to save writes
	standing

	misuse      int // count since misuseSince
	misuseSince time.Time
}

// A connection summarizes the recent connections of a peer to the PROXY listeners.
type connection struct {
	ended      time.Time // end of the latest one
	hadMessage bool      // the server replied often enough to have accepted a message
	standing             // of the peer
}

// An activity summarizes what has recently happened under one address.
type activity struct {
	lastLogged time.Time // last event in the log
	lastMisuse time.Time
}

// peers holds the proxies and the observations from which they are learned.
type peers struct {
	proxies         map[netip.Addr]proxy
	allowlistedSeen time.Time // like proxy.LastSeen, for all allowlisted peers

	connections  map[netip.Addr]connection // those that have ended within matchWindow, by peer
	recent       map[netip.Addr]activity
	lastAccepted time.Time  // when the log last showed an accepted message or a login
	lastClient   netip.Addr // the client of that message or login

	excess     netip.Addr // the last peer that was not added because of maxProxies
	excessTime time.Time
}

func newPeers() *peers {
	return &peers{
		proxies:     map[netip.Addr]proxy{},
		connections: map[netip.Addr]connection{},
		recent:      map[netip.Addr]activity{},
	}
}

// observeEvent records an event from the log, and reports whether it ends the exemption of its source.
func (ps *peers) observeEvent(e *maillog.Event, now time.Time) (endsExemption bool) {
	activity := ps.recent[e.Source]
	activity.lastLogged = now
	ps.setActivity(e.Source, activity)

	if e.Kind == maillog.Delivered || e.Kind == maillog.AuthSuccess {
		ps.lastAccepted = now
		ps.lastClient = e.Source
	}
	if !e.Kind.Has(maillog.NeverHealthCheck) {
		return false
	}
	return ps.countMisuse(e.Source, e.Count, now)
}

// observeDirectEnd records a connection to an MX listener that does not require the PROXY protocol.
func (ps *peers) observeDirectEnd(peer netip.Addr, now time.Time) {
	if !ps.proxies[peer].Relayed { // a proxy may forward other ports without the PROXY protocol
		ps.countMisuse(peer, 1, now)
	}
}

// observeEnd records a connection to a PROXY listener.
func (ps *peers) observeEnd(c sessions.Ended, s standing, now time.Time) {
	if len(ps.connections) >= maxRecent {
		return
	}
	hadMessage := ps.connections[c.Peer].hadMessage || c.SentSegments >= minMessageSegments
	ps.connections[c.Peer] = connection{ended: now, hadMessage: hadMessage, standing: s}
}

func (ps *peers) setActivity(addr netip.Addr, a activity) {
	if len(ps.recent) >= maxRecent {
		clear(ps.recent) // little is lost, because health checks and attacks repeat
	}
	ps.recent[addr] = a
}

// countMisuse records n cases of misuse, and reports whether they end the exemption of addr.
func (ps *peers) countMisuse(addr netip.Addr, n int, now time.Time) (endsExemption bool) {
	activity := ps.recent[addr]
	activity.lastMisuse = now
	ps.setActivity(addr, activity)

	p, isProxy := ps.proxies[addr]
	// A proxy that relays mail and has logins under its own address does not pass on every client's address. Its
	// offences are those of other clients, and a block would lock out the users.
	hidesUsers := p.Relayed && p.HasLogins
	if !isProxy || p.Suspended || p.Allowlisted || hidesUsers {
		return false
	}

	if now.Sub(p.misuseSince) > misuseWindow {
		p.misuse = 0
		p.misuseSince = now
	}
	p.misuse += n
	p.Suspended = p.misuse >= maxMisuse

	if p.Suspended && !p.Relayed { // it has only run health checks, so no mail depends on it
		delete(ps.proxies, addr)
	} else {
		ps.proxies[addr] = p
	}
	return p.Suspended
}

// setStanding updates the standing of addr if it is a proxy.
func (ps *peers) setStanding(addr netip.Addr, s standing) {
	if p, ok := ps.proxies[addr]; ok {
		p.standing = s
		ps.proxies[addr] = p
	}
}

// update forgets old proxies and connections, and learns from the recent connections. The observations are compared
// with now. The times that are saved in the state file are compared with trustedNow, which ignores jumps of the clock.
func (ps *peers) update(now, trustedNow time.Time) {
	maps.DeleteFunc(ps.proxies, func(_ netip.Addr, p proxy) bool {
		isConfirmedAttacker := p.Suspended && p.blockedManually
		return trustedNow.Sub(p.LastSeen) > retention || isConfirmedAttacker
	})
	maps.DeleteFunc(ps.connections, func(_ netip.Addr, c connection) bool { return now.Sub(c.ended) > matchWindow })
	if trustedNow.Sub(ps.allowlistedSeen) > retention {
		ps.allowlistedSeen = time.Time{}
	}

	seen := trustedNow.UTC().Truncate(time.Hour)
	for addr, c := range ps.connections {
		if c.Allowlisted {
			ps.allowlistedSeen = seen
		}
		ps.learn(addr, c, seen, now)
	}
}

// learn decides from the recent connections of addr whether it is a proxy, and of which kind. seen is the new value
// of proxy.LastSeen.
func (ps *peers) learn(addr netip.Addr, c connection, seen, now time.Time) {
	p, isProxy := ps.proxies[addr]
	p.LastSeen = seen
	if isProxy {
		ps.proxies[addr] = p
	} else {
		p.standing = c.standing
	}

	recent := ps.recent[addr]
	actsAsClient := now.Sub(recent.lastMisuse) < misuseWindow || c.blockedManually || c.blockedForOffence
	// The log does not name the TCP peer, so a message is attributed to every peer that may have carried it, except for
	// the message's own client.
	endedWithMessage := c.hadMessage && c.ended.Sub(ps.lastAccepted).Abs() <= matchWindow
	// A proxy puts its own address into the header of a health check.
	ranHealthCheck := c.ended.Sub(recent.lastLogged).Abs() <= matchWindow

	switch {
	case p.Relayed, actsAsClient: // there is nothing more to learn, or it must not become a proxy
	case endedWithMessage && ps.lastClient != addr:
		p.Relayed = true
		ps.add(addr, p, now)
	case ranHealthCheck && !isProxy:
		ps.add(addr, p, now)
	}
}

// add stores a proxy unless there are already maxProxies of its kind. In that case it records the peer for a warning.
func (ps *peers) add(addr netip.Addr, p proxy, now time.Time) {
	sameKind := ps.list(func(other proxy) bool { return other.Relayed == p.Relayed })
	switch {
	case len(sameKind) < maxProxies:
		ps.proxies[addr] = p
	case !p.Allowlisted:
		ps.excess = addr
		ps.excessTime = now
	}
}

// knowsProxies reports whether it is safe to filter the PROXY listeners: a peer has relayed mail or is allowlisted, and
// no peer that has relayed mail can be blocked.
func (ps *peers) knowsProxies() bool {
	known := ps.list(func(p proxy) bool { return p.Relayed || p.Allowlisted })
	hasProxy := len(known) > 0 || !ps.allowlistedSeen.IsZero()
	return hasProxy && len(ps.list(proxy.needsOperator)) == 0
}

// needsOperator reports whether only the operator can tell if p is a proxy or an attacker.
func (p proxy) needsOperator() bool { return p.Suspended && !p.Allowlisted }

// list returns the proxies that match, in order.
func (ps *peers) list(match func(proxy) bool) (addrs []netip.Addr) {
	for addr, p := range ps.proxies {
		if match(p) {
			addrs = append(addrs, addr)
		}
	}
	slices.SortFunc(addrs, netip.Addr.Compare)
	return addrs
}
