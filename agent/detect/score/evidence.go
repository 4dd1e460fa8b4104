package score

import (
	"cmp"
	"encoding/json"
	"fmt"
	"math"
	"net/netip"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config/rules"
	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// Evidence holds the observations that explain a verdict, or the current score of a source. It is what an operator
// sees in `mxshieldctl why`. Describe puts its counts into words, and Breakdowns itemizes the points.
type Evidence struct {
	Score     float64 `json:"score"` // points in the deciding category
	Threshold float64 `json:"threshold"`
	Counts    Counts  `json:"counts"` // number of events of each kind since the source's first offence

	// Accepted is the number of messages accepted from the source, less those that were then rejected or discarded.
	// Like Logins, it covers the whole time for which the source has had a score.
	Accepted uint32 `json:"accepted"`
	Logins   uint32 `json:"logins,omitempty"` // successful logins; 65535 means that many or more

	// Offenders is the number of offending hosts or subnets in a network. It is set only in a verdict on a network.
	Offenders  int    `json:"parts,omitempty"`
	LoginNames int    `json:"names,omitempty"`  // distinct login names that failed
	Stalls     uint32 `json:"stalls,omitempty"` // sessions that were closed in a flood because they made no progress
	Storms     uint32 `json:"storms,omitempty"` // storms of fruitless sessions or rejections

	Lists string `json:"lists,omitempty"` // DNSBLs that list the source, if they led to the verdict
	// ListNumbers identifies the DNSBLs that added points to the score. See [dnslist.ListNumber].
	ListNumbers []uint16 `json:"list_numbers,omitempty"`

	First time.Time `json:"first,omitzero"` // time of the first offence, in whole seconds
	Last  time.Time `json:"last,omitzero"`
	// BruteForceSources is the approximate number of addresses in a distributed brute-force attack on one account. It
	// is set if a failed login to that account was the only reason for the verdict.
	BruteForceSources int `json:"guessed_from,omitempty"`

	AllowanceResult

	snapshot scoreSnapshot // scores and rule counts, for Breakdowns and Summary
	// SavedSummary is the encoded Summary of a verdict in the state file, which has no snapshot. It is optional.
	SavedSummary []byte `json:"summary,omitempty"`
}

// Counts holds the number of events of each kind; 65535 means that many or more. It is encoded in JSON as an object
// keyed by kind name.
type Counts [maillog.NumKinds]uint32

// ByName returns the counts that are not zero, by the name of their kind.
func (c Counts) ByName() map[string]uint32 {
	byName := map[string]uint32{}
	for kind, n := range c {
		if n > 0 {
			byName[maillog.Kind(kind).String()] = n
		}
	}
	return byName
}

// MarshalJSON encodes the counts as an object, omitting zero counts.
func (c Counts) MarshalJSON() ([]byte, error) { return json.Marshal(c.ByName()) }

// UnmarshalJSON decodes the output of MarshalJSON, ignoring unknown kinds.
func (c *Counts) UnmarshalJSON(b []byte) error {
	var byName map[string]uint32
	if err := json.Unmarshal(b, &byName); err != nil {
		return err
	}

	*c = Counts{}
	for name, n := range byName {
		if kind, ok := maillog.ParseKind(name); ok {
			c[kind] = n
		}
	}
	return nil
}

// Describe returns the evidence in human-readable form, such as "52 unknown recipients, 0 messages accepted, in 41 s".
func (e *Evidence) Describe() string {
	var parts []string
	for kind, n := range e.Counts {
		label := maillog.Kind(kind).Info().Label
		if n == 0 || label.Singular == "" {
			continue
		}

		part := lowerBound(n) + hint.Count(n, label.Singular, label.Plural)
		if maillog.Kind(kind) == maillog.AuthFailure && e.LoginNames > 0 {
			part += " (" + hint.Count(e.LoginNames, "name", "names") + ")"
		}
		parts = append(parts, part)
	}
	if e.Stalls > 0 {
		parts = append(parts, hint.Count(e.Stalls, "stalled session", "stalled sessions"))
	}
	if e.Storms > 0 {
		parts = append(parts, hint.Count(e.Storms, "storm", "storms")+" of sessions or rejections")
	}
	if n := e.BruteForceSources; n > 0 {
		parts = append(parts, fmt.Sprintf("distributed brute force on one account from about %d IP addresses", n))
	}

	parts = append(parts, hint.Count(e.Accepted, "message accepted", "messages accepted"))
	if e.Logins > 0 {
		parts = append(parts, lowerBound(e.Logins)+hint.Count(e.Logins, "successful login", "successful logins"))
	}

	if e.Lists != "" {
		parts = append(parts, "listed on "+e.Lists)
	}
	if !e.First.IsZero() {
		parts = append(parts, "in "+formatDuration(e.Last.Sub(e.First)))
	}

	text := strings.Join(parts, ", ")
	if e.Offenders > 0 {
		return fmt.Sprintf("%d offending hosts or subnets: %s", e.Offenders, text)
	}
	return text + e.describeAllowance()
}

// lowerBound returns the words that precede a count that may have reached the limit of its counter.
func lowerBound(count uint32) string {
	if count == math.MaxUint16 {
		return "at least "
	}
	return ""
}

// formatDuration formats a duration in whole seconds, minutes, hours or days.
func formatDuration(d time.Duration) string {
	switch {
	case d < 2*time.Minute:
		return fmt.Sprintf("%d s", int(d.Seconds()))
	case d < 2*time.Hour:
		return fmt.Sprintf("%d min", int(d.Minutes()))
	case d < 72*time.Hour:
		return fmt.Sprintf("%d h", int(d.Hours()))
	default:
		return fmt.Sprintf("%d days", int(d.Hours())/24)
	}
}

// SourceStatus is the current score and block history of a source.
type SourceStatus struct {
	Evidence Evidence // evidence at the time of the lookup
	Review   Review   // for the period from Evidence.First
	// HasReachedThreshold reports whether the score was at the threshold after the source's last event.
	HasReachedThreshold bool
	// Cause and Scope would be recorded if the source were blocked now. They are unset without offences.
	Cause        block.Cause
	Scope        block.Scope
	PriorBlocks  int    // number of earlier blocks
	ExemptReason string // why the source is exempt from blocks; empty if it is not
	// SubmissionOnly reports that the exemption covers only the submission ports.
	SubmissionOnly bool
}

// Lookup returns the current status of the source that contains the address a. It does not modify the scorer.
// It returns false if the source has no score; the status then has only its exemption.
func (s *Scorer) Lookup(a netip.Addr, now time.Time) (SourceStatus, bool) {
	k, r, hist, ok := s.decayedCopy(a, now)
	exemption := s.exemption(k, s.clock.seconds(now))
	status := SourceStatus{
		PriorBlocks:    int(r.priorBlocks),
		ExemptReason:   exemption.explanation,
		SubmissionOnly: exemption.SubmissionOnly,
	}
	if !ok {
		return status, false
	}

	sum := s.tally(k, &r, anyCategory)
	s.fillEvidence(&sum, &r, hist, &status.Evidence)
	status.Review = s.review(k, &r, hist, &status.Evidence)
	if sum.total() > 0 {
		status.Cause = s.blockCause(&sum, hist)
		status.Scope = hist.blockScope(status.Cause)
	}

	_, stored, _ := s.sources.get(k)
	earlier := s.tally(k, stored, anyCategory)
	status.HasReachedThreshold = s.rules.reachesThreshold(max(earlier.total(), sum.total()))
	return status, true
}

// decayedCopy returns the key and the history of the source that contains a, and a copy of its record with the scores
// that are left at the time now. It returns false if the source is not tracked.
func (s *Scorer) decayedCopy(a netip.Addr, now time.Time) (k sourceKey, r sourceRecord, hist *offenceHistory, ok bool) {
	if !a.IsValid() {
		return k, r, nil, false
	}
	k = s.keys.sourceKey(a)
	_, stored, hist := s.sources.get(k)
	if stored == nil {
		return k, r, nil, false
	}

	r = *stored
	s.rules.decay(&r, s.clock.timingAt(now))
	return k, r, hist, true
}

// fillEvidence sets e to the evidence for the scores in r. hist is nil if the source has no offence history.
func (s *Scorer) fillEvidence(sum *tally, r *sourceRecord, hist *offenceHistory, e *Evidence) {
	*e = Evidence{
		Score:     max(0, sum.total()),
		Threshold: s.cfg.Threshold,
		Accepted:  r.messageCount,
		Logins:    uint32(r.loginCount),
	}

	e.snapshot = scoreSnapshot{tally: *sum, rules: &s.rules.defs}
	if hist != nil {
		e.addCounts(&hist.offenceCounts)
		s.clock.toSystemTime(e)
		e.snapshot.history = hist.offenceCounts
	} else {
		e.snapshot.history.initialScores = r.scores // no rule is on record, so all points count as earlier ones
	}

	if c := sum.complaints; c.reporterCount > 0 {
		e.Counts[maillog.Complaint] = c.reporterCount
		last := timeFromUnix(c.updatedAt)
		e.First = cmp.Or(e.First, last)
		if last.After(e.Last) {
			e.Last = last
		}
	}
}

// addCounts adds the offences of one source to the evidence, and extends its period to cover them.
func (e *Evidence) addCounts(counts *offenceCounts) {
	if first := timeFromUnix(counts.firstOffence); e.First.IsZero() || first.Before(e.First) {
		e.First = first
	}
	if last := timeFromUnix(counts.lastOffence); last.After(e.Last) {
		e.Last = last
	}

	for kind, n := range counts.eventCounts {
		e.Counts[kind] += uint32(n)
	}
	e.LoginNames += int(counts.loginNames)
	e.Stalls += counts.stallCount()
	e.Storms += uint32(counts.ruleCounts[rules.Storm]) + uint32(counts.ruleCounts[rules.StormSubmission])
}
