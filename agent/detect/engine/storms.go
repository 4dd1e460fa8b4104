package engine

import (
	"cmp"
	"hash/maphash"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/lib/recent"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// Many events add no points to a client's score, because legitimate clients cause them too: a session that ends
// without mail, for example, or a rejection for a missing PTR record. A storm is so many of them that the reason no
// longer matters: stormLimit sessions, or as many rejections, on one service (the MX, submission or mailbox ports)
// within stormMinutes.
//
// This file counts these events. A storm adds enough points for a block, unless the client is known, which means that
// it has had accepted mail or logins. In a trial, the whole trial takes the place of stormMinutes, and a storm fails it.

const (
	// stormLimit lies between a health check every second, which makes 360 sessions, and the 1,500 of reported storms.
	stormLimit = 500
	// stormMinutes is the number of clock minutes that count. With the current one, they cover any five minutes.
	stormMinutes = 6
	// maxStormCounters limits the counters. The one that has been unchanged the longest is evicted, so a storm keeps
	// its own.
	maxStormCounters = 1 << 13

	// Two counters cover an hour, in periods of longPeriodMinutes instead of minutes.
	longPeriodMinutes = 10
	// A client whose sessions may all be callouts causes a storm only with calloutFactor times as many of them in that
	// hour. That is 4,000, more than a health check every second makes.
	calloutFactor = 8
	// A client that holds all the connections that it may have causes a storm if it asks for minExcessConnections more
	// in each period of that hour. A queue would have delivered mail on the others.
	minExcessConnections = 30
	// limitHitsPerFault is the number of rate limit hits that one greylisted message excuses. A queue that is flushed
	// against a limit gets few of its messages as far as the greylisting.
	limitHitsPerFault = 30
)

// observeStorm counts an event, and scores the storm that it completes, if any. It reports whether it has scored one.
// isServerFault reports that the scorer blames the mail server, or its greylisting, for the event.
func (e *Engine) observeStorm(event *maillog.Event, trial trialID, isServerFault bool, now time.Time) bool {
	counter := stormCounterOf(event, isServerFault)
	if counter == notCounted {
		return false
	}
	if event.MayBeCallout && trial == noTrial {
		counter = calloutSessions
	}

	client := e.sourceOf(event.Source)
	if !client.IsSingleIP() && e.opts.Table.CheckExemption(singleAddress(event.Source), now) != nil {
		return false // the events of an exempt address must not count against the rest of its IPv6 network
	}

	// A trial limits the client's connections, and thus its pace. So all events of a trial count as simultaneous.
	var minute uint32
	if trial == noTrial {
		minute = uint32(cmp.Or(event.Time, e.at.Trusted()).Unix() / 60)
	}

	key := stormKey{client: client.Addr().As16(), trial: trial, service: uint16(event.Service())}
	isStorm := e.storms.add(key, counter, event, minute)
	if !isStorm || e.activity(event.Source).IsKnown() {
		return false
	}

	v, result := e.opts.History.ObserveStorm(event, now)
	if result.HasVerdict && !e.at.IsStale(event.Time) {
		e.decideScored(&v, event.Source)
	}
	return result.Penalty > 0
}

// A stormCounter is one of the counts that are kept for a client and a service.
type stormCounter uint16

const (
	notCounted stormCounter = iota

	// Sessions are counted for each listener (see maillog.Event.Listener), because a monitor checks each of them. One
	// session can be logged as both closed and lost, so these two counts are never added up.
	closedSessions
	lostSessions
	calloutSessions

	rejections
	deferrals // temporary rejections and rejected bounces, counted for each recipient
	limitHits // these count as rejections or as retries
	excessConnections

	// Each event of the next two kinds excuses one session.
	serverFaults // greylisting, and failures of the server
	retries      // events that a queue causes by trying again

	storms // storms that were reported
)

// stormCounterOf returns the counter for an event.
func stormCounterOf(event *maillog.Event, isServerFault bool) stormCounter {
	// A queue retries each deferred message, but does not go on connecting if the connection itself is deferred.
	isAboutMessage := event.User != 0 || event.OrigRecipient != 0 || event.Kind == maillog.SenderReject
	switch {
	case event.Kind == maillog.Greylisted, event.Fault == maillog.ServerFault, isServerFault:
		return serverFaults
	case event.IsFruitlessSession() && event.Kind == maillog.LostConnection:
		return lostSessions
	case event.IsFruitlessSession():
		return closedSessions
	case !event.IsRejection(), isRank(event):
		return notCounted
	case event.Kind == maillog.RateLimit:
		return limitHits
	case event.Temporary && isAboutMessage, event.AutomatedSender: // all bounces of a mailing go to one address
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
	trial   trialID
	name    uint32 // hash of the listener or recipient, or unnamed
	service uint16
	counter stormCounter
}

// unnamed is the name of a counter that is not kept for each listener or recipient.
const unnamed = 0

// add counts an event of the client, trial and service in key, and reports whether that completes a storm. It reports
// at most one of their storms in stormMinutes.
func (s *stormCounts) add(key stormKey, counter stormCounter, event *maillog.Event, minute uint32) bool {
	countsOf := func(counter stormCounter, name uint32) *minuteCounts {
		key.counter = counter
		key.name = name
		return s.counts.Touch(maphash.Comparable(s.seed, key), maxStormCounters)
	}

	// add adds n events to one of the client's counters, and returns its total for the last stormMinutes.
	add := func(counter stormCounter, name uint32, n int) int { return countsOf(counter, name).add(minute, n) }
	read := func(counter stormCounter) int { return add(counter, unnamed, 0) }
	excuses := func() int { return read(serverFaults) + read(retries) }

	// Count the event, and determine the total that it has raised.
	var total int
	switch counter {
	case closedSessions, lostSessions:
		total = add(counter, event.Listener, event.Count)
		if total >= stormLimit {
			total -= excuses()
		}
	case calloutSessions:
		if excuses() == 0 {
			total = countsOf(counter, event.Listener).add(minute/longPeriodMinutes, event.Count) / calloutFactor
		}
	case deferrals:
		// A deferred recipient counts as one rejection. Legitimate servers retry, so each retry excuses its session.
		recipient := cmp.Or(event.User, event.OrigRecipient)
		attempts := add(deferrals, uint32(recipient>>32), 1)
		if attempts == 1 {
			total = add(rejections, unnamed, 1)
		} else {
			add(retries, unnamed, event.Count)
		}
	case limitHits:
		// A queue becomes known with the mail that is within the limit, unless the server defers that too.
		if add(limitHits, unnamed, event.Count) > limitHitsPerFault*read(serverFaults) {
			total = add(rejections, unnamed, event.Count)
		} else {
			add(retries, unnamed, event.Count)
		}

		if event.HoldsConnections && excuses() == 0 {
			periods := countsOf(excessConnections, unnamed)
			periods.add(minute/longPeriodMinutes, event.Count)
			if slices.Min(periods.counts[:]) >= minExcessConnections {
				total = stormLimit
			}
		}
	case rejections:
		total = add(rejections, unnamed, event.Count)
	case serverFaults:
		add(serverFaults, unnamed, event.Count)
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
