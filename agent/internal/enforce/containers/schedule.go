package containers

import "time"

// Each inspection starts a process, so the Tracker inspects only when something has changed, and then at growing
// intervals, because a mail server starts some time after its container.
const (
	minInspectDelay  = 500 * time.Millisecond
	calmInspectDelay = 30 * time.Second // first delay after a change that does not affect a known mail server
	maxSearchDelay   = time.Minute      // longest delay while containers exist but no mail server is known
	maxInspectDelay  = time.Hour        // settings are reread at least this often
)

// On a host whose containers or listeners change all the time, a token bucket limits the rate of inspections.
const (
	inspectBurst    = 30
	inspectInterval = maxSearchDelay / 2 // time in which one token is added
)

// A rateLimiter is the token bucket for inspections. The zero value is full.
type rateLimiter struct {
	fullAt time.Time // when the bucket will be full again
}

// take removes a token.
func (l *rateLimiter) take(now time.Time) {
	if l.fullAt.Before(now) {
		l.fullAt = now
	}
	l.fullAt = l.fullAt.Add(inspectInterval)
}

// earliest returns the first time at or after wanted at which a token is available.
func (l *rateLimiter) earliest(wanted time.Time) time.Time {
	available := l.fullAt.Add(-(inspectBurst - 1) * inspectInterval)
	if available.After(wanted) {
		return available
	}
	return wanted
}

// nextDelay returns the time until the next inspection if nothing changes.
func (t *Tracker) nextDelay(last time.Duration) time.Duration {
	known := t.knowsServer()
	t.mu.Lock()
	defer t.mu.Unlock()

	hasContainers := t.lastErr != nil || t.lastReport.Attached > 0
	delay := min(2*last, maxInspectDelay)
	switch {
	case known && !hasContainers:
		delay = maxInspectDelay
	case !known && hasContainers:
		delay = min(last*3/2, maxSearchDelay)
	}

	if t.timeouts > 0 { // the cause may be temporary
		delay = min(delay, calmInspectDelay<<min(t.timeouts-1, 10))
	}
	return delay
}
