package proxies

import (
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/internal/enforce/sessions"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// This file decides which TCP peers of a PROXY port are proxies. It has no clock and does no I/O.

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
	// offenceMemory is how long an offence under a peer's own address keeps it from becoming a proxy.
	offenceMemory = time.Hour
	// maxRecent limits each map of recent observations.
	maxRecent = 10_000
)

// A proxy is a TCP peer that is exempt from blocks.
type proxy struct {
	// Relayed is set if it has relayed accepted mail or a login. Otherwise only its health checks have been seen.
	Relayed  bool      `json:"relayed,omitempty"`
	LastSeen time.Time `json:"last_seen"` // end of its last connection, rounded down to the hour to save writes
}

// A connection summarizes the recent connections of a peer that is not yet known to have relayed mail.
type connection struct {
	ended      time.Time
	hadMessage bool // the server replied often enough to have accepted a message
}

// A logEntry summarizes what the log has recently shown under one address.
type logEntry struct{ last, lastOffence time.Time }

// peers holds the proxies and the observations from which they are learned.
type peers struct {
	proxies map[netip.Addr]proxy

	connections  map[netip.Addr]connection
	logged       map[netip.Addr]logEntry
	lastAccepted time.Time // when the log last showed an accepted message or a login

	excess     netip.Addr // the last peer that was not added because of maxProxies
	excessTime time.Time
}

func newPeers() *peers {
	return &peers{proxies: map[netip.Addr]proxy{}, connections: map[netip.Addr]connection{}, logged: map[netip.Addr]logEntry{}}
}

// observeEvent records an event from the log.
func (ps *peers) observeEvent(e *maillog.Event, now time.Time) {
	if len(ps.logged) >= maxRecent {
		clear(ps.logged) // health checks and attacks repeat
	}
	entry := ps.logged[e.Source]
	entry.last = now
	switch {
	case e.Kind == maillog.Delivered, e.Kind == maillog.AuthSuccess:
		ps.lastAccepted = now
	case e.Kind.Has(maillog.NeverHealthCheck):
		entry.lastOffence = now
	}
	ps.logged[e.Source] = entry
}

// observeEnd records a connection to a PROXY port.
func (ps *peers) observeEnd(c sessions.Ended, now time.Time) {
	if !c.PeerSentData || len(ps.connections) >= maxRecent {
		return
	}
	was := ps.connections[c.Peer]
	ps.connections[c.Peer] = connection{ended: now, hadMessage: was.hadMessage || c.SentSegments >= minMessageSegments}
}

// update learns and forgets proxies. The observations are compared with now, and the stored times with trustedNow.
func (ps *peers) update(now, trustedNow time.Time) {
	maps.DeleteFunc(ps.proxies, func(_ netip.Addr, p proxy) bool { return trustedNow.Sub(p.LastSeen) > retention })
	maps.DeleteFunc(ps.connections, func(_ netip.Addr, c connection) bool { return now.Sub(c.ended) > matchWindow })
	for addr, c := range ps.connections {
		was, isProxy := ps.proxies[addr]
		entry := ps.logged[addr]
		isOffender := now.Sub(entry.lastOffence) < offenceMemory
		// The log does not name the TCP peer, so a message is attributed to every peer that may have carried it.
		relayed := c.hadMessage && c.ended.Sub(ps.lastAccepted).Abs() <= matchWindow
		// A proxy puts its own address into the header of a health check.
		ranHealthCheck := c.ended.Sub(entry.last).Abs() <= matchWindow
		seen := trustedNow.UTC().Truncate(time.Hour)
		switch {
		case was.Relayed:
			ps.proxies[addr] = proxy{Relayed: true, LastSeen: seen}
		case isOffender:
			delete(ps.proxies, addr)
		case relayed:
			ps.add(addr, proxy{Relayed: true, LastSeen: seen}, now)
		case isProxy:
			ps.proxies[addr] = proxy{LastSeen: seen}
		case ranHealthCheck:
			ps.add(addr, proxy{LastSeen: seen}, now)
		}
	}
}

// add stores a proxy unless there are already maxProxies of its kind.
func (ps *peers) add(addr netip.Addr, p proxy, now time.Time) {
	if len(ps.list(p.Relayed)) < maxProxies {
		ps.proxies[addr] = p
	} else {
		ps.excess, ps.excessTime = addr, now
	}
}

// list returns the proxies that have relayed mail, or the other ones, in order.
func (ps *peers) list(relayed bool) (addrs []netip.Addr) {
	for addr, p := range ps.proxies {
		if p.Relayed == relayed {
			addrs = append(addrs, addr)
		}
	}
	slices.SortFunc(addrs, netip.Addr.Compare)
	return addrs
}
