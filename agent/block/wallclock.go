package block

import (
	"fmt"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/lib/hint"
)

// wallClock decides whether the wall clock is reliable enough to remove expired entries. A briefly wrong clock, such as
// one with a dead battery before NTP synchronizes it, must not expire everything. But a permanently wrong clock must
// not prevent expiry forever. So the clock is trusted again, whatever it shows, once it has run for clockSettleTime,
// measured by the monotonic clock, without another step.
//
// The clock is untrusted
//   - at startup, if it is earlier than the newest time in the state file, or more than maxClockStep later. Either the
//     host was off or its clock is wrong, and there is no way to know which. Trust returns when the clock gets close to
//     that time.
//   - when it steps by more than maxClockStep relative to the monotonic clock. Trust returns when it steps back.
//
// Only the removal of entries is postponed. Blocks that have expired by the untrusted clock stop dropping packets, and
// resume if the clock is set back.
//
// To detect a step, each reading is converted to the wall time at which the agent started: the reading minus the
// uptime. That value is constant while the clock runs normally, and moves by the size of any step.
type wallClock struct {
	uptime func() time.Duration // see Options.Uptime

	mu                  sync.Mutex // guards the fields below, so that trustedNow does not need the table lock
	startTime           time.Time  // reference point for the elapsed time if uptime is nil
	newestPersistedTime time.Time  // the newest time in the state file
	hasSavedTime        bool       // whether Table.RestoreClock has supplied a saved time

	hasBaseline      bool      // whether any reading has been trusted yet
	trustedStartTime time.Time // wall time at agent start, derived from the last trusted clock reading

	untrustedStartTime time.Time     // wall time at agent start, derived from the untrusted clock reading
	untrustedSince     time.Duration // uptime at which the clock became untrusted
	problem            string        // why the clock is untrusted; empty while it is trusted
}

const (
	clockSettleTime = time.Hour
	maxClockStep    = time.Hour
	maxClockLag     = time.Minute // tolerance for timestamps that are slightly ahead of the clock
)

// observe records a reading of the wall clock, and reports whether it can be trusted.
func (w *wallClock) observe(now time.Time) (isTrusted bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.observeLocked(now, w.elapsed(now))
}

// trustedNow records a reading of the wall clock, and returns it if it is trusted. Otherwise it extrapolates the time
// from the last trusted reading, or from the time saved in the state file.
func (w *wallClock) trustedNow(now time.Time) time.Time {
	w.mu.Lock()
	defer w.mu.Unlock()

	if w.uptime == nil && hasMonotonic(w.startTime) && !hasMonotonic(now) {
		return now // the caller computed this time instead of reading the clock, so it cannot reveal a step
	}

	uptime := w.elapsed(now)
	isTrusted := w.observeLocked(now, uptime)
	switch {
	case isTrusted:
		return now
	case w.hasBaseline:
		return w.trustedStartTime.Add(uptime)
	case w.hasSavedTime:
		return w.newestPersistedTime.Add(uptime)
	}
	return now // there is nothing to extrapolate from
}

// hasMonotonic reports whether t has a monotonic clock reading, which Round(0) removes.
func hasMonotonic(t time.Time) bool { return t != t.Round(0) }

// elapsed returns how long the agent has been running. Without an uptime function, it counts from the first call.
func (w *wallClock) elapsed(now time.Time) time.Duration {
	if w.uptime != nil {
		return w.uptime()
	}
	if w.startTime.IsZero() {
		w.startTime = now
	}
	// If both times have monotonic clock readings, Sub uses them. Otherwise, as during a log replay, Sub uses the wall
	// clock, so clock steps go undetected.
	return now.Sub(w.startTime)
}

