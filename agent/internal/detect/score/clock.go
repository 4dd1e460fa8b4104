package score

import "time"

// A clock converts readings of the system clock to the trusted time, by which the scorer dates and ages its records.
// Verdicts and their evidence use the system clock, because the block table does.
type clock struct {
	trustedNow func(now time.Time) time.Time // nil if the system clock is always trusted

	reading time.Time     // latest reading of the system clock; a batch of log lines shares one
	offset  time.Duration // trusted time minus reading
}

// seconds returns the trusted time, in Unix seconds, at which the system clock shows now.
func (c *clock) seconds(now time.Time) uint32 {
	if c.trustedNow == nil {
		return unixSeconds(now)
	}
	if now != c.reading {
		c.reading = now
		c.offset = c.trustedNow(now).Sub(now)
	}
	return unixSeconds(now.Add(c.offset))
}

// toSystemTime converts the times in e from the trusted time to the system clock, as of the last call of seconds.
func (c *clock) toSystemTime(e *Evidence) {
	if e.First.IsZero() {
		return
	}
	offset := c.offset.Round(time.Second)
	e.First, e.Last = e.First.Add(-offset), e.Last.Add(-offset)
}
