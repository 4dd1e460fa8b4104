package score

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/config/rules"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file itemizes scores by rule for display to operators. A source has one score for each category of abuse, to
// which rules add points: positive ones for offences, and negative ones (credit) for accepted mail and logins.
//
// The scorer stores only the current scores and how often each rule has applied. The points of a rule are therefore
// recomputed from its count, and whatever is missing from the current score is attributed to decay.

// A Breakdown itemizes the score of one category. Points is the sum of Initial, the points of all Rules, and Decayed.
type Breakdown struct {
	Category string
	Points   float64
	Initial  float64 // score before the first offence on record
	Rules    []control.Rule
	Decayed  float64 // change due to decay since the first offence

	isTruncated bool // Decayed includes the points of rules that are not listed
}

// describeRule returns a rule in words, such as "2 pregreets [talks-first]". The name in brackets is left out if the
// config cannot set the rule's points.
func describeRule(item control.Rule) string {
	words := cmp.Or(control.DescribeRule(item.Rule, item.Times), "other rule")
	if item.Rule == rules.RepeatedMistake.String() || item.Rule == rules.RecentRecipient.String() {
		return words
	}
	return words + " [" + item.Rule + "]"
}

// Describe returns the breakdown in human-readable form, such as "protocol violations, 80 points: 2 pregreets
// [talks-first] +100, decay -20".
func (b Breakdown) Describe() string {
	var items []string
	if b.Initial < 0 {
		items = append(items, fmt.Sprintf("earlier credit %+.0f", b.Initial))
	} else if b.Initial > 0 {
		items = append(items, fmt.Sprintf("earlier offences (details not kept) %+.0f", b.Initial))
	}

	// The decay is recomputed from the rounded points, so that the displayed numbers add up to the total.
	total := math.Round(b.Points)
	decay := total - math.Round(b.Initial)
	for _, rule := range b.Rules {
		item := describeRule(rule)
		if points := math.Round(rule.Points); points != 0 {
			item += fmt.Sprintf(" %+.0f", points)
			decay -= points
		}
		items = append(items, item)
	}

	if decay != 0 {
		label := "decay"
		if b.isTruncated {
			label = "other rules and decay"
		} else if math.Abs(b.Decayed) < 1 && math.Abs(decay) <= 1 {
			label = "rounding"
		} else if decay > 0 {
			label = "expired or forfeited credit"
		}
		items = append(items, fmt.Sprintf("%s %+.0f", label, decay))
	}

	text := rules.CategoryLabel(b.Category) + ", " + hint.Count(int(total), "point", "points")
	if len(items) > 0 {
		text += ": " + strings.Join(items, ", ")
	}
	return text
}

// DescribeReductions tells what has kept the offences from adding up to a higher score. A period precedes each
// sentence, as in ". The score has fallen over time". It returns "" if nothing has.
func (e *Evidence) DescribeReductions() (text string) {
	const fewPoints = 5 // for one event
	isPenalty := func(r control.Rule) bool { return r.Points > 0 }
	isCredit := func(r control.Rule) bool { return r.Points < 0 }

	var hasCredit, hasDecay bool
	for _, b := range e.Breakdowns() {
		for _, rule := range b.Rules {
			events := strings.TrimSuffix(control.DescribeRule(rule.Rule, rule.Times), " not counted")
			if rule.Points == 0 {
				text += ". It got no points for " + events
			} else if isPenalty(rule) && rule.Points < fewPoints*float64(rule.Times) {
				text += ". It got few points for " + events
			}
		}
		if slices.ContainsFunc(b.Rules, isPenalty) {
			hasCredit = hasCredit || b.Initial < 0 || slices.ContainsFunc(b.Rules, isCredit)
			hasDecay = hasDecay || b.Decayed <= -1
		}
	}

	if hasCredit {
		text += ". Its mail or logins have lowered the score"
	}
	if hasDecay {
		text += ". The score has fallen over time"
	}
	return text
}

// A scoreSnapshot is a source's tally with a copy of its offence history. A verdict carries one, so that the per-rule
// Breakdowns need to be computed only when they are displayed.
type scoreSnapshot struct {
	rules   *[rules.Count]rules.Def // rule definitions; nil if the snapshot is empty
	history offenceCounts
	tally
}

