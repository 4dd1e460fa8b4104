package preaccept

import (
	"encoding/json"
	"fmt"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/bpf"
)

// A holdLimiter limits how many first SYNs are held, because SYNs can be spoofed. The BPF program holds at most budget
// SYNs per second. A rate that stays above half the budget is a flood; at the full budget it is detected after 30
// seconds. Holding then pauses for a minute, and each further pause is twice as long, up to an hour. A daily token
// bucket (bpf.DailyHolds as the burst, and as many per day) limits the held SYNs to what the BPF program can remember,
// so that no source is held twice in a day.
//
// A holdLimiter is not safe for concurrent use.
type holdLimiter struct {
	budget      float64 // first SYNs that may be held per second
	updatedAt   time.Time
	floodLevel  float64 // leaky bucket: gains one per SYN, loses half the budget per second
	dailyTokens float64 // number of SYNs that may still be held today
	exhausted   bool    // dailyTokens ran out and has not yet refilled to resumeTokens
	pausedUntil time.Time
	pause       time.Duration
	dirty       bool // a SYN was held since the last save
}

const (
	maxFloodLevel = 15 // limit of floodLevel in budgets; the full rate reaches it in 30 seconds
	minPause      = time.Minute
	maxPause      = time.Hour
	resumeTokens  = bpf.DailyHolds / 100 // tokens required to resume after the daily limit was reached
)

func newHoldLimiter(budget int, now time.Time) holdLimiter {
	return holdLimiter{budget: float64(budget), updatedAt: now, dailyTokens: bpf.DailyHolds}
}

func (l *holdLimiter) setBudget(budget int, now time.Time) {
	l.advance(now)
	l.budget = float64(budget)
	l.floodLevel = min(l.floodLevel, maxFloodLevel*l.budget) // a lower budget must not by itself look like a flood
}

// savedLimiter is the persisted form of a holdLimiter. The flood level is not stored.
type savedLimiter struct {
	At     time.Time     `json:"at"`
	Day    float64       `json:"day"` // number of SYNs that may still be held today
	Closed time.Time     `json:"closed"`
	Pause  time.Duration `json:"pause"`
}

func (l *holdLimiter) save() []byte {
	b, err := json.Marshal(savedLimiter{l.updatedAt.UTC().Round(0), l.dailyTokens, l.pausedUntil.UTC().Round(0), l.pause})
	if err != nil {
		return nil
	}
	l.dirty = false
	return b
}

// load restores a saved limiter. It ignores a state that is malformed or out of range.
func (l *holdLimiter) load(saved []byte, now time.Time) {
	var k savedLimiter
	if json.Unmarshal(saved, &k) != nil || k.Day < 0 || k.Day > bpf.DailyHolds || k.Pause < 0 || k.Pause > maxPause {
		return
	}
	l.updatedAt, l.dailyTokens, l.pausedUntil, l.pause = k.At, k.Day, k.Closed, k.Pause
	l.exhausted = l.dailyTokens < resumeTokens
	for range 24 { // advance covers at most an hour, and the bucket refills within a day
		if !l.updatedAt.Add(time.Hour).Before(now) {
			break
		}
		l.advance(l.updatedAt.Add(time.Hour))
	}
	l.advance(now)
}

func (l *holdLimiter) advance(now time.Time) {
	// Count at most an hour, in case the system clock has jumped.
	s := min(max(0, now.Sub(l.updatedAt).Seconds()), 3600)
	l.updatedAt = now
	l.floodLevel = max(0, l.floodLevel-s*l.budget/2)
	l.dailyTokens = min(bpf.DailyHolds, l.dailyTokens+s*bpf.DailyHolds/86400)
	if l.dailyTokens >= resumeTokens {
		l.exhausted = false
	}
	if now.Sub(l.pausedUntil) > maxPause {
		l.pause = 0 // the last flood was long ago
	}
}

// recordHeld counts a held SYN and reports whether holding must now be suspended.
func (l *holdLimiter) recordHeld(now time.Time) (suspend bool) {
	l.advance(now)
	l.floodLevel++
	l.dailyTokens--
	l.dirty = true
	if l.dailyTokens < 1 && !l.exhausted {
		l.exhausted, suspend = true, true
	}
	if l.floodLevel > maxFloodLevel*l.budget {
		l.pause = min(maxPause, max(minPause, 2*l.pause))
		l.floodLevel, l.pausedUntil, suspend = 0, now.Add(l.pause), true
	}
	return suspend
}

// suspendReason returns the reason why SYNs must not be held now, or "" if they may be held.
func (l *holdLimiter) suspendReason(now time.Time) (why string) {
	l.advance(now)
	switch left := l.pausedUntil.Sub(now); {
	case left > 0 && left <= maxPause:
		return fmt.Sprintf("a flood of new sources, %.0f a second and more; it is tried again at %s", l.budget/2, control.LocalTime(l.pausedUntil))
	case l.exhausted:
		return fmt.Sprintf("%d sources were held, which is enough for a day", bpf.DailyHolds)
	}
	return ""
}
