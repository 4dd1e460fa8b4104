package engine

import (
	"cmp"
	"hash/maphash"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/internal/lib/recent"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// Many events add no points, because legitimate clients cause them too. A storm is so many of them that the reason no
// longer matters: stormLimit sessions, or as many rejections, on one service within stormMinutes.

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
		return // its events must not count against its neighbors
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

	// A session can yield both of the next two events, and a monitor checks each listener, so none of these are added
	// up.
	closedSessions // by maillog.Event.Listener
	lostSessions   // likewise

	rejections
	deferrals // and rejected bounces, by recipient
	excuses   // events for which the client is not at fault; each excuses one session
	storms
)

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

type stormKey struct {
	client  [16]byte
	name    uint32 // hash of the listener or recipient, or 0
	service uint16
	counter stormCounter
}

// add counts an event, and reports whether that completes a storm. It reports at most one storm of a client and service
// in stormMinutes.
func (s *stormCounts) add(client netip.Prefix, counter stormCounter, event *maillog.Event, at time.Time) bool {
	minute := uint32(at.Unix() / 60)
	count := func(counter stormCounter, name uint32, n int) int {
		key := stormKey{client: client.Addr().As16(), name: name, service: uint16(event.Service()), counter: counter}
		minutes := s.counts.Touch(maphash.Comparable(s.seed, key), maxStormCounters)
		return minutes.add(minute, n)
	}

	var total int
	switch counter {
	case closedSessions, lostSessions:
		total = count(counter, event.Listener, event.Count)
		if total >= stormLimit {
			total -= count(excuses, 0, 0)
		}
	case deferrals:
		recipient := cmp.Or(event.User, event.OrigRecipient)
		if count(deferrals, uint32(recipient>>32), 1) == 1 {
			total = count(rejections, 0, 1)
		} else {
			count(excuses, 0, event.Count) // a retry
		}
	case rejections:
		total = count(rejections, 0, event.Count)
	case excuses:
		count(excuses, 0, event.Count)
	}

	if total < stormLimit || count(storms, 0, 0) > 0 {
		return false
	}

	count(storms, 0, 1)
	return true
}

// minuteCounts holds the number of events in each of the last stormMinutes minutes.
type minuteCounts struct {
	newest uint32 // minutes since 1970
	counts [stormMinutes]uint32
}

// add counts n events in the given minute, and returns the total.
func (m *minuteCounts) add(minute uint32, n int) (total int) {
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
