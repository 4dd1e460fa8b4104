package preaccept

import (
	"encoding/json"
	"fmt"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/bpf"
)

// A holdLimiter limits how many SYNs of new sources are held, that is, dropped until the DNSBLs have answered. Each
// held SYN causes DNS queries, and SYNs can be spoofed, so there are two limits.
//
// The BPF program holds at most holdsPerSecond SYNs per second. A rate that stays above half of that counts as a flood,
// which at the full rate is detected after 30 seconds. Holding then pauses for a minute, and each further pause is
// twice as long, up to an hour.
//
// A token bucket also limits the held SYNs to bpf.DailyHolds per day, with a burst of the same size. That is as many
// sources as the BPF program can remember, so no source is held twice in a day.
//
// A holdLimiter is not safe for concurrent use.
type holdLimiter struct {
	savedLimiter
	dirty bool // whether a SYN was held since savedLimiter was last saved

	holdsPerSecond float64 // maximum number of SYNs of new sources to hold per second
	// floodLevel is a leaky bucket that detects SYN floods. Each held SYN adds 1, and it drains by half of
	// holdsPerSecond every second.
	floodLevel        float64
	dailyLimitReached bool // whether the daily tokens are used up and have not yet refilled to minTokensToResume
}

const (
	// maxFloodLevel is the level of the leaky bucket, as a multiple of the per-second SYN limit, above which a SYN
	// flood is assumed. SYNs at the full rate reach it in 30 s.
	maxFloodLevel = 15
	minPause      = time.Minute
	maxPause      = time.Hour
	// minTokensToResume is how far the daily allowance of delayed SYNs must refill, once used up, before SYNs are
	// delayed again.
	minTokensToResume = bpf.DailyHolds / 100
)

func newHoldLimiter(budget int, now time.Time) holdLimiter {
	return holdLimiter{
		savedLimiter:   savedLimiter{UpdatedAt: now, DailyTokens: bpf.DailyHolds},
		holdsPerSecond: float64(budget),
	}
}

// setBudget changes the number of SYNs that may be held per second.
func (l *holdLimiter) setBudget(budget int, now time.Time) {
	l.advance(now)
	l.holdsPerSecond = float64(budget)
	// Lowering the budget must not by itself trigger flood detection.
	l.floodLevel = min(l.floodLevel, maxFloodLevel*l.holdsPerSecond)
}

// savedLimiter is the part of a holdLimiter that is persisted. Pause is the length of the last pause.
type savedLimiter struct {
	UpdatedAt   time.Time     `json:"at"`
	DailyTokens float64       `json:"day"` // number of SYNs that may still be delayed today
	PausedUntil time.Time     `json:"closed"`
	Pause       time.Duration `json:"pause"`
}

// isValid reports whether the values are within their ranges.
func (s *savedLimiter) isValid() bool {
	hasValidTokens := s.DailyTokens >= 0 && s.DailyTokens <= bpf.DailyHolds
	return hasValidTokens && s.Pause >= 0 && s.Pause <= maxPause
}

// save returns the encoded state and clears l.dirty. It returns nil if the state cannot be encoded.
func (l *holdLimiter) save() []byte {
	state := l.savedLimiter
	state.UpdatedAt = state.UpdatedAt.UTC()
	state.PausedUntil = state.PausedUntil.UTC()
	b, err := json.Marshal(state)
	if err != nil {
		return nil
	}
	l.dirty = false
	return b
}

// load restores a saved limiter. It ignores a state that is malformed or out of range.
func (l *holdLimiter) load(saved []byte, now time.Time) {
	var state savedLimiter
	if json.Unmarshal(saved, &state) != nil || !state.isValid() {
		return
	}

	l.savedLimiter = state
	l.dailyLimitReached = l.DailyTokens < minTokensToResume

	// Catch up with the time for which the agent was down. Each call of advance covers at most an hour, and the daily
	// tokens refill within 24 hours.
	for range 24 {
		hourLater := l.UpdatedAt.Add(time.Hour)
		if !hourLater.Before(now) {
			break
		}
		l.advance(hourLater)
	}
	l.advance(now)
}

// advance drains the leaky bucket and refills the daily tokens for the time since the last call.
func (l *holdLimiter) advance(now time.Time) {
	const secondsPerHour, secondsPerDay = 3600, 86400

	// Count at most an hour, in case the system clock has jumped.
	seconds := min(max(0, now.Sub(l.UpdatedAt).Seconds()), secondsPerHour)
	l.UpdatedAt = now
	l.floodLevel = max(0, l.floodLevel-seconds*l.holdsPerSecond/2)
	l.DailyTokens = min(bpf.DailyHolds, l.DailyTokens+seconds*bpf.DailyHolds/secondsPerDay)

	if l.DailyTokens >= minTokensToResume {
		l.dailyLimitReached = false
	}
	if now.Sub(l.PausedUntil) > maxPause {
		l.Pause = 0 // reset the backoff, because the last flood was long ago
	}
}

// recordHeld counts a SYN that the BPF program has delayed, and reports whether it must now stop delaying SYNs.
func (l *holdLimiter) recordHeld(now time.Time) (suspend bool) {
	l.advance(now)
	l.floodLevel++
	l.DailyTokens--
	l.dirty = true

	if l.DailyTokens < 1 && !l.dailyLimitReached {
		l.dailyLimitReached = true
		suspend = true
	}
	if l.floodLevel > maxFloodLevel*l.holdsPerSecond {
		l.Pause = min(maxPause, max(minPause, 2*l.Pause))
		l.PausedUntil = now.Add(l.Pause)
		l.floodLevel = 0
		suspend = true
	}
	return suspend
}

// suspendReason returns the reason why SYNs must not be delayed now, or "" if they may be.
func (l *holdLimiter) suspendReason(now time.Time) string {
	l.advance(now)

	left := l.PausedUntil.Sub(now)
	switch {
	case left > 0 && left <= maxPause: // a longer time means that the clock was set back
		return fmt.Sprintf("too many new clients (%.0f or more per second); retrying at %s",
			l.holdsPerSecond/2, control.LocalTime(l.PausedUntil))
	case l.dailyLimitReached:
		return fmt.Sprintf("the daily limit of %d delayed clients has been reached", bpf.DailyHolds)
	}
	return ""
}
