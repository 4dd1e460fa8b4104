// Package retry decides whether and when a failed delivery is attempted again.
package retry

import (
	"errors"
	"time"
)

// A Backoff schedules the next attempt. The delay is Min after the first failure, and doubles with each further one up
// to Max. A Backoff is not safe for concurrent use.
type Backoff struct {
	Min, Max time.Duration
	Next     time.Time // earliest time for the next attempt; zero if the last one did not fail

	delay time.Duration
}

// Fail records a failed attempt.
func (b *Backoff) Fail(now time.Time) {
	b.delay = min(max(2*b.delay, b.Min), b.Max)
	b.Next = now.Add(b.delay)
}

// Reset allows an attempt at once, and makes the next failure count as the first.
func (b *Backoff) Reset() {
	b.delay = 0
	b.Next = time.Time{}
}

// Remaining returns the time until the next attempt, which is zero or negative if it is due. If the clock was set
// back, Remaining brings the attempt forward, so that the wait never exceeds Max.
func (b *Backoff) Remaining(now time.Time) time.Duration {
	if b.Next.Sub(now) > b.Max {
		b.Next = now.Add(b.Max)
	}
	return b.Next.Sub(now)
}

type permanentError struct{ error }

// Permanent marks err as a failure that a retry would not fix.
func Permanent(err error) error { return permanentError{err} }

// IsPermanent reports whether err, or an error that it wraps, was returned by Permanent.
func IsPermanent(err error) bool {
	_, ok := errors.AsType[permanentError](err)
	return ok
}
