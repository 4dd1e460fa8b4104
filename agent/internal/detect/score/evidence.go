package score

import (
	"encoding/json"
	"fmt"
	"math"
	"net/netip"
	"strconv"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/config/rules"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// Evidence holds the observations that explain a verdict.
type Evidence struct {
	Score     float64 `json:"score"` // points in the highest-scoring category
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
	Lists      string `json:"lists,omitempty"`  // DNSBLs that list the source, if they led to the verdict
	// ListNumbers identifies the DNSBLs that added points to the score. See [dnslist.ListNumber].
	ListNumbers []uint16  `json:"list_numbers,omitempty"`
	First       time.Time `json:"first,omitzero"` // time of the first offence, in whole seconds
	Last        time.Time `json:"last,omitzero"`
	// BruteForceSources is the approximate number of addresses in a distributed brute-force attack on one account. It
	// is set if a failed login to that account was the only reason for the verdict.
	BruteForceSources int `json:"guessed_from,omitempty"`

	snapshot scoreSnapshot
}

// Counts holds the number of events of each kind; 65535 means that many or more. It is encoded in JSON as an object
// keyed by kind name.
type Counts [maillog.NumKinds]uint32

// MarshalJSON encodes the counts as an object, omitting zero counts.
func (c Counts) MarshalJSON() ([]byte, error) {
	m := make(map[string]uint32)
	for k, n := range c {
		if n > 0 {
			m[maillog.Kind(k).String()] = n
		}
	}
	return json.Marshal(m)
}

// UnmarshalJSON decodes the output of MarshalJSON, ignoring unknown kinds.
func (c *Counts) UnmarshalJSON(b []byte) error {
	var m map[string]uint32
	if err := json.Unmarshal(b, &m); err != nil {
		return err
	}
	*c = Counts{}
	for name, n := range m {
		if k, ok := maillog.ParseKind(name); ok {
			c[k] = n
		}
	}
	return nil
}

// Describe returns the evidence in human-readable form, such as "52 unknown recipients, 0 messages accepted, in 41 s".
func (e *Evidence) Describe() string {
	b := make([]byte, 0, 128)
	appendNumber := func(before string, n int64, after string) {
		b = append(strconv.AppendInt(append(b, before...), n, 10), after...)
	}
	appendCount := func(before string, n uint32, singular, plural string) {
		if n == 1 {
			plural = singular
		}
		appendNumber(before, int64(n), plural)
	}
	if e.Offenders > 0 {
		appendNumber("", int64(e.Offenders), " offending hosts or subnets: ")
	}
	for k, n := range e.Counts {
		label := maillog.Kind(k).Info().Label
		if n == 0 || label.Singular == "" {
			continue
		}
		appendNumber(lowerBound(n), int64(n), " ")
		if n == 1 {
			b = append(b, label.Singular...)
		} else {
			b = append(b, label.Plural...)
		}
		if maillog.Kind(k) == maillog.AuthFailure && e.LoginNames > 0 {
			if e.LoginNames == 1 {
				b = append(b, " (1 name)"...)
			} else {
				appendNumber(" (", int64(e.LoginNames), " names)")
			}
		}
		b = append(b, ", "...)
	}
	if e.Stalls > 0 {
		appendCount("", e.Stalls, " stalled session, ", " stalled sessions, ")
	}
	if e.Storms > 0 {
		appendCount("", e.Storms, " storm of sessions or rejections, ", " storms of sessions or rejections, ")
	}
	if e.BruteForceSources > 0 {
		appendNumber("distributed brute force on one account from about ", int64(e.BruteForceSources), " IP addresses, ")
	}
	appendCount("", e.Accepted, " message accepted", " messages accepted")
	if e.Logins > 0 {
		appendCount(", "+lowerBound(e.Logins), e.Logins, " successful login", " successful logins")
	}
	if e.Lists != "" {
		b = append(append(b, ", listed on "...), e.Lists...)
	}
	if !e.First.IsZero() {
		b = append(append(b, ", in "...), formatDuration(e.Last.Sub(e.First))...)
	}
	return string(b)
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
	Prefix   netip.Prefix `json:"prefix"`
	Evidence Evidence     `json:"evidence"` // evidence at the time of the lookup
	// Cause is the cause that would be recorded if the source were blocked now. It is unset without offences.
	Cause        block.Cause `json:"cause"`
	PriorBlocks  int         `json:"repeat"`           // number of earlier blocks
	ExemptReason string      `json:"spared,omitempty"` // why the source is exempt from blocks; empty if it is not
}

// Lookup returns the current status of the source that contains the address a. It does not modify the scorer.
func (s *Scorer) Lookup(a netip.Addr, now time.Time) (SourceStatus, bool) {
	if !a.IsValid() {
		return SourceStatus{}, false
	}
	k := s.keys.sourceKey(a)
	_, rec, hist := s.sources.get(k)
	if rec == nil {
		return SourceStatus{}, false
	}
	r := *rec
	sec := s.clock.seconds(now)
	s.rules.decay(&r, sec, sec)
	acc := SourceStatus{
		Prefix:       s.keys.prefix(k),
		PriorBlocks:  int(r.priorBlocks),
		ExemptReason: s.exemptionReason(k, block.ScopeMX, sec),
	}
	s.fillEvidence(k, &r, hist, &acc.Evidence)
	if c, points := s.decidingScore(k, &r, r.highestCategory()); points > 0 {
		acc.Cause = s.blockCause(k, &r, hist, c)
	}
	return acc, true
}

// Credit is what a source has left for its accepted mail and logins.
type Credit struct {
	Messages uint32 // credit for accepted mail, in messages; it halves every 7 days, and offences use it up
	HasUsers bool
}

// Credit returns the credit of the source that contains the address a. It is much faster than Lookup.
func (s *Scorer) Credit(a netip.Addr, now time.Time) Credit {
	if !a.IsValid() {
		return Credit{}
	}
	k := s.keys.sourceKey(a)
	_, stored, _ := s.sources.get(k)
	if stored == nil {
		return Credit{}
	}

	r := *stored
	at := s.clock.seconds(now)
	s.rules.decay(&r, at, at)
	return Credit{Messages: r.acceptedMessages(), HasUsers: s.site.hasUsers(k, &r)}
}

// highestCategory returns the category with the highest score.
func (r *sourceRecord) highestCategory() (best rules.Category) {
	for c := range rules.NumCategories {
		if r.scores[c] > r.scores[best] {
			best = c
		}
	}
	if r.dnsblPoints > r.scores[best] {
		return rules.CategorySpam
	}
	return best
}

// fillEvidence sets e to the evidence for the scores in r.
func (s *Scorer) fillEvidence(k sourceKey, r *sourceRecord, hist *offenceHistory, e *Evidence) {
	_, score := s.decidingScore(k, r, r.highestCategory())
	*e = Evidence{
		Score:     max(0, score),
		Threshold: s.cfg.Threshold,
		Accepted:  r.messageCount,
		Logins:    uint32(r.loginCount),
	}
	e.snapshot = scoreSnapshot{rules: &s.rules.defs, scores: r.scores, dnsblPoints: r.dnsblPoints}
	e.snapshot.peerPoints = float32(s.peers.netPoints(k, r.updatedAt))
	if hist != nil {
		e.addCounts(&hist.offenceCounts)
		s.clock.toSystemTime(e)
		e.snapshot.history = hist.offenceCounts
	} else {
		e.snapshot.history.initialScores = r.scores
	}
	if c, points := s.complaints.lookup(k, r.updatedAt); c.reporterCount > 0 {
		e.addComplaints(&c, points, points > 0 && !c.trusted && score == points)
	}
}

// acceptedMessages estimates from the source's credit how many of its messages were accepted. Rejected spam lowers the
// result.
func (r *sourceRecord) acceptedMessages() uint32 {
	if b := min(r.scores[rules.CategorySpam], r.scores[rules.CategoryDictionary]/1.2); b < 0 {
		return uint32(max(1, math.Round(float64(b)/float64(rules.Defaults[rules.MessageAccepted].Points[rules.CategorySpam]))))
	}
	return 0
}

// loginCredit returns the source's credit for successful logins, counted once per user and day. Failed logins reduce
// it.
func (r *sourceRecord) loginCredit() uint32 {
	if b := r.scores[rules.CategoryBruteForce]; b < 0 {
		return uint32(max(1, math.Round(float64(b)/float64(rules.Defaults[rules.LoginSuccess].Points[rules.CategoryBruteForce]))))
	}
	return 0
}