// observeLocked records one reading of the wall clock, taken at the given uptime, and reports whether it is trusted. A
// trusted reading becomes the baseline for the next one. An untrusted reading sets w.problem.
func (w *wallClock) observeLocked(now time.Time, uptime time.Duration) (isTrusted bool) {
	now = now.Round(0) // compare wall times, not monotonic readings
	impliedStart := now.Add(-uptime)
	if !w.isPlausible(now, uptime) {
		// The wait begins with the first implausible reading, and starts again with each further step.
		wasTrusted := w.problem == ""
		if wasTrusted || !withinClockStep(impliedStart, w.untrustedStartTime) {
			w.untrustedStartTime = impliedStart
			w.untrustedSince = uptime
			w.problem = w.describeProblem(now, uptime) +
				"; expired entries are not deleted until the clock has been stable for an hour"
		}
		if uptime-w.untrustedSince < clockSettleTime {
			return false
		}
	}

	// The reading is plausible, or the clock has been stable for long enough.
	w.hasBaseline = true
	w.trustedStartTime = impliedStart
	w.problem = ""
	return true
}

// isPlausible reports whether a reading agrees with the last trusted one or, at startup, with the state file.
func (w *wallClock) isPlausible(now time.Time, uptime time.Duration) bool {
	if w.hasBaseline {
		return withinClockStep(now.Add(-uptime), w.trustedStartTime)
	}
	if w.newestPersistedTime.IsZero() {
		return true
	}

	isAhead := now.After(w.newestPersistedTime.Add(maxClockStep + uptime))
	return !isAhead && !w.isBehindStateFile(now)
}

func withinClockStep(a, b time.Time) bool { return a.Sub(b).Abs() <= maxClockStep }

// isBehindStateFile reports whether the state file was written later than now, which a correct clock rules out.
func (w *wallClock) isBehindStateFile(now time.Time) bool {
	return now.Add(maxClockLag).Before(w.newestPersistedTime)
}

// describeProblem explains why a reading is not plausible.
func (w *wallClock) describeProblem(now time.Time, uptime time.Duration) string {
	if w.hasBaseline {
		step := now.Add(-uptime).Sub(w.trustedStartTime)
		return describeClockStep(step)
	}

	if w.isBehindStateFile(now) {
		newest := hint.Time(w.newestPersistedTime.Local())
		return fmt.Sprintf("the system clock is behind the newest blocklist entry (%s)", newest)
	}
	lead := hint.Duration(now.Sub(w.newestPersistedTime))
	return fmt.Sprintf("the system clock is %s ahead of the newest blocklist entry", lead)
}

func describeClockStep(step time.Duration) string {
	if step < 0 {
		return "the system clock jumped back by " + hint.Duration(-step)
	}
	return "the system clock jumped forward by " + hint.Duration(step)
}

// ClockProblem returns the reason why the wall clock appears to be wrong, or "" if it does not. While there is a
// problem, expired entries are not removed.
func (t *Table) ClockProblem() string {
	t.wallClock.mu.Lock()
	defer t.wallClock.mu.Unlock()
	return t.wallClock.problem
}

// observePersisted records the timestamp of an entry loaded from the state file.
func (w *wallClock) observePersisted(stamped time.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.newestPersistedTime = laterTime(w.newestPersistedTime, stamped)
}

// RestoreClock supplies the wall time at which the state file was last written, so that a wrong clock can be detected.
// Call it after Load. The current clock is checked against that time or the newest loaded timestamp, whichever is
// later, because the file may hold entries that are newer than its saved time. However, a loaded timestamp in the
// future is ignored, because its entry may have been created while the clock was wrong.
func (t *Table) RestoreClock(last, now time.Time) {
	w := &t.wallClock
	w.mu.Lock()
	defer w.mu.Unlock()

	w.hasSavedTime = true
	isInFuture := w.newestPersistedTime.After(now)
	if isInFuture || last.After(w.newestPersistedTime) {
		w.newestPersistedTime = last
	}
}

// TrustedNow returns the time to use for all age-based expiry. That is now, unless the clock is untrusted (see
// ClockProblem). In that case time is extrapolated from the last trusted reading until the clock has been stable for an
// hour, so that a temporarily wrong clock deletes nothing. now should come from time.Now, because clock steps are
// detected through its monotonic reading. A time without one, such as an extrapolated result, is returned unchanged.
func (t *Table) TrustedNow(now time.Time) time.Time { return t.wallClock.trustedNow(now) }
