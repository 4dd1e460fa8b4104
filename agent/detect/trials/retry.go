package trials

import "time"

// A bot that comes every few hours would find a trial waiting at each visit. Mail queues and mail clients retry, so a
// client without mail or logins gets an ordinary trial only if it has retried since its last offence. A retry stays
// valid during the pause and after greylisting, because a queue retries ever more rarely.
const (
	minRetryGap = 3 * time.Minute  // TCP retransmits a SYN for about two minutes
	maxRetryGap = 90 * time.Minute // Postfix retries within 72 minutes
	maxDrops    = 4                // after as many attempts any gap counts, so that the slowest queue gets a trial too
	minSilence  = 20 * time.Hour   // an attempt after it counts, because a daily report may have no queue
)

// attempts describes what a client has done since its block began, or since its last offence in an ordinary trial. It
// is the zero value once the client has retried.
type attempts struct {
	last  time.Time // the latest dropped attempt, or else that block or offence
	drops int
}

// mustRetry reports whether the client has yet to retry for its next ordinary trial.
func (s *Schedule) mustRetry(b *Block, r *record, now time.Time) bool {
	isExempt := b.NeedsNoRetry || r.isKnown() || r.hasDelivered() || r.triesAccount
	wasSilent := now.Sub(r.attempts.last) >= minSilence/s.speedup
	return !isExempt && !wasSilent && r.attempts.last.After(s.missedAttemptsUntil)
}

// RecordMissedAttempts records that attempts have not been reported for a while. Any client may have retried meanwhile.
func (s *Schedule) RecordMissedAttempts(now time.Time) { s.missedAttemptsUntil = now }

// retryWindow returns the times between which an attempt is a retry. If until is zero, there is no limit.
func (s *Schedule) retryWindow(a attempts) (from, until time.Time) {
	from = a.last.Add(minRetryGap / s.speedup)
	if a.drops < maxDrops {
		until = a.last.Add(maxRetryGap / s.speedup)
	}
	return from, until
}

// recordAttempt records a connection attempt outside of a trial.
func (s *Schedule) recordAttempt(b *Block, r *record, now time.Time) {
	if !s.mustRetry(b, r, now) || r.last.isRunning(now) {
		return
	}

	from, until := s.retryWindow(r.attempts)
	switch {
	case now.Before(from) && r.attempts.drops > 0 && !now.Before(r.attempts.last): // the same attempt goes on
	case now.Before(from), !until.IsZero() && now.After(until):
		r.attempts = attempts{last: now, drops: r.attempts.drops + 1}
	default:
		r.attempts = attempts{}
	}
}
