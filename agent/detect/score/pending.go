package score

import (
	"github.com/mxshield/mxshield/agent/config/rules"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// maxPendingSources limits Scorer.pendingCredit.
const maxPendingSources = 8192

// owedCredit is the most that observePending may take back from a source. It decays as the credit does.
type owedCredit struct {
	points    float32
	updatedAt uint32
	bounces   lateBounces
}

// observePending gives the dictionary credit of a new recipient for each that is pending, and takes it back at the
// final result, which then counts as usual. See maillog.Event.Pending.
func (s *Scorer) observePending(k sourceKey, e *maillog.Event, t timing) {
	const category = rules.CategoryDictionary
	if e.Kind == maillog.Delivered {
		s.sources.getOrCreate(k, t.at)
	}
	slot, r, hist := s.sources.get(k)
	if r == nil {
		return
	}
	s.rules.decay(r, t)

	// Credit ends at minScore, so a large mailing must not pay back the full amount for every recipient. The amount
	// that it owes is not saved: after a restart, it may be all of the source's credit.
	before := r.scores[category]
	isNew := s.pendingCredit.Get(k) == nil
	owed := s.pendingCredit.Touch(k, maxPendingSources)
	if isNew && e.Pending < 0 {
		owed.points = max(0, -before)
	} else if r.updatedAt > owed.updatedAt {
		owed.points *= float32(s.rules.creditDecay.factor(r.updatedAt - owed.updatedAt))
	}
	owed.updatedAt = r.updatedAt

	points := min(owed.points, float32(e.Pending)*s.rules.defs[rules.NewRecipient].Points[category])
	points = max(points, minScore-before)
	owed.points = min(owed.points-points, -minScore)
	r.addPoints(category, float64(points))

	if hist != nil { // the breakdown of a score shows the points as earlier credit
		hist.initialScores[category] += r.scores[category] - before
	}
	s.sources.dirty.add(slot)
}

// evaluateSettled is like evaluate, for an event that is no offence but may have taken back pending credit. Without it,
// a client would not be blocked for the guesses that it makes while many addresses of one mailbox are pending.
func (s *Scorer) evaluateSettled(k sourceKey, e *maillog.Event, t timing, v *Verdict) bool {
	const category = rules.CategoryDictionary
	if e.Pending >= 0 {
		return false
	}

	_, r, hist := s.sources.get(k)
	if hist == nil || !s.rules.reachesThreshold(float64(r.scores[category])) {
		return false
	}

	src := offenderState{sourceRecord: r, key: k, hash: s.keys.hash(k), history: hist, addr: e.Source}
	offender, _ := s.offenderIn(k, e.Source, hist) // in an IPv6 network, it may be another address
	return offender == e.Source && s.evaluate(src, category, t, v)
}

// minLateSeconds is the time in the queue from which a bounce is late. Postfix first retries after five minutes.
const minLateSeconds = 300

// lateBounces holds the points of a source's late bounces.
type lateBounces struct {
	byArrival decayingSum // as if each had bounced when its message arrived
	charged   decayingSum // as they were added to the score
}

// A decayingSum is a sum of points, as of the time of the newest.
type decayingSum struct {
	points float64
	newest uint32
}

// add adds points, which may be older than earlier ones, and returns the sum.
func (d *decayingSum) add(points float64, at uint32, decay *decayTable) float64 {
	newest := max(d.newest, at)
	d.points = d.points*decay.factor(newest-d.newest) + points*decay.factor(newest-at)
	d.newest = newest
	return d.points
}

// lateBounceFactor returns the fraction of an offence's penalty that counts. After an outage of the mail store, the
// unknown recipients of many hours bounce at once. They raise the score only as far as they would have without the
// outage, so a burst of guesses counts in full, however long it has waited.
func (s *Scorer) lateBounceFactor(src offenderState, e *maillog.Event, penalty float64, t timing) float64 {
	const category = rules.CategoryDictionary
	owed := s.pendingCredit.Get(src.key)
	if e.Kind != maillog.UnknownRecipient || e.QueuedSeconds < minLateSeconds || owed == nil || penalty == 0 {
		return 1
	}

	// Points from before the outage have not decayed, because the credit for waiting mail has offset them.
	full := min(src.mailAwaitingRecipient, maxAdvanceCredits)
	advance := float32(full)*s.rules.defs[rules.MessageAccepted].Points[category] +
		float32(src.mailAwaitingRecipient-full)*s.rules.defs[rules.AcceptedAwaitingRecipient].Points[category]
	settledScore := float64(src.scores[category] + owed.points - advance)

	decay := &s.rules.penaltyDecay
	limit := owed.bounces.byArrival.add(penalty, t.at-min(t.at, e.QueuedSeconds), decay)
	charged := max(owed.bounces.charged.add(0, t.at, decay), settledScore)
	points := min(max(limit-charged, 0), penalty)
	owed.bounces.charged.points += points
	return points / penalty
}
