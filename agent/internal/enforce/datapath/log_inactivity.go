package datapath

import (
	"maps"
	"net/netip"
	"time"
)

// This file detects that clients are using the mail server while no log reports them.
//
// An MTA logs a line soon after a client connects, or when it disconnects. The detector therefore counts clients that
// connected after the last log event, and warns if they come from several addresses over several minutes. An IMAP
// connection that stays open all night does not count, nor does a client that sends no data.

const (
	minUnloggedSources = 3               // distinct client addresses required for the warning
	minSilentDuration  = 5 * time.Minute // minimum time between the first client that no log reported and the warning
	maxTrackedConns    = 1 << 16         // maximum number of remembered connections
	// unloggedClientTTL is how long a client that appeared in no log counts toward the warning that the logs are
	// silent. Exim logs nothing for a client that only sends HELO, as scanners and monitors do, so a few such clients
	// per hour are normal.
	unloggedClientTTL = 15 * time.Minute
)

// Client is an open connection to the mail server.
type Client struct {
	Port     uint16
	Peer     netip.AddrPort
	SentData bool // the client has sent data
}

type connection struct {
	port uint16
	peer netip.AddrPort
}

type silentLogState struct {
	eventCount      uint64                   // number of log events at the last check
	seenConns       map[connection]bool      // connections seen since the last log event; nil until they are first listed
	unloggedClients map[netip.Addr]time.Time // clients that connected after the last log event, and when each was last seen
	firstUnloggedAt time.Time                // time at which the first client that no log reported was seen
	confirmed       bool                     // whether the logs were found to miss clients; reset by the next log event
}

// NeedsClientScan reports whether no log event has arrived since the last call, in which case the caller must call
// ObserveClients. The events argument is the total number of log events so far. NeedsClientScan should be called every
// few seconds. A busy host logs events between any two calls, so it never has to list its clients.
func (d *BypassDetector) NeedsClientScan(events uint64) bool {
	if events != d.silentLog.eventCount {
		d.silentLog = silentLogState{eventCount: events}
		return false
	}
	return !d.silentLog.confirmed
}

// ObserveClients records the clients that are currently connected.
func (d *BypassDetector) ObserveClients(now time.Time, list []Client) {
	s := &d.silentLog
	first := s.seenConns == nil || len(s.seenConns) > maxTrackedConns
	if first {
		s.seenConns = map[connection]bool{}
	}
	for _, c := range list {
		id := connection{c.Port, c.Peer}
		switch {
		case first: // on the first scan, a connection may predate the last log event
			s.seenConns[id] = true
		case c.SentData && !s.seenConns[id]:
			s.seenConns[id] = true
			s.addUnlogged(c.Peer.Addr(), now)
		}
	}
	maps.DeleteFunc(s.unloggedClients, func(_ netip.Addr, at time.Time) bool { return now.Sub(at) > unloggedClientTTL })
	s.confirmed = len(s.unloggedClients) >= minUnloggedSources && now.Sub(s.firstUnloggedAt) >= minSilentDuration
}

func (s *silentLogState) addUnlogged(a netip.Addr, now time.Time) {
	if len(s.unloggedClients) == 0 {
		s.unloggedClients, s.firstUnloggedAt = map[netip.Addr]time.Time{}, now
	}
	// Record no more addresses than the warning needs.
	if _, known := s.unloggedClients[a]; known || len(s.unloggedClients) < minUnloggedSources {
		s.unloggedClients[a] = now
	}
}
