package replica

import (
	"cmp"
	"fmt"
	"math"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// This file contains the reference model: a naive implementation of the block table's rules on plain slices.

// entriesOf returns all entries of a table that have a sequence number.
func entriesOf(t *block.Table) (list []block.Entry) {
	for _, l := range t.Logs() {
		t.Log(l.Origin, l.Epoch, 1, math.MaxUint64, func(e *block.Entry) bool {
			list = append(list, *e)
			return true
		})
	}
	return list
}

func formatEntries(list []block.Entry) string {
	var b strings.Builder
	for _, e := range list {
		fmt.Fprintf(&b, "%s/%x/%d %s %s%s %s %s ", e.Origin, e.Epoch, e.Seq, e.Kind, e.Prefix, e.Target, e.Cause, e.Scope)
		fmt.Fprintf(&b, "since %d until %d stamp %d ", e.Since.Unix(), e.Until.Unix(), e.Stamp)
		fmt.Fprintf(&b, "hits %d list %d because %x\n", e.Hits, e.List, string(e.Grounds))
	}
	return b.String()
}

// referenceModel computes the decisions that one node must make for a given set of entries.
type referenceModel struct {
	self            string
	entries         []block.Entry
	neverBlock      []block.Never
	suspended       []string
	rejectingDNSBLs []uint16
	budget          block.Budget
	now             time.Time

	newestFirst bool // injected fault that spends the budget on the newest blocks
}

func (v *referenceModel) isFuture(e *block.Entry) bool {
	return e.Origin != v.self && e.Stamp.Time().After(v.now.Add(time.Minute))
}

func (v *referenceModel) isSuspended(origin string) bool { return slices.Contains(v.suspended, origin) }

func clearedUpTo(c *block.Entry) block.Stamp {
	if c.Until.IsZero() {
		return c.Stamp
	}
	return max(c.Stamp, block.StampAt(c.Until))
}

// clearCovers reports whether c is an origin clear that covers e.
func clearCovers(c, e *block.Entry) bool {
	return c.Kind == block.OriginClear && c.Target == e.Origin && clearedUpTo(c) >= e.Stamp
}

// originClearApplies reports whether the origin clear c is in effect, which requires that no later effective one
// revokes it.
func (v *referenceModel) originClearApplies(c *block.Entry) bool {
	if v.isSuspended(c.Origin) || v.isFuture(c) {
		return false
	}
	return !slices.ContainsFunc(v.entries, func(d block.Entry) bool {
		return revokes(&d, c) && v.originClearApplies(&d)
	})
}

// revokes reports whether d is a later origin clear that targets the origin of c.
func revokes(d, c *block.Entry) bool {
	winsTie := d.Stamp == c.Stamp && d.Origin > c.Origin
	later := d.Stamp > c.Stamp || winsTie
	return later && clearCovers(d, c)
}

// originClearMayApply reports whether the origin clear c may be in effect after the clock was set back, or, if surely
// is set, whether it must be. An entry with a future timestamp is in effect if it arrived before the clock change, and
// is deferred if it arrived afterwards.
func (v *referenceModel) originClearMayApply(c *block.Entry, surely bool) bool {
	mayBeDeferred := surely && v.isFuture(c)
	if v.isSuspended(c.Origin) || mayBeDeferred {
		return false
	}
	return !slices.ContainsFunc(v.entries, func(d block.Entry) bool {
		return revokes(&d, c) && v.originClearMayApply(&d, !surely)
	})
}

// mayBeVoid reports whether an origin clear may have voided e, allowing for a clock that was set back.
func (v *referenceModel) mayBeVoid(e *block.Entry) bool {
	return slices.ContainsFunc(v.entries, func(c block.Entry) bool {
		return clearCovers(&c, e) && v.originClearMayApply(&c, false)
	})
}

func (v *referenceModel) isVoid(e *block.Entry) bool {
	for i := range v.entries {
		c := &v.entries[i]
		if clearCovers(c, e) && v.originClearApplies(c) {
			return true
		}
	}
	return false
}

// honorsDNSBL reports whether e is a regular entry or is based on a DNSBL by which the MTA rejects mail.
func (v *referenceModel) honorsDNSBL(e *block.Entry) bool {
	return e.List == 0 || slices.Contains(v.rejectingDNSBLs, e.List)
}

// effectiveEntries returns the entries that are in effect.
func (v *referenceModel) effectiveEntries() (list []block.Entry) {
	blocks := map[string][]block.Entry{}
	for _, e := range v.entries {
		switch {
		case e.Kind == block.OriginClear || v.isVoid(&e):
		case e.Automatic() && e.Origin != v.self:
			blocks[e.Origin] = append(blocks[e.Origin], e) // even blocks that are not in effect use the budget
		case !v.isFuture(&e) && !v.isSuspended(e.Origin) && v.honorsDNSBL(&e):
			list = append(list, e)
		}
	}

	for _, origin := range sortedKeys(blocks) {
		ordered := blocks[origin]
		slices.SortFunc(ordered, func(a, b block.Entry) int {
			return cmp.Or(cmp.Compare(a.Stamp, b.Stamp), cmp.Compare(a.Epoch, b.Epoch), cmp.Compare(a.Seq, b.Seq))
		})
		if v.newestFirst {
			slices.Reverse(ordered)
		}

		// Enough time has passed for the rate limit to admit all blocks within the budget.
		for _, e := range ordered[:min(len(ordered), v.budget.Live)] {
			ignored := v.isFuture(&e) || v.isSuspended(origin) || !v.honorsDNSBL(&e)
			if isSingleSource(e.Prefix) && !ignored {
				list = append(list, e)
			}
		}
	}
	return list
}

func isSingleSource(p netip.Prefix) bool {
	if p.Addr().Is4() {
		return p.Bits() == 32
	}
	return p.Bits() >= 64
}

func cancelsBlock(c, b *block.Entry) bool {
	inGracePeriod := b.Automatic() && block.StampAt(c.Until) > b.Stamp
	return c.Stamp >= b.Stamp || inGracePeriod
}

// isCanceled reports whether one of the entries cancels the block or allowlist entry e for the address a.
func isCanceled(e *block.Entry, entries []block.Entry, a netip.Addr) bool {
	for i := range entries {
		c := &entries[i]
		switch {
		case e.Kind == block.Block && c.Kind == block.Clear:
			if c.Prefix.Contains(a) && cancelsBlock(c, e) {
				return true
			}
		case e.Kind == block.Allow && c.Kind == block.Disallow:
			if c.Prefix == e.Prefix && c.Stamp >= e.Stamp {
				return true
			}
		}
	}
	return false
}

// overrides reports whether the manual entry e takes precedence over other.
func overrides(e, other *block.Entry) bool {
	switch {
	case e.Prefix.Bits() != other.Prefix.Bits():
		return e.Prefix.Bits() > other.Prefix.Bits()
	case e.Stamp != other.Stamp:
		return e.Stamp > other.Stamp
	}
	return e.Kind == block.Allow
}

// decide returns the scope with which the address a must be blocked.
func (v *referenceModel) decide(visible []block.Entry, a netip.Addr) block.Scope {
	for _, never := range v.neverBlock {
		if never.Prefix.Contains(a) {
			return block.ScopeNone
		}
	}

	var automatic block.Scope
	var manual *block.Entry
	for i := range visible {
		e := &visible[i]
		expired := !e.Until.IsZero() && !e.Until.After(v.now)
		isCancellation := e.Kind == block.Clear || e.Kind == block.Disallow
		switch {
		case !e.Prefix.Contains(a), expired, isCancellation, isCanceled(e, visible, a):
		case e.Automatic():
			automatic = max(automatic, e.Scope)
		case manual == nil || overrides(e, manual):
			manual = e
		}
	}

	switch {
	case manual == nil:
		return automatic
	case manual.Kind == block.Allow:
		return block.ScopeNone
	}
	return manual.Scope
}
