package recent

import "time"

// outcomeWindow is the approximate number of outcomes that Outcomes counts.
const outcomeWindow = 200

// Outcomes counts the recent successes and failures of an operation, so that old successes do not hide a new fault, and
// old failures do not outlast theirs. The zero value is empty.
type Outcomes struct {
	Successes, Failures int

	lastFailure time.Time
}

// Add counts n successes or failures. A success discards the failures if the last one is a day old.
func (o *Outcomes) Add(isSuccess bool, n int, now time.Time) {
	if isSuccess {
		o.Successes += n
	} else {
		o.Failures += n
		o.lastFailure = now
	}

	if now.Sub(o.lastFailure) >= 24*time.Hour {
		o.Failures = 0
	}
	for o.Successes+o.Failures > outcomeWindow {
		o.Successes = (o.Successes + 1) / 2 // never 0 again
		o.Failures /= 2
	}
}

// MostlyFails reports whether there are at least minFailures failures, and more failures than successes.
func (o *Outcomes) MostlyFails(minFailures int) bool {
	return o.Failures >= minFailures && o.Failures > o.Successes
}
