package flood

import "time"

const (
	overloadDelay             = 2 * FloodInterval      // time after which a queue that does not shrink means overload
	burstOverloadDelay        = AlertInterval * 9 / 10 // replaces overloadDelay if the queue filled up in a burst
	queueDrainRatio           = 0.8                    // a server that has drained a fifth of its queue is merely starting up
	burstWindow, minBurstSize = time.Second, 60        // legitimate clients do not connect this fast
	burstFraction             = 0.6                    // queue length of a burst, as a fraction of the process limit
	saturatedFraction         = 0.9                    // fraction of processes that counts as all; the rest are between sessions
	minSignificantSessions    = 5                      // below this, the server is starting up or the queue is negligible

	// If the process limit is unknown, the processes count as exhausted once the number of accepted sessions has not
	// grown for plateauDelay.
	plateauDelay = 5 * time.Second

	// A mail server that is stalled on a milter or on DNS is not being flooded. A stall counts after minStallDuration,
	// and the queue then gets stallRecoveryTime to drain. Attackers can cause a stall too, so it suppresses detection
	// for at most maxStallGrace.
	minStallDuration  = 2 * time.Second
	stallRecoveryTime = 10 * time.Second
	maxStallGrace     = time.Minute
)

// queueMonitor watches the accept queue to detect that more clients connect than the mail server has processes for. The
// zero value is ready to use.
type queueMonitor struct {
	queuedSince time.Time // time since which connections have been queued
	burst       bool      // the queue reached burst size within burstWindow

	periodStart  time.Time // start of the period in which the queue has not shrunk by a fifth
	maxLength    int       // longest queue since periodStart
	lastLength   int       // queue length at the last sample
	lastShrankAt time.Time // time at which the queue last shrank or the burst began
	maxServed    int       // most concurrent accepted sessions since periodStart
	lastGrewAt   time.Time // time at which maxServed last increased

	stalledSince time.Time // time since which the server has not replied to any client
	resumedAt    time.Time // time at which the server resumed after a stall
}

// isOverloaded processes a sample and reports whether the server has run out of processes. limit is 0 if the process
// limit is unknown.
func (q *queueMonitor) isOverloaded(now time.Time, c Sample, limit int) bool {
	if q.isStalled(now, c) || c.Queued < minSignificantSessions || c.Served < minSignificantSessions {
		q.queuedSince = time.Time{}
		return false
	}
	if q.queuedSince.IsZero() {
		*q = queueMonitor{queuedSince: now, stalledSince: q.stalledSince, resumedAt: q.resumedAt}
	}
	if q.periodStart.IsZero() || float64(c.Queued) < queueDrainRatio*float64(q.maxLength) {
		q.periodStart, q.maxLength, q.maxServed, q.burst = now, c.Queued, 0, false // the server is working off the burst
	}
	if c.Queued < q.lastLength {
		q.lastShrankAt = now
	}
	q.maxLength, q.lastLength = max(q.maxLength, c.Queued), c.Queued
	if c.Served > q.maxServed {
		q.maxServed, q.lastGrewAt = c.Served, now
	}
	if !q.burst && float64(c.Queued) >= max(burstFraction*float64(limit), minBurstSize) && now.Sub(q.queuedSince) <= burstWindow {
		q.burst, q.lastShrankAt = true, now
	}
	switch duration := now.Sub(q.periodStart); {
	case q.burst && now.Sub(q.lastShrankAt) < burstOverloadDelay, !q.burst && duration < overloadDelay, duration < plateauDelay && now.Sub(q.resumedAt) < stallRecoveryTime:
		return false
	case limit == 0:
		return now.Sub(q.lastGrewAt) >= plateauDelay
	}
	// A loaded machine starts processes slowly, so legitimate clients queue up long before the limit is reached. The
	// limit must therefore be nearly reached, unless the queue filled up in a burst.
	return q.burst || float64(c.Served) >= saturatedFraction*float64(limit)
}

// isStalled reports whether the mail server is replying to no client although most of them are waiting for a reply.
func (q *queueMonitor) isStalled(now time.Time, c Sample) bool {
	if c.RecentlyReplied > 0 || 2*c.AwaitingReply <= c.Served {
		if !q.stalledSince.IsZero() && now.Sub(q.stalledSince) >= minStallDuration {
			q.resumedAt = now
		}
		q.stalledSince = time.Time{}
		return false
	}
	if q.stalledSince.IsZero() {
		q.stalledSince = now
	}
	return now.Sub(q.stalledSince) < maxStallGrace
}
