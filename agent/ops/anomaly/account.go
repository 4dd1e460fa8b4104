package anomaly

import (
	"math"

	"github.com/mxshield/mxshield/agent/lib/sketch"
)

// This file holds what is known about one account. The package looks for signals, which are signs that an account is
// compromised, such as mail to a recipient that nobody here has written to before. A profile counts how often each
// signal occurred. The profiles of earlier days form the account's baseline, its normal behaviour. A signal earns more
// points the rarer it is in the baseline. The points decay over time, and enough of them raise an alarm.
//
// There may be hundreds of thousands of accounts, so times are kept as Unix seconds, hours or days in small integers.

// An account is a login, a machine that sends mail without authentication, or the local user of a program on this host.
type account struct {
	networks  usualNetworks
	clients   mailClients
	firstSeen uint32  // Unix time when the account was first seen
	lastSeen  uint32  // Unix time of the last message or login
	sender    *sender // nil until the account sends mail
}

// isLearning reports whether the account is so new that its usual networks are still being learned.
func (a *account) isLearning(now uint32) bool { return now-a.firstSeen <= networkLearningDays*day }

const numPeriods = 6 // an account's history is divided into this many periods, which expire one at a time

// A signalRate counts how often a sign of compromise was checked for (Total) and how often it was present (Hits).
type signalRate struct{ Total, Hits uint8 }

// halve halves both counts, rounding up. That keeps the rate, and makes room in the 8-bit counters.
func (r *signalRate) halve() {
	r.Total -= r.Total / 2
	r.Hits -= r.Hits / 2
}

func (r *signalRate) recordObservation(present bool) {
	if r.Total == math.MaxUint8 {
		r.halve()
	}
	r.Total++
	if present {
		r.Hits++
	}
}

// A profile summarizes an account's sending behaviour over some period.
type profile struct {
	Rates       [numRateSignals]signalRate
	PeakPerHour uint32 // maximum number of recipients in an hour
	ActiveHours uint32 // bit n is set if the account sent mail in hour n UTC
}

// add merges another profile into p.
func (p *profile) add(other profile) {
	for i := range p.Rates {
		sum := &p.Rates[i]
		addend := other.Rates[i]
		for int(sum.Total)+int(addend.Total) > math.MaxUint8 {
			sum.halve()
			addend.halve()
		}
		sum.Total += addend.Total
		sum.Hits += addend.Hits
	}

	p.PeakPerHour = max(p.PeakPerHour, other.PeakPerHour)
	p.ActiveHours |= other.ActiveHours
}

// A sender holds the baseline and the anomaly score of an account that sends mail. It is written to the state file in
// its binary layout, so its fields must be exported and keep their order and size.
type sender struct {
	History [numPeriods]profile // profiles of the days before today; period n is at index n%numPeriods
	Period  uint32              // number of the newest period since the Unix epoch

	Day             uint16 // current day since the Unix epoch
	Today           profile
	RecipientsToday sketch.Hashes128 // set of today's recipients

	Hour               uint32 // current hour since the Unix epoch
	RecipientsPrevHour uint32 // recipients in the previous hour
	RecipientsThisHour uint32 // recipients in the current hour

	Points    [numSignals]float32 // anomaly score of each signal
	DecayedAt uint32              // Unix time of the last score decay
	AlarmedAt uint32              // Unix time when the alarm was raised, or 0 if there is none
}

func (s *sender) hasAlarm() bool { return s.AlarmedAt != 0 }

// baseline returns the combined profile of all retained periods.
func (s *sender) baseline() (all profile) {
	for _, p := range s.History {
		all.add(p)
	}
	return all
}

// totalPoints returns the sum of the positive scores of all signals.
func (s *sender) totalPoints() (total float64) {
	for _, points := range s.Points {
		total += max(float64(points), 0)
	}
	return total
}

