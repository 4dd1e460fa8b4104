package flood

import "time"

const (
	overloadDelay      = 2 * FloodInterval               // an accept queue that does not shrink for this long means overload
	burstOverloadDelay = SuspectedFloodInterval * 9 / 10 // replaces overloadDelay if the queue filled up in a burst
	// A server whose accept queue falls below queueDrainRatio of its peak length is catching up, not overloaded.
	queueDrainRatio = 0.8
	// Legitimate clients do not queue minBurstSize connections within burstWindow.
	burstWindow, minBurstSize = time.Second, 60
	burstQueueFraction        = 0.6 // queue length that counts as a burst, as a fraction of the process limit
	// The server counts as full once saturatedFraction of its processes are busy. The rest are between sessions.
	saturatedFraction      = 0.9
	minSignificantSessions = 5 // fewer accepted or queued sessions than this never indicate overload

	// If the process limit is unknown, the processes count as exhausted once the number of accepted sessions has not
	// grown for sessionPlateauDuration.
	sessionPlateauDuration = 5 * time.Second

	// A mail server that is stalled on a milter or on DNS is not being flooded. A pause counts as a stall once it has
	// lasted minStallDuration, and the accept queue then gets stallRecoveryTime to drain. Attackers can cause a stall
	// too, so a stall suppresses flood detection for at most maxStallGrace.
	minStallDuration  = 2 * time.Second
	stallRecoveryTime = 10 * time.Second
	maxStallGrace     = time.Minute
)

// queueMonitor watches the accept queue to detect that more clients connect than the mail server has processes for. The
// zero value is ready to use.
type queueMonitor struct {
	queuedSince time.Time // time since which connections have been queued
	isBurst     bool      // the queue grew long enough within burstWindow to count as a burst

	periodStart         time.Time // start of the period in which the queue has not shrunk by a fifth
	maxLength           int       // longest queue since periodStart
	lastLength          int       // queue length at the last sample
	lastShrankAt        time.Time // time at which the queue last shrank or the burst began
	maxAcceptedSessions int       // most concurrent accepted sessions since periodStart
	acceptedGrewAt      time.Time // time at which maxAcceptedSessions last increased

	stalledSince time.Time // time since which the server has not replied to any client
	resumedAt    time.Time // time at which the server resumed after a stall
}

// isOverloaded processes a sample and reports whether the server has run out of processes. limit is 0 if the process
// limit is unknown.
func (q *queueMonitor) isOverloaded(now time.Time, c Sample, limit int) bool {
	if q.isStalled(now, c) || c.Queued < minSignificantSessions || c.Accepted < minSignificantSessions {
		q.queuedSince = time.Time{}
		return false
	}
	if q.queuedSince.IsZero() {
		*q = queueMonitor{queuedSince: now, stalledSince: q.stalledSince, resumedAt: q.resumedAt}
	}
	if q.periodStart.IsZero() || float64(c.Queued) < queueDrainRatio*float64(q.maxLength) {
		// Start a new observation period, because the accept queue has just formed or is draining.
		q.periodStart, q.maxLength, q.maxAcceptedSessions, q.isBurst = now, c.Queued, 0, false
	}
	if c.Queued < q.lastLength {
		q.lastShrankAt = now
	}
	q.maxLength, q.lastLength = max(q.maxLength, c.Queued), c.Queued
	if c.Accepted > q.maxAcceptedSessions {
		q.maxAcceptedSessions, q.acceptedGrewAt = c.Accepted, now
	}
	if !q.isBurst && float64(c.Queued) >= max(burstQueueFraction*float64(limit), minBurstSize) && now.Sub(q.queuedSince) <= burstWindow {
		q.isBurst, q.lastShrankAt = true, now
	}
	switch duration := now.Sub(q.periodStart); {
	case q.isBurst && now.Sub(q.lastShrankAt) < burstOverloadDelay, !q.isBurst && duration < overloadDelay, duration < sessionPlateauDuration && now.Sub(q.resumedAt) < stallRecoveryTime:
		return false
	case limit == 0:
		return now.Sub(q.acceptedGrewAt) >= sessionPlateauDuration
	}
	// A loaded machine starts processes slowly, so legitimate clients queue up long before the process limit is
	// reached. A queue therefore means overload only if nearly all processes are busy, or if the queue filled up in a
	// burst.
	return q.isBurst || float64(c.Accepted) >= saturatedFraction*float64(limit)
}

// isStalled reports whether the mail server is replying to no client although most of them are waiting for a reply.
func (q *queueMonitor) isStalled(now time.Time, c Sample) bool {
	if c.RecentlyReplied > 0 || 2*c.AwaitingReply <= c.Accepted {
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
