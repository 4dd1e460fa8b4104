package engine

import (
	"cmp"
	"hash/maphash"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/internal/lib/recent"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// Many events add no points to a client's score, because legitimate clients cause them too: a session that ends
// without mail, for example, or a rejection for a missing PTR record. A storm is so many of them that the reason no
// longer matters: stormLimit sessions, or as many rejections, on one service (the MX, submission or mailbox ports)
// within stormMinutes.
//
// This file counts these events. A storm adds enough points for a block, unless the client is known, which means that
// it has had accepted mail or logins.

const (
	// stormLimit lies between a health check every second, which makes 360 sessions, and the 1,500 of reported storms.
	stormLimit = 500
	// stormMinutes is the number of clock minutes that count. With the current one, they cover any five minutes.
	stormMinutes = 6
	// maxStormCounters limits the counters. The one that has been unchanged the longest is evicted, so a storm keeps
	// its own.
	maxStormCounters = 1 << 13
)

// observeStorm counts an event, and scores the storm that it completes. isServerFault reports that the scorer blames
// the mail server for the event.
func (e *Engine) observeStorm(event *maillog.Event, isServerFault bool, now time.Time) {
	counter := stormCounterOf(event, isServerFault)
	if counter == notCounted {
		return
	}

	client := e.sourceOf(event.Source)
	if !client.IsSingleIP() && e.opts.Table.CheckExemption(singleAddress(event.Source), now) != nil {
		return // the events of an exempt address must not count against the rest of its IPv6 network
	}

	at := cmp.Or(event.Time, e.at.Trusted())
	isStorm := e.storms.add(client, counter, event, at)
	if !isStorm || e.activity(event.Source).IsKnown() {
		return
	}

	v, ok := e.opts.History.ObserveStorm(event, now)
	if ok && !e.at.IsStale(event.Time) {
		e.decideScored(&v, event.Source)
	}
}

// A stormCounter is one of the counts that are kept for a client and a service.
type stormCounter uint16

const (
	notCounted stormCounter = iota

	// Sessions are counted for each listener (see maillog.Event.Listener), because a monitor checks each of them. One
	// session can be logged as both closed and lost, so these two counts are never added up.
	closedSessions
	lostSessions

	rejections
	deferrals // temporary rejections and rejected bounces, counted for each recipient
	excuses   // events for which the client is not at fault; each excuses one session
	storms    // storms that were reported
)

// stormCounterOf returns the counter for an event.
func stormCounterOf(event *maillog.Event, isServerFault bool) stormCounter {
	switch {
	case event.Kind == maillog.Greylisted, event.Fault == maillog.ServerFault, isServerFault:
		return excuses
	case event.Kind == maillog.LostConnection:
		return lostSessions
	case event.IsFruitlessSession():
		return closedSessions
	case !event.IsRejection():
		return notCounted
	case event.Temporary, event.AutomatedSender: // all bounces of a mailing go to one address
		return deferrals
	}
	return rejections
}

// stormCounts holds the recent events of all clients. A key is the hash of a stormKey, so no address is retained.
type stormCounts struct {
	seed   maphash.Seed
	counts recent.LRU[uint64, minuteCounts]
}

// A stormKey identifies one count.
type stormKey struct {
	client  [16]byte
	name    uint32 // hash of the listener or recipient, or unnamed
	service uint16
	counter stormCounter
}

// unnamed is the name of a counter that is not kept for each listener or recipient.
const unnamed = 0

// add counts an event, and reports whether that completes a storm. It reports at most one storm of a client and service
// in stormMinutes.
func (s *stormCounts) add(client netip.Prefix, counter stormCounter, event *maillog.Event, at time.Time) bool {
	minute := uint32(at.Unix() / 60)

	// add adds n events to one of the client's counters, and returns its total for the last stormMinutes.
	add := func(counter stormCounter, name uint32, n int) int {
		key := stormKey{client: client.Addr().As16(), name: name, service: uint16(event.Service()), counter: counter}
		minutes := s.counts.Touch(maphash.Comparable(s.seed, key), maxStormCounters)
		return minutes.add(minute, n)
	}
	read := func(counter stormCounter) int { return add(counter, unnamed, 0) }

	// Count the event, and determine the total that it has raised.
	var total int
	switch counter {
	case closedSessions, lostSessions:
		total = add(counter, event.Listener, event.Count)
		if total >= stormLimit {
			total -= read(excuses)
		}
	case deferrals:
		// A deferred recipient counts as one rejection. Legitimate servers retry, so each retry excuses its session.
		recipient := cmp.Or(event.User, event.OrigRecipient)
		attempts := add(deferrals, uint32(recipient>>32), 1)
		if attempts == 1 {
			total = add(rejections, unnamed, 1)
		} else {
			add(excuses, unnamed, event.Count)
		}
	case rejections:
		total = add(rejections, unnamed, event.Count)
	case excuses:
		add(excuses, unnamed, event.Count)
	}

	isNewStorm := total >= stormLimit && read(storms) == 0
	if isNewStorm {
		add(storms, unnamed, 1)
	}
	return isNewStorm
}

// minuteCounts holds the number of events in each of the last stormMinutes minutes.
type minuteCounts struct {
	newest uint32               // latest minute with a count, in minutes since 1970
	counts [stormMinutes]uint32 // ring buffer indexed by minute
}

// add counts n events in the given minute, and returns the total.
func (m *minuteCounts) add(minute uint32, n int) (total int) {
	// Clear the counts of the minutes that have left the window.
	if max(minute, m.newest)-min(minute, m.newest) >= stormMinutes {
		*m = minuteCounts{newest: minute}
	}
	for m.newest < minute {
		m.newest++
		m.counts[m.newest%stormMinutes] = 0
	}

	m.counts[minute%stormMinutes] += uint32(n)
	for _, n := range m.counts {
		total += int(n)
	}
	return total
}
