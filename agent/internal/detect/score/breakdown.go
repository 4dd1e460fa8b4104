package score

import (
	"cmp"
	"fmt"
	"math"
	"slices"

	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// This file itemizes scores by rule for display to operators.

// Breakdowns holds one itemized score for each abuse category, highest score first.
type Breakdowns []Breakdown

// A Breakdown itemizes the score of one category. Points is the sum of Initial, the points of all Rules, and Decayed.
type Breakdown struct {
	Category string          `json:"charge"`
	Points   float64         `json:"points"`
	Initial  float64         `json:"before,omitempty"` // score before the first offence
	Rules    []BreakdownItem `json:"rules,omitempty"`
	Decayed  float64         `json:"faded,omitempty"` // change due to decay since the first offence
}

// A BreakdownItem holds the points that one rule added to a score.
type BreakdownItem struct {
	Rule   string  `json:"rule"`
	Times  uint32  `json:"times"`
	Points float64 `json:"points"`
}

// Describe returns the breakdown in human-readable form, such as "dictionary attack, 100 points: unknown-recipient 12x
// +120, decay -20".
func (s Breakdown) Describe() string {
	b := fmt.Appendf(nil, "%s, %s", categoryLabel(s.Category), hint.Count(int(math.Round(s.Points)), "point", "points"))
	sep := ": "
	appendItem := func(format string, a ...any) {
		b = fmt.Appendf(append(b, sep...), format, a...)
		sep = ", "
	}
	if s.Initial != 0 {
		appendItem("initial score %+.0f", s.Initial)
	}
	for _, i := range s.Rules {
		switch i.Rule {
		case ruleRepeatedMistake.String():
			appendItem("%s not counted", hint.Count(i.Times, "repeat", "repeats"))
		case ruleRecentRecipient.String():
			appendItem("%s not counted", hint.Count(i.Times, "recently valid recipient", "recently valid recipients"))
		default:
			appendItem("%s %dx", i.Rule, i.Times)
		}
		if p := math.Round(i.Points); p != 0 {
			b = fmt.Appendf(b, " %+.0f", p)
		}
	}
	if math.Round(s.Decayed) != 0 {
		// The decay is recomputed from the rounded points, so that the displayed numbers add up to the total.
		left := s.Points - s.Initial
		for _, i := range s.Rules {
			left -= math.Round(i.Points)
		}
		appendItem("decay %+.0f", left)
	}
	return string(b)
}

// A scoreSnapshot is a copy of a source's scores and offence history. A verdict carries one, so that the per-rule
// Breakdowns need to be computed only when they are displayed.
type scoreSnapshot struct {
	rules                   *[numRules]ruleDef // rule definitions; nil if the snapshot is empty
	scores                  [numCategories]float32
	dnsblPoints, peerPoints float32 // points from DNSBLs and from peers
	complaintPoints         float32 // points from user complaints
	reporterCount           uint32
	// ignoredCredit is added to the spam score to cancel all points other than those from user complaints. It is
	// nonzero only if complaints alone determine the score.
	ignoredCredit float32
	history       offenceHistory
}

// addComplaints adds user complaints to the evidence. If complaintsOnly is true, the complaints determine the spam
// score and all other points are disregarded.
func (e *Evidence) addComplaints(c *complaintRecord, points float64, complaintsOnly bool) {
	e.Counts[maillog.Complaint] = c.reporterCount
	last := timeFromUnix(c.updatedAt)
	if e.First.IsZero() {
		e.First = last
	}
	if last.After(e.Last) {
		e.Last = last
	}
	x := &e.snapshot
	x.complaintPoints, x.reporterCount = float32(points), c.reporterCount
	if complaintsOnly {
		x.ignoredCredit, x.peerPoints = -x.scores[CategorySpam]-x.dnsblPoints, 0
	}
}

// localPoints returns the score of a category including DNSBL listings and complaints, but excluding points from peers.
func (s *scoreSnapshot) localPoints(c Category) float32 {
	if c == CategorySpam {
		return s.scores[c] + s.dnsblPoints + s.complaintPoints + s.ignoredCredit
	}
	return s.scores[c]
}

// highestCategory returns the category with the highest score. Categories that are numbered above the last argument are
// ignored.
func (s *scoreSnapshot) highestCategory(last Category) (best Category) {
	for c := range last + 1 {
		if s.localPoints(c) > s.localPoints(best) {
			best = c
		}
	}
	return best
}

// peerPointsFor returns the points that cluster peers add to category c. Peer points are added only to the source's
// highest-scoring category, not counting brute force.
func (s *scoreSnapshot) peerPointsFor(c Category) float32 {
	if c == s.highestCategory(CategoryProtocol) && s.localPoints(c) > 0 {
		return s.peerPoints
	}
	return 0
}

// Breakdowns itemizes the scores that led to a verdict. It returns nil for a pending verdict that was restored from the
// state file.
func (e *Evidence) Breakdowns() (all Breakdowns) {
	if e.snapshot.rules == nil {
		return nil
	}
	for c := range numCategories {
		if sum := e.snapshot.breakdown(c); sum.Points != 0 || len(sum.Rules) > 0 {
			all = append(all, sum)
		}
	}
	slices.SortStableFunc(all, func(a, b Breakdown) int { return cmp.Compare(b.Points, a.Points) })
	return all
}

func (s *scoreSnapshot) breakdown(c Category) Breakdown {
	points, left := float64(s.localPoints(c)+s.peerPointsFor(c)), float64(s.scores[c])-float64(s.history.initialScores[c])
	sum := Breakdown{Category: c.String(), Initial: math.Round(float64(s.history.initialScores[c]))}
	item := func(rule Rule, times uint32, points float64) {
		sum.Rules = append(sum.Rules, BreakdownItem{rule.String(), times, math.Round(10*points) / 10})
	}
	for i, n := range s.history.ruleCounts {
		if p := float64(s.rules[i].points[c]); n > 0 && (p != 0 || c == CategoryDictionary && (Rule(i) == ruleRecentRecipient || Rule(i) == ruleRepeatedMistake)) {
			item(Rule(i), uint32(n), p*float64(n))
			left -= p * float64(n)
		}
	}
	if c == CategorySpam && s.dnsblPoints > 0 {
		item(ruleDNSBLListed, 1, float64(s.dnsblPoints))
	}
	if c == CategorySpam && s.complaintPoints > 0 {
		item(ruleComplaint, s.reporterCount, float64(s.complaintPoints))
		left += float64(s.ignoredCredit)
	}
	if points := s.peerPointsFor(c); points != 0 {
		item(rulePeerScore, 1, float64(points))
	}
	sum.Points, sum.Decayed = math.Round(points), math.Round(left)
	return sum
}

// Reason returns the names of the rules that contributed the most points to the highest category score. See
// [Summary.Reason].
func (e *Evidence) Reason() string {
	g := e.Summary()
	return g.Reason()
}