// Breakdowns itemizes the scores that led to a verdict, one for each category: the deciding one, and then the others by
// descending points. It returns nil for a pending verdict that was restored from the state file.
func (e *Evidence) Breakdowns() (all []Breakdown) {
	if e.snapshot.rules == nil {
		return nil
	}

	for c := range rules.NumCategories {
		if sum := e.snapshot.breakdown(c); sum.Points != 0 || len(sum.Rules) > 0 {
			all = append(all, sum)
		}
	}

	rank := func(b Breakdown) float64 {
		if b.Category == e.snapshot.category.String() {
			return math.Inf(1)
		}
		return b.Points
	}
	slices.SortStableFunc(all, func(a, b Breakdown) int { return cmp.Compare(rank(b), rank(a)) })
	return all
}

// breakdown itemizes the score of category c.
func (s *scoreSnapshot) breakdown(c rules.Category) Breakdown {
	sum := Breakdown{
		Category: c.String(),
		Points:   math.Round(float64(s.points[c])),
		Initial:  math.Round(float64(s.initialPoints(c))),
	}

	unexplained := sum.Points - sum.Initial
	for rule := range rules.Count {
		points, times := s.rulePoints(rule, c)
		isListedAnyway := times > 0 && s.listsWithoutPoints(rule, c)
		if points != 0 || isListedAnyway {
			item := control.Rule{Rule: rule.String(), Times: uint32(times), Points: roundToTenths(float64(points))}
			sum.Rules = append(sum.Rules, item)
			unexplained -= item.Points
		}
	}

	sum.Decayed = roundToTenths(unexplained)
	return sum
}

// listsWithoutPoints reports whether category c lists the events of a rule that adds no points.
func (s *scoreSnapshot) listsWithoutPoints(rule rules.Rule, c rules.Category) bool {
	switch rule {
	case rules.RecentRecipient, rules.GreylistedRecipient, rules.DeferredRecipient, rules.OffsetRecipient:
		return c == rules.CategoryDictionary
	case rules.RepeatedMistake:
		return c == s.categoryOfRepeats()
	}
	return false
}

// categoryOfRepeats returns the category that lists the repeats without points. Their number is not kept by category.
func (s *scoreSnapshot) categoryOfRepeats() rules.Category {
	if s.total() <= 0 && s.history.eventCounts[maillog.AuthFailure] > 0 {
		return rules.CategoryBruteForce
	}
	return s.category
}

// roundToTenths rounds to one decimal place. It goes through an integer, so that it never returns negative zero.
func roundToTenths(points float64) float64 { return float64(int64(math.Round(10*points))) / 10 }

// hasOnlyComplaints reports whether complaints alone determine the score of category c.
func (s *scoreSnapshot) hasOnlyComplaints(c rules.Category) bool {
	return c == rules.CategorySpam && s.onlyComplaints
}

// initialPoints returns the score of a category before the first offence on record.
func (s *scoreSnapshot) initialPoints(c rules.Category) float32 {
	if s.hasOnlyComplaints(c) {
		return 0
	}
	return s.history.initialScores[c]
}

// rulePoints returns the points that a rule added to a category, and the number of events to which it applied. That
// number is 0 for points that do not come from a number of events.
func (s *scoreSnapshot) rulePoints(rule rules.Rule, c rules.Category) (points float32, times int) {
	times = int(s.history.ruleCounts[rule])
	points = s.rules[rule].Points[c] * float32(times)

	switch {
	case rule == rules.Complaint && c == rules.CategorySpam:
		return s.complaintPoints, int(s.complaints.reporterCount)
	case s.hasOnlyComplaints(c):
		return 0, 0
	case rule == rules.PeerScore:
		return s.peerPoints[c], 0
	case rule == rules.DNSBLListed && c == rules.CategorySpam && times > 0:
		// A stored history may have applied the rule to the MTA's rejections too.
		return points + s.dnsblPoints, int(s.history.eventCounts[maillog.DNSBLReject])
	case rule == rules.DNSBLListed && c == rules.CategorySpam:
		return s.dnsblPoints, 0
	case rule == rules.MissingPTR, rule == rules.CustomWeight, rule == rules.ViolationForgiven:
		return points, 0 // the history counts the points of these rules
	}
	return points, times
}

// Reason returns the names of the rules that contributed the most points to the deciding category. See
// [Summary.Reason].
func (e *Evidence) Reason() string {
	summary := e.Summary()
	return summary.Reason()
}
