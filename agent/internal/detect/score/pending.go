package score

import (
	"github.com/mxshield/mxshield/agent/internal/config/rules"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// maxPendingSources limits Scorer.pendingCredit.
const maxPendingSources = 8192

// observePending gives the dictionary credit of a new recipient for one that is pending, and takes it back at the final
// result, which then counts as usual. See maillog.Event.Pending.
func (s *Scorer) observePending(k sourceKey, e *maillog.Event) {
	const category = rules.CategoryDictionary
	slot, r, hist := s.sources.get(k)
	if r == nil {
		return
	}

	// Credit ends at minScore, so a large mailing must not pay back the full amount for every recipient. The amount
	// that it owes is not saved: after a restart, it may be all of the source's credit.
	before := r.scores[category]
	isNew := s.pendingCredit.Get(k) == nil
	owed := s.pendingCredit.Touch(k, maxPendingSources)
	if isNew {
		*owed = max(0, -before)
	}

	points := min(*owed, float32(e.Pending)*s.rules.defs[rules.NewRecipient].Points[category])
	*owed = min(*owed-points, -minScore)
	r.addPoints(category, float64(points))

	if hist != nil { // the breakdown of a score shows the points as earlier credit
		hist.initialScores[category] += r.scores[category] - before
	}
	s.sources.dirty.add(slot)
}
