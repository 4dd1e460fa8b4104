package block

import (
	"net/netip"
	"slices"
	"time"
)

// Resync is like ResyncEach, but takes the contents of the Sink as a slice.
//
// Deprecated: Use ResyncEach, which does not need a slice of up to a million prefixes.
func (t *Table) Resync(kernel []Enforced, now time.Time, removeOrphans bool) (changed int, err error) {
	return t.ResyncEach(func(yield func(Enforced) bool) error {
		slices.Values(kernel)(yield)
		return nil
	}, now, removeOrphans)
}

// Refuses returns the never-block rule that prevents an automatic block of p, if there is one.
//
// Deprecated: Apply returns this information in a *NeverError.
func (t *Table) Refuses(p netip.Prefix) (Never, bool) {
	if by := t.neverRules().exemptingRule(newPrefixKey(p)); by != nil {
		return *by, true
	}
	return Never{}, false
}

// Fault selected a defect to inject into the table, for the simulator of release 0.1.0.
//
// Deprecated: Fault has no effect.
type Fault uint8

// Deprecated: These constants have no effect.
const (
	NoFault Fault = iota
	FaultForgetClears
	FaultNoHold
	FaultLastWriter
	FaultArrivalBudget
)

// Place is the former name of [Entry.Cursor].
//
// Deprecated: Use Entry.Cursor.
func (e *Entry) Place() Cursor { return e.Cursor() }

// OwnWish is the former name of [Entry.IsLift].
//
// Deprecated: Use Entry.IsLift.
func (e *Entry) OwnWish() bool { return e.IsLift() }

// Opens is the former name of [Entry.CanUnblock].
//
// Deprecated: Use Entry.CanUnblock.
func (e *Entry) Opens() bool { return e.CanUnblock() }

// Steady is the former name of [Table.TrustedNow].
//
// Deprecated: Use Table.TrustedNow.
func (t *Table) Steady(now time.Time) time.Time { return t.TrustedNow(now) }

// Doubt is the former name of [Table.ClockProblem].
//
// Deprecated: Use Table.ClockProblem.
func (t *Table) Doubt() string { return t.ClockProblem() }

// ClockWas is the former name of [Table.RestoreClock].
//
// Deprecated: Use Table.RestoreClock.
func (t *Table) ClockWas(last, now time.Time) { t.RestoreClock(last, now) }

// Groundless is the former name of [Table.EachMissingEvidence].
//
// Deprecated: Use Table.EachMissingEvidence.
func (t *Table) Groundless(visit func(origin string, epoch, from, to uint64)) {
	t.EachMissingEvidence(visit)
}

// SetRefusing is the former name of [Table.SetRejectingLists].
//
// Deprecated: Use Table.SetRejectingLists.
func (t *Table) SetRefusing(lists []uint16, now time.Time) bool {
	return t.SetRejectingLists(lists, now)
}

// RefusesBy is the former name of [Table.RejectsByList].
//
// Deprecated: Use Table.RejectsByList.
func (t *Table) RefusesBy(list uint16) bool { return t.RejectsByList(list) }

// About is the former name of [Table.CoveringEntries].
//
// Deprecated: Use Table.CoveringEntries.
func (t *Table) About(p netip.Prefix) []Entry { return t.CoveringEntries(p) }

// Holds is the former name of [Table.Contains].
//
// Deprecated: Use Table.Contains.
func (t *Table) Holds(e *Entry) bool { return t.Contains(e) }

// HoldsAll is the former name of [Table.ContainsAll].
//
// Deprecated: Use Table.ContainsAll.
func (t *Table) HoldsAll(list []Entry, held []bool) []bool { return t.ContainsAll(list, held) }

// Lead is the former name of [Table.ClockLead].
//
// Deprecated: Use Table.ClockLead.
func (t *Table) Lead(now time.Time) time.Duration { return t.ClockLead(now) }

// Number is the former name of [Table.LastSeq].
//
// Deprecated: Use Table.LastSeq.
func (t *Table) Number() (epoch, seq uint64) { return t.LastSeq() }

// ListNumber is the former name of [Table.LastListSeq].
//
// Deprecated: Use Table.LastListSeq.
func (t *Table) ListNumber() (epoch, seq uint64) { return t.LastListSeq() }

// Opened is the former name of [Table.UnblockedBy].
//
// Deprecated: Use Table.UnblockedBy.
func (t *Table) Opened(name string) (lifted, active int) { return t.UnblockedBy(name) }

// Live is the former name of [Table.LogLen].
//
// Deprecated: Use Table.LogLen.
func (t *Table) Live(origin string, epoch uint64) int { return t.LogLen(origin, epoch) }

// FeedNameHint is the former text of [FeedNameSyntax].
//
// Deprecated: Use FeedNameSyntax.
const FeedNameHint = "small letters, digits, dots, hyphens and underscores, at most 64"