// addPoints adds to the score of a signal, within the signal's bounds. The absence of a signal adds negative points.
func (s *sender) addPoints(sig signal, points float64) {
	model := &signalModel[sig]
	sum := float64(s.Points[sig]) + points
	s.Points[sig] = float32(min(max(sum, -model.maxCredit), model.maxPoints))
}

const minDecayInterval = 600 // in seconds

// decay reduces the scores according to their half-life, and ends the alarm when the total is low enough.
func (s *sender) decay(now uint32) {
	if s.DecayedAt == 0 || now < s.DecayedAt { // the first call, or an event from the past
		s.DecayedAt = now
		return
	}
	if now-s.DecayedAt < minDecayInterval {
		return
	}

	remainingShare := float32(math.Exp2(-float64(now-s.DecayedAt) / (halfLifeHours * secondsPerHour)))
	for i := range s.Points {
		s.Points[i] *= remainingShare
	}
	s.DecayedAt = now

	if s.totalPoints() < alarmEndPoints {
		s.AlarmedAt = 0
	}
}

// isRoaming reports whether the account has recently been used from networks that are new to it.
func (s *sender) isRoaming() bool { return s.networkPoints() >= minRoamingPoints }

// networkPoints returns the part of the score that is due to new networks.
func (s *sender) networkPoints() float64 {
	return max(float64(s.Points[sigNewProvider]), 0) + max(float64(s.Points[sigNewNetwork]), 0)
}

// scoreVolume scores the ratio of the current hourly recipient count to the account's previous peak. Unlike the other
// signals, it does not add points, but keeps the highest score so far.
func (s *sender) scoreVolume(ratio float64) {
	if ratio <= 1 {
		return
	}
	model := &signalModel[sigHighVolume]
	points := min(model.pointsPerBit*math.Log2(ratio), model.maxPoints)
	s.Points[sigHighVolume] = max(s.Points[sigHighVolume], float32(points))
}

// countRecipient counts a recipient. It returns the approximate number of recipients in the last 60 minutes, and
// whether this is the first recipient in the current clock hour.
func (s *sender) countRecipient(now uint32) (lastHour uint32, isFirstInHour bool) {
	hour := now / secondsPerHour
	isFirstInHour = hour > s.Hour || s.RecipientsThisHour == 0

	// Start a new hour if necessary. A late event from the previous hour counts toward the current one.
	switch {
	case hour == s.Hour+1:
		s.RecipientsPrevHour = s.RecipientsThisHour
		s.RecipientsThisHour = 0
		s.Hour = hour
	case hour > s.Hour, hour+1 < s.Hour: // a pause in sending, or a jump back in time
		s.RecipientsPrevHour = 0
		s.RecipientsThisHour = 0
		s.Hour = hour
	}

	s.RecipientsThisHour++
	s.Today.PeakPerHour = max(s.Today.PeakPerHour, s.RecipientsThisHour)

	// The previous hour counts in proportion to its overlap with the last 60 minutes.
	overlapSeconds := uint64(secondsPerHour - now%secondsPerHour)
	fromPrevHour := uint64(s.RecipientsPrevHour) * overlapSeconds / secondsPerHour
	return s.RecipientsThisHour + uint32(fromPrevHour), isFirstInHour
}

// isUnusualHour reports whether the account has sent no mail at this time of day, nor in the hour before or after it.
// hour counts from the Unix epoch, and activeHours is a profile's ActiveHours.
func isUnusualHour(activeHours, hour uint32) bool {
	current, next, previous := hour%24, (hour+1)%24, (hour+23)%24
	return activeHours&(1<<previous|1<<current|1<<next) == 0
}

// expire advances the history to the given period. Each period that has begun since the last call reuses the slot of
// one that is now too old, so that slot is cleared.
func (s *sender) expire(period uint32) {
	newPeriods := int(period) - int(s.Period)
	for age := range min(newPeriods, numPeriods) {
		slot := (int(period) - age) % numPeriods
		s.History[slot] = profile{}
	}
	s.Period = max(s.Period, period)
}
