package score

import (
	"math"
	"time"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// The scorer keeps times as Unix seconds in 32 bits.
const (
	secondsPerHour = 3600
	secondsPerDay  = 24 * secondsPerHour
)

// A clock converts readings of the system clock to the trusted time, by which the scorer dates and ages its records.
// Normally, the two are the same. They differ after the system clock has jumped, so that a wrong date does not expire
// all scores. Verdicts and their evidence use the system clock, because the block table does.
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

// A timing holds when an event occurred and when it is scored.
type timing struct {
	at        uint32    // when the event occurred, by the trusted time
	now       uint32    // when it is scored, by the trusted time
	systemNow time.Time // when it is scored, by the system clock
}

// timingAt returns the timing of an event that occurs and is scored when the system clock shows now.
func (c *clock) timingAt(now time.Time) timing {
	seconds := c.seconds(now)
	return timing{at: seconds, now: seconds, systemNow: now}
}

// timingOf returns the timing of a log event. One with a timestamp in the future is treated as occurring now.
func (c *clock) timingOf(e *maillog.Event, now time.Time) timing {
	t := c.timingAt(now)
	if at := unixSeconds(e.Time); !e.Time.IsZero() && at <= t.now+maxClockSkew {
		t.at = at
	}
	return t
}

// toSystemTime converts the times in e from the trusted time to the system clock, as of the last call of seconds.
func (c *clock) toSystemTime(e *Evidence) {
	if e.First.IsZero() {
		return
	}
	offset := c.offset.Round(time.Second)
	e.First, e.Last = e.First.Add(-offset), e.Last.Add(-offset)
}

// maxUnixSeconds is the latest time that the scorer uses. It leaves room to add a duration.
const maxUnixSeconds = math.MaxUint32 - 1<<20

// unixSeconds returns t in Unix seconds, clamped to fit in 32 bits.
func unixSeconds(t time.Time) uint32 { return uint32(min(max(t.Unix(), 1), maxUnixSeconds)) }

// timeFromUnix is the inverse of unixSeconds. It returns the zero time for 0.
func timeFromUnix(seconds uint32) time.Time {
	if seconds == 0 {
		return time.Time{}
	}
	return time.Unix(int64(seconds), 0).UTC()
}
