package datapath

import (
	"maps"
	"net/netip"
	"time"
)

// This file notices that clients talk to the mail server and no log tells of it.
//
// Mail servers write a line soon after a client has come, or when it goes. So what counts are clients that came while no log told
// anything: from several addresses, over some minutes. A mailbox that somebody keeps open all night does not count, nor does who connects
// and says nothing.

const (
	silentSources = 3                // addresses from which clients came
	silentFor     = 5 * time.Minute  // since the first of them
	maxHere       = 1 << 16          // connections that are remembered
	silentWithin  = 15 * time.Minute // Exim writes nothing of a client that only greets, as scanners and monitors do: a few an hour are normal
)

// Client is a connection to the mail server.
type Client struct {
	Port  uint16
	Peer  netip.AddrPort
	Spoke bool // it has sent data
}

type connection struct {
	port uint16
	peer netip.AddrPort
}

type silence struct {
	events uint64                   // that the logs had told at the last look
	here   map[connection]bool      // who was there since; nil: nobody looked yet
	talked map[netip.Addr]time.Time // who came after the last event, and when it was first seen
	since  time.Time                // when the first of them was
	sure   bool                     // until the next event, also when nobody comes any more
}

// Quiet takes the number of events in all logs so far. Call it every few seconds. If it returns true, no event has come since
// the last call, and Clients needs the list of clients. So a busy host never has to make that list.
func (w *BypassDetector) Quiet(events uint64) bool {
	if events != w.silence.events {
		w.silence = silence{events: events}
		return false
	}
	return !w.silence.sure
}

// Clients takes the clients that are connected now.
func (w *BypassDetector) Clients(now time.Time, list []Client) {
	s := &w.silence
	first := s.here == nil || len(s.here) > maxHere
	if first {
		s.here = map[connection]bool{}
	}
	for _, c := range list {
		id := connection{c.Port, c.Peer}
		switch {
		case first: // it may have come before the last event
			s.here[id] = true
		case c.Spoke && !s.here[id]:
			s.here[id] = true
			s.came(c.Peer.Addr(), now)
		}
	}
	maps.DeleteFunc(s.talked, func(_ netip.Addr, at time.Time) bool { return now.Sub(at) > silentWithin })
	s.sure = len(s.talked) >= silentSources && now.Sub(s.since) >= silentFor
}

func (s *silence) came(a netip.Addr, now time.Time) {
	if len(s.talked) == 0 {
		s.talked, s.since = map[netip.Addr]time.Time{}, now
	}
	if _, known := s.talked[a]; known || len(s.talked) < silentSources { // more change nothing
		s.talked[a] = now
	}
}
