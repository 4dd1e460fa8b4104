package trials

import "time"

// A Phase is the state of a client's ordinary trials, or of its daily ones. It is derived from the record and the time,
// so it is not stored. Admit acts on it, and `why` and the responder report it.
//
//	From        Event                                  To
//	Paused      the pause, or the day, is over         Due, or NeedsRetry (ordinary)
//	NeedsRetry  a SYN is dropped                       Paused, for minRetryGap
//	Due         a SYN is dropped, and there is room    Offered
//	Due         the retry does not come in time        NeedsRetry
//	Offered     a connection opens, or a line arrives  Open
//	Offered     neither happens                        Due
//	Open        the trial fails, or its period ends    Due, Paused (ordinary) or Closing (daily)
//	Closing     no more log lines can come             Paused
//	any         a bot exceeds its allowance            Firewalled, for days or until it has a name
//
// A passed trial lifts the block. A relapse returns to Paused, or to Open within the period of a daily trial.
type Phase uint8

// These are the phases.
const (
	Paused Phase = iota
	Denied       // the client gets no trials of this kind
	NeedsRetry
	Due
	Offered
	Open
	Closing
	Firewalled // neither kind of trial opens the MX ports
)

// Admits reports whether the client's next connection would be part of a trial, if there is room.
func (p Phase) Admits() bool { return p == Due || p == Offered || p == Open }

// ordinaryPhase returns the phase of the ordinary trials, given the times in status.
func (s *Schedule) ordinaryPhase(b *Block, r *record, status *Status, now time.Time) Phase {
	a := s.active[trialKey{client: b.Client}]
	switch {
	case b.IsFirewalled && !b.AllPorts:
		return Firewalled
	case b.KnownOnly && !r.isKnown():
		return Denied
	case now.Before(status.Next):
		return Paused
	case a != nil && r.last.isRunning(now):
		return Open
	case a != nil && a.isPending:
		return Offered
	case !status.RetryBy.IsZero() && now.After(status.RetryBy):
		return NeedsRetry
	}
	return Due
}

// dailyPhase returns the phase of the daily trials.
func (s *Schedule) dailyPhase(b *Block, r *record, now time.Time) Phase {
	a := s.active[trialKey{client: b.Client, isDaily: true}]
	isDue := r.getsDaily(b) && !now.Before(r.dailyDue())
	switch {
	case b.IsFirewalled:
		return Firewalled
	case r.getsDaily(b) && s.IsTooEarly(b, now):
		return Paused
	case r.getsDaily(b) && r.daily.isRunning(now):
		return Open
	case isDue && a != nil && a.isPending:
		return Offered
	case isDue:
		return Due
	case a != nil:
		return Closing
	case r.getsDaily(b):
		return Paused
	}
	return Denied
}

// DailyHasMX reports whether the daily trial decides on the MX ports. The ordinary ones decide on all others.
func (s *Status) DailyHasMX() bool { return s.Daily != Paused && s.Daily != Denied }
