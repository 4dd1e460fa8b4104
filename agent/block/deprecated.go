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
	return t.ResyncEach(func(yield func(Enforced) bool) error { slices.Values(kernel)(yield); return nil }, now, removeOrphans)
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
