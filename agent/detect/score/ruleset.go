package score

import (
	"math"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/config/rules"
	"github.com/mxshield/mxshield/agent/lib/sketch"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// A ruleSet holds the scoring rules with their configured points, and changes the scores in a sourceRecord in the two
// possible ways: it applies a rule, or it lets the scores decay.
//
// There is no timer. A record stores the time of its last update, and each event first catches up on the decay since
// then. For example, a score of 80 from 09:00 becomes 40 when the next event arrives at 10:30, one half-life later.
type ruleSet struct {
	cfg          *Config
	defs         [rules.Count]rules.Def
	offences     rules.KindSet
	penaltyDecay decayTable // decay of positive scores
	creditDecay  decayTable // decay of negative scores
}

func (rs *ruleSet) init(cfg *Config) {
	rs.cfg = cfg
	rs.defs = rules.Configure(cfg.Weights, cfg.Points)
	rs.offences = rules.Offences(cfg.Weights, cfg.Points)
	rs.offences[maillog.DNSBLReject] = false // it blocks by a rule of its own; see package mtareject
	rs.penaltyDecay.init(cfg.HalfLife)
	rs.creditDecay.init(creditHalfLife)
}

// reachesThreshold reports whether points are enough for a block.
func (rs *ruleSet) reachesThreshold(points float64) bool {
	return points >= rs.cfg.Threshold*(1-thresholdTolerance)
}

// penalty returns the points of a rule in its category, multiplied by times.
func (rs *ruleSet) penalty(rule rules.Rule, times float64) float64 {
	if rule == rules.None || times == 0 {
		return 0
	}
	return float64(slices.Max(rs.defs[rule].Points[:])) * times
}

// applyRule adds the points of a rule to the scores in r, records the rule in the history, and returns the rule's
// category. The points are multiplied by times and by decayFactor, which is below 1 if the event is older than the
// record's last update.
func (rs *ruleSet) applyRule(
	r *sourceRecord, hist *offenceHistory, rule rules.Rule, times, decayFactor float64,
) (category rules.Category) {
	hist.addRule(rule, times)
	for c, p := range rs.defs[rule].Points {
		if p != 0 {
			r.addPoints(rules.Category(c), float64(p)*times*decayFactor)
			category = rules.Category(c)
		}
	}
	return category
}

// decay brings r up to the time of an event. It reduces the scores for the time since the record's last update, and
// clears what has expired in that time.
//
// If the event is older than the last update, decay leaves the scores alone and returns the difference in seconds, so
// that the caller can discount the event's points. Otherwise it returns 0.
func (rs *ruleSet) decay(r *sourceRecord, t timing) (secondsLate uint32) {
	at := t.at
	if r.updatedAt > t.now+maxClockSkew { // the system clock was wrong, so correct the time without decay
		r.updatedAt = t.now
		r.flags &^= flagMailToday | flagLoginToday
	}
	if at <= r.updatedAt {
		return r.updatedAt - at
	}

	// A new calendar day (in UTC) resets the daily flags and lowers the decay floors. The recipient of an earlier message
	// may never be logged, and is no longer awaited.
	if days := at/secondsPerDay - r.updatedAt/secondsPerDay; days > 0 {
		r.flags &^= flagMailToday | flagLoginToday
		r.mailAwaitingRecipient = 0
		r.decayFloors(days)
		r.ageCounts(at)
	}

	elapsed := at - r.updatedAt
	r.updatedAt = at

	// Penalties decay down to their floor (see slow_decay.go). Credit, which is negative, has its own half-life.
	for c, points := range r.scores {
		switch {
		case points > 0:
			floor := min(points, rs.decayFloor(r, rules.Category(c)))
			r.scores[c] = max(decayPoints(points, rs.penaltyDecay.factor(elapsed)), floor)
		case points < 0:
			r.scores[c] = -decayPoints(-points, rs.creditDecay.factor(elapsed))
		}
	}
	if r.dnsblPoints > 0 {
		r.dnsblPoints = decayPoints(r.dnsblPoints, rs.penaltyDecay.factor(elapsed))
	}

	// Clear the hashes of names every few days. The day numbers wrap at 256, so a long pause needs a check of its own.
	day := uint8(at / secondsPerDay)
	if day-r.namesClearedDay >= nameRetentionDays || elapsed >= nameRetentionDays*secondsPerDay {
		r.namesClearedDay = day
		r.triedNames = 0
		r.acceptedNames = sketch.Hashes128{}
	}
	return 0
}

// decayPoints multiplies points by a factor below 1, and rounds a result below 0.01 down to 0.
func decayPoints(points float32, factor float64) float32 {
	points = float32(float64(points) * factor)
	if points < 0.01 {
		return 0
	}
	return points
}

// A decayTable computes the decay factor 2^(-seconds/half-life), which every event needs. For intervals below 65,536
// seconds (18 hours), it multiplies the precomputed factors for the low and the high byte of the interval.
type decayTable struct {
	rate               float64 // reciprocal of the half-life in seconds
	factorBySecond     [256]float64
	factorBy256Seconds [256]float64
}

func (t *decayTable) init(halfLife time.Duration) {
	t.rate = 1 / halfLife.Seconds()
	for i := range t.factorBySecond {
		t.factorBySecond[i] = math.Exp2(-float64(i) * t.rate)
		t.factorBy256Seconds[i] = math.Exp2(-float64(i<<8) * t.rate)
	}
}

// factor returns the fraction of a score that remains after the given number of seconds.
func (t *decayTable) factor(seconds uint32) float64 {
	if seconds < 1<<16 {
		return t.factorBySecond[seconds&0xff] * t.factorBy256Seconds[seconds>>8]
	}
	return math.Exp2(-float64(seconds) * t.rate)
}
