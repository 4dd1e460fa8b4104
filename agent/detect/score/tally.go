package score

import (
	"slices"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config/rules"
)

// A tally adds up all points of a source. The decision on a block and its explanation read the same tally.
type tally struct {
	points          [rules.NumCategories]float32 // the totals, which include the three parts below
	peerPoints      [rules.NumCategories]float32
	dnsblPoints     float32
	complaintPoints float32

	complaints     complaintRecord
	onlyComplaints bool // the complaints take the place of the spam score, because credit does not offset them

	category rules.Category // the one that decides
}

// anyCategory lets the category with the most points decide.
const anyCategory = rules.NumCategories

// tally adds up the points of a source. The category of its latest offence decides if it reaches the threshold, so that
// a blocked client's further offences can close further ports. Otherwise, the category with the most points does.
func (s *Scorer) tally(k sourceKey, r *sourceRecord, latest rules.Category) tally {
	t := tally{points: r.scores, dnsblPoints: r.dnsblPoints}
	t.complaints, t.complaintPoints = s.complaintsAbout(k, r.updatedAt)
	spam := &t.points[rules.CategorySpam]
	*spam += t.dnsblPoints + t.complaintPoints

	// The peers report one sum for all categories except brute force. A penalty counts in the highest of these, and
	// credit in each.
	fromPeers := float32(s.peerPoints(k, r))
	highest := highestOf(t.points[:rules.CategoryBruteForce])
	for c := range rules.CategoryBruteForce {
		if t.points[c] > 0 && (c == highest || fromPeers < 0) {
			t.peerPoints[c] = fromPeers
			t.points[c] += fromPeers
		}
	}

	t.onlyComplaints = !t.complaints.trusted && t.complaintPoints > max(0, *spam)
	if t.onlyComplaints {
		*spam = t.complaintPoints
		t.peerPoints[rules.CategorySpam] = 0
	}

	t.category = latest
	if latest == anyCategory || !s.rules.reachesThreshold(t.total()) {
		t.category = highestOf(t.points[:])
	}
	return t
}

// blockCause returns the cause of a block for the deciding category: complaints if they make up half of this node's
// spam points, and otherwise that of the rule with the most points.
func (s *Scorer) blockCause(t *tally, hist *offenceHistory) block.Cause {
	local := t.points[t.category] - t.peerPoints[t.category]
	if t.category == rules.CategorySpam && 2*t.complaintPoints >= local {
		return block.Complaint
	}
	return hist.dominantCause(&s.rules.defs, t.category, t.dnsblPoints)
}

// total returns the points of the deciding category.
func (t *tally) total() float64 { return float64(t.points[t.category]) }

// highestOf returns the category with the highest of the points, which start with those of the first category.
func highestOf(points []float32) rules.Category {
	return rules.Category(slices.Index(points, slices.Max(points)))
}
