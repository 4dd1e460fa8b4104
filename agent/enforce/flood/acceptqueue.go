package flood

import "time"

// This file decides from the accept queue whether the mail server has run out of processes. The accept queue holds the
// connections that the kernel has established and that no server process has taken yet.
//
// A queue alone proves nothing. It also forms while the server starts new processes, and while it hangs on a milter or
// on DNS. The server is overloaded only if it keeps replying to clients, the queue does not drain, and either nearly
// all processes are busy or the queue has filled up in a burst.

const (
	// overloadDelay is how long the accept queue must fail to shrink before the mail server counts as overloaded.
	overloadDelay = 2 * FloodInterval
	// burstOverloadDelay is the shorter time after which the mail server counts as overloaded if its accept queue
	// filled up suddenly.
	burstOverloadDelay = SuspectedFloodInterval * 9 / 10
	// A server whose accept queue falls below queueDrainRatio of its peak length is catching up, not overloaded.
	queueDrainRatio = 0.8
	// A burst is at least minBurstSize connections that queue up within burstWindow. Legitimate clients do not connect
	// that fast.
	burstWindow  = time.Second
	minBurstSize = 60
	// burstQueueFraction is the minimum length of the accept queue in a burst of connections, as a fraction of the mail
	// server's process limit.
	burstQueueFraction = 0.6
	// The mail server counts as full once saturatedFraction of its processes are busy. The remaining processes are
	// assumed to be between two sessions.
	saturatedFraction      = 0.9
	minSignificantSessions = 5 // minimum number of accepted or queued sessions for an overload

	// If the mail server's process limit is unknown, the server is assumed to have reached it once the number of
	// accepted sessions has not grown for sessionPlateauDuration.
	sessionPlateauDuration = 5 * time.Second

	// A mail server that hangs while it waits for a milter or for DNS is not being flooded. The server counts as
	// hung once it has replied to no client for minHangDuration. After it resumes, the accept queue gets
	// hangRecoveryTime to drain. Attackers can cause a hang too, so a hang suppresses flood detection for at most
	// maxHangGrace.
	minHangDuration  = 2 * time.Second
	hangRecoveryTime = 10 * time.Second
	maxHangGrace     = time.Minute
)

// queueMonitor watches the accept queue to detect that more clients connect than the mail server has processes for. The
// zero value is ready to use.
type queueMonitor struct {
	queuedSince time.Time // time since which connections have been queued
	isBurst     bool      // whether the accept queue filled up suddenly, within burstWindow

	// An observation period starts when the queue forms, and again each time that it drains below queueDrainRatio.
	periodStart         time.Time
	maxLength           int       // longest queue since periodStart
	lastLength          int       // queue length at the last sample
	lastShrankAt        time.Time // time at which the queue last shrank or the burst began
	maxAcceptedSessions int       // most concurrent accepted sessions since periodStart
	acceptedGrewAt      time.Time // time at which maxAcceptedSessions last increased

	hungSince time.Time // time since which the server has not replied to any client
	resumedAt time.Time // time at which the server resumed after a hang
}

// observe records a sample and reports whether the server has run out of processes. limit is the server's process
// limit, or 0 if that is unknown.
func (q *queueMonitor) observe(now time.Time, sample Sample, limit int) (isOverloaded bool) {
	q.trackHang(now, sample)
	if q.isHung(now) || min(sample.Queued, sample.Accepted) < minSignificantSessions {
		q.queuedSince = time.Time{}
		return false
	}

	q.record(now, sample, limit)
	if !q.hasPersisted(now) {
		return false
	}
	if limit == 0 {
		return now.Sub(q.acceptedGrewAt) >= sessionPlateauDuration
	}

	// A loaded machine starts processes slowly, so legitimate clients queue up long before the process limit is
	// reached. A queue therefore means overload only if nearly all processes are busy, or if the queue filled up in a
	// burst.
	return q.isBurst || float64(sample.Accepted) >= saturatedFraction*float64(limit)
}

// record updates the history of the queue with a sample in which it is not empty.
func (q *queueMonitor) record(now time.Time, sample Sample, limit int) {
	if q.queuedSince.IsZero() { // the queue is new, so only the history of hangs is kept
		*q = queueMonitor{queuedSince: now, hungSince: q.hungSince, resumedAt: q.resumedAt}
	}
	if q.periodStart.IsZero() || float64(sample.Queued) < queueDrainRatio*float64(q.maxLength) {
		// Start a new observation period, because the accept queue has just formed or is draining.
		q.periodStart = now
		q.maxLength = sample.Queued
		q.maxAcceptedSessions = 0
		q.isBurst = false
	}

	if sample.Queued < q.lastLength {
		q.lastShrankAt = now
	}
	q.maxLength = max(q.maxLength, sample.Queued)
	q.lastLength = sample.Queued
	if sample.Accepted > q.maxAcceptedSessions {
		q.maxAcceptedSessions = sample.Accepted
		q.acceptedGrewAt = now
	}

	hasBurstSize := float64(sample.Queued) >= max(burstQueueFraction*float64(limit), minBurstSize)
	if !q.isBurst && hasBurstSize && now.Sub(q.queuedSince) <= burstWindow {
		q.isBurst = true
		q.lastShrankAt = now
	}
}

// hasPersisted reports whether the queue has failed to drain for long enough to indicate an overload.
func (q *queueMonitor) hasPersisted(now time.Time) bool {
	duration := now.Sub(q.periodStart)
	isRecovering := now.Sub(q.resumedAt) < hangRecoveryTime

	switch {
	case isRecovering && duration < sessionPlateauDuration:
		return false
	case q.isBurst:
		return now.Sub(q.lastShrankAt) >= burstOverloadDelay
	}
	return duration >= overloadDelay
}

// trackHang records the start or end of a hang, in which the server replies to no client although most of them are
// waiting for a reply.
func (q *queueMonitor) trackHang(now time.Time, sample Sample) {
	mostAwaitReply := 2*sample.AwaitingReply > sample.Accepted
	isSilent := sample.RecentlyReplied == 0 && mostAwaitReply
	wasSilent := !q.hungSince.IsZero()

	switch {
	case isSilent && !wasSilent:
		q.hungSince = now
	case wasSilent && !isSilent:
		if now.Sub(q.hungSince) >= minHangDuration {
			q.resumedAt = now
		}
		q.hungSince = time.Time{}
	}
}

// isHung reports whether a hang is in progress and younger than maxHangGrace. Without a hang, hungSince is zero.
func (q *queueMonitor) isHung(now time.Time) bool { return now.Sub(q.hungSince) < maxHangGrace }
