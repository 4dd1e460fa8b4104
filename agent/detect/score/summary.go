package score

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config/rules"
	"github.com/mxshield/mxshield/agent/control"
)

// A Summary explains a block in a few numbers, so that every node of a cluster can tell why the block was made. It is
// the part of the Evidence that is replicated with the block: the category of abuse that decided, its points,
// the rules that contributed to them, and the numbers of the DNSBLs.
//
// A Summary contains no text. Each node puts it into words itself, with Reason and Describe. See store_summary.go
// for its stored form.
type Summary struct {
	Category  rules.Category
	Points    int           // score of the category
	Initial   int           // score of the category before the first offence
	Rules     []SummaryRule // contributing rules, largest penalty first
	Truncated bool          // true if further rules contributed but were omitted
	Lists     []uint16      // DNSBLs whose listings added points; see dnslist.ListByNumber

	HasDelivered bool // the client has delivered mail, so that every node gives it daily trials
	HasName      bool // the client has a verified name, which replaces the retry for a trial on every node
	WasRejected  bool // the mail server has rejected a client that is blocked for the points of its listings
	AllowanceResult

	// A nonzero BruteForceSources or Offenders field is the only reason for the block, and all other fields are then
	// empty.
	BruteForceSources int // approximate number of addresses attacking one account
	Offenders         int // number of offending hosts or subnets in a network
}

// A SummaryRule holds the points that one rule contributed to a Summary.
type SummaryRule struct {
	Rule   rules.Rule
	Times  int // number of times the rule matched; 0 if not countable, as for points from peers
	Points int
}

// Summary returns the part of the evidence that is replicated to peers.
func (e *Evidence) Summary() Summary {
	snapshot := &e.snapshot
	switch {
	case e.BruteForceSources > 0:
		return Summary{BruteForceSources: e.BruteForceSources}
	case e.Offenders > 0:
		return Summary{Offenders: e.Offenders}
	case snapshot.rules == nil: // the evidence has no scores, or comes from the state file
		saved, _ := DecodeSummary(block.Grounds(e.SavedSummary))
		saved.AllowanceResult = saved.Merge(e.AllowanceResult)
		return saved
	}

	category := snapshot.category
	sm := Summary{
		Category: category,
		Points:   roundPoints(snapshot.points[category]),
		Initial:  roundPoints(snapshot.initialPoints(category)),

		AllowanceResult: e.AllowanceResult,
	}

	for rule := range rules.Count {
		points, times := snapshot.rulePoints(rule, category)
		if points == 0 {
			continue
		}
		sm.Rules = append(sm.Rules, SummaryRule{Rule: rule, Times: times, Points: roundPoints(points)})
		if rule == rules.DNSBLListed {
			sm.Lists = e.ListNumbers[:min(len(e.ListNumbers), maxSummaryLists)]
		}
	}
	slices.SortStableFunc(sm.Rules, compareSummaryRules)
	return sm
}

// compareSummaryRules sorts the penalties first, and then by descending points.
func compareSummaryRules(a, b SummaryRule) int {
	switch {
	case a.isPenalty() == b.isPenalty():
		return cmp.Compare(b.Points, a.Points)
	case a.isPenalty():
		return -1
	}
	return 1
}

// isPenalty reports whether the rule penalized the source, as opposed to giving or cancelling credit. Only penalties
// have a block cause. A rule that this release does not know is assumed to have one.
func (r *SummaryRule) isPenalty() bool {
	hasCause := r.Rule >= rules.Count || rules.Defaults[r.Rule].Cause != block.NoCause
	return r.Points > 0 && hasCause
}

// pointsWithoutDecay returns the initial score plus the points of all rules.
func (sm *Summary) pointsWithoutDecay() int {
	sum := sm.Initial
	for _, r := range sm.Rules {
		sum += r.Points
	}
	return sum
}

// roundPoints rounds points to an integer in the range that the encoding allows.
func roundPoints(points float32) int {
	limited := min(max(points, -maxSummaryNumber), maxSummaryNumber)
	return int(math.Round(float64(limited)))
}

// IsForStalls reports whether stalled sessions, and not a storm or the mail server's rate limits, have led to a block.
// That is assumed for a flood whose summary has no rules.
func IsForStalls(b *block.Entry) bool {
	sm, _ := DecodeSummary(b.Grounds)
	return b.Cause == block.Flood && (len(sm.Rules) == 0 || slices.Contains(stallRules, sm.Rules[0].Rule))
}

// IsForGuessedAccount reports whether a block is only for a failed login to an account under distributed brute force.
// One that lasts longer than an hour continues a block for other offences. A block may lack a summary.
func IsForGuessedAccount(b *block.Entry) bool {
	if b.Cause != block.AuthBrute || b.Until.Sub(b.Since) > time.Hour {
		return false
	}
	sm, err := DecodeSummary(b.Grounds)
	return err != nil || sm.BruteForceSources > 0
}

const maxReasonRules = 3

// Reason names the three rules that contributed the most points, such as "unknown-recipient 12x, trap 1x". It omits
// rules that only cancel credit.
func (sm *Summary) Reason() string {
	if sm.BruteForceSources > 0 {
		return "guessed-account"
	}

	var parts []string
	for _, r := range sm.Rules[:min(maxReasonRules, len(sm.Rules))] {
		if !r.isPenalty() {
			break // the penalties are sorted first
		}

		part := r.Rule.String()
		if r.Times > 0 {
			part = fmt.Sprintf("%s %dx", r.Rule, r.Times)
		}
		parts = append(parts, part)
	}
	return strings.Join(parts, ", ")
}

// Breakdown returns the points of the summary's category, itemized by rule.
func (sm *Summary) Breakdown() Breakdown {
	b := Breakdown{
		Category:    sm.Category.String(),
		Points:      float64(sm.Points),
		Initial:     float64(sm.Initial),
		Decayed:     float64(sm.Points - sm.pointsWithoutDecay()),
		isTruncated: sm.Truncated,
	}
	for _, r := range sm.Rules {
		item := control.Rule{Rule: r.Rule.String(), Times: uint32(r.Times), Points: float64(r.Points)}
		b.Rules = append(b.Rules, item)
	}
	return b
}

// Describe returns the summary in human-readable form. See [Breakdown.Describe].
func (sm *Summary) Describe() string {
	switch {
	case sm.BruteForceSources > 0:
		return fmt.Sprintf("failed login to an account under distributed brute force from about %d IP addresses",
			sm.BruteForceSources)
	case sm.Offenders > 0:
		return fmt.Sprintf("%d offending hosts or subnets in this network", sm.Offenders)
	case sm.Points == 0 && !sm.ExceedsAllowance:
		return ""
	}
	return sm.Breakdown().Describe() + sm.describeAllowance()
}
