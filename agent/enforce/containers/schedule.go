package containers

import "time"

// This file decides how often the Tracker inspects the host for containers. Each inspection starts a process, so it
// inspects when something has changed. It then repeats that at growing intervals, because a mail server starts some
// time after its container.

const (
	minInspectDelay  = 500 * time.Millisecond // first delay after a change
	calmInspectDelay = 30 * time.Second       // first delay after a change that does not affect a known mail server
	maxSearchDelay   = time.Minute            // longest delay while containers exist but no mail server is known
	maxInspectDelay  = time.Hour              // settings are reread at least this often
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

// nextDelay returns the time until the next inspection if nothing changes. last is the previous delay.
func (t *Tracker) nextDelay(last time.Duration) time.Duration {
	knowsServer := t.knowsServer()
	t.mu.Lock()
	defer t.mu.Unlock()

	hasContainers := t.lastErr != nil || t.lastReport.Attached > 0
	delay := min(2*last, maxInspectDelay)
	switch {
	case knowsServer && !hasContainers: // the mail server runs on the host, and there is nothing to wait for
		delay = maxInspectDelay
	case !knowsServer && hasContainers: // one of them may be starting a mail server
		delay = min(last*3/2, maxSearchDelay)
	}

	// The cause of a timeout may be temporary, so retry soon, and double the delay with each further one.
	if t.timeouts > 0 {
		const maxDoublings = 10 // enough to exceed maxInspectDelay
		retryDelay := calmInspectDelay << min(t.timeouts-1, maxDoublings)
		delay = min(delay, retryDelay)
	}
	return delay
}
