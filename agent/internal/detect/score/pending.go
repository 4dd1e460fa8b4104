package score

import (
	"github.com/mxshield/mxshield/agent/internal/config/rules"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// maxPendingSources limits Scorer.pendingCredit.
const maxPendingSources = 8192

// owedCredit is the most that observePending may take back from a source. It decays as the credit does.
type owedCredit struct {
	points    float32
	updatedAt uint32
}

// observePending gives the dictionary credit of a new recipient for one that is pending, and takes it back at the final
// result, which then counts as usual. See maillog.Event.Pending.
func (s *Scorer) observePending(k sourceKey, e *maillog.Event, t timing) {
	const category = rules.CategoryDictionary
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
	owed.points = min(owed.points-points, -minScore)
	r.addPoints(category, float64(points))

	if hist != nil { // the breakdown of a score shows the points as earlier credit
		hist.initialScores[category] += r.scores[category] - before
	}
	s.sources.dirty.add(slot)
}
