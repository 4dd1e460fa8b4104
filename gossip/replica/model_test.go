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

// formatEntries returns one line for each entry, with all replicated fields.
func formatEntries(list []block.Entry) string {
	var b strings.Builder
	for _, e := range list {
		fmt.Fprintf(&b, "%s/%x/%d ", e.Origin, e.Epoch, e.Seq)
		fmt.Fprintf(&b, "%s %s%s %s %s ", e.Kind, e.Prefix, e.Target, e.Cause, e.Scope)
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

// isFuture reports whether e is a peer's entry whose timestamp is too far ahead to take effect yet.
func (m *referenceModel) isFuture(e *block.Entry) bool {
	return e.Origin != m.self && e.Stamp.Time().After(m.now.Add(block.MaxAhead))
}

func (m *referenceModel) isSuspended(origin string) bool { return slices.Contains(m.suspended, origin) }

// clearedUpTo returns the latest timestamp of the entries that the origin clear c undoes.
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
func (m *referenceModel) originClearApplies(c *block.Entry) bool {
	if m.isSuspended(c.Origin) || m.isFuture(c) {
		return false
	}
	return !slices.ContainsFunc(m.entries, func(d block.Entry) bool {
		return revokes(&d, c) && m.originClearApplies(&d)
	})
}

// revokes reports whether d is a later origin clear that targets the origin of c.
func revokes(d, c *block.Entry) bool {
	winsTie := d.Stamp == c.Stamp && d.Origin > c.Origin
	later := d.Stamp > c.Stamp || winsTie
	return later && clearCovers(d, c)
}

// After a clock was set back, the model cannot tell whether an origin clear with a future timestamp is in effect. It is
// if it arrived before the clock change, and is deferred if it arrived afterwards. Two methods give the bounds.

// originClearMayApply reports whether the origin clear c is in effect for some order of arrival.
func (m *referenceModel) originClearMayApply(c *block.Entry) bool {
	if m.isSuspended(c.Origin) {
		return false
	}
	return !slices.ContainsFunc(m.entries, func(d block.Entry) bool {
		return revokes(&d, c) && m.originClearMustApply(&d)
	})
}

// originClearMustApply reports whether the origin clear c is in effect for every order of arrival.
func (m *referenceModel) originClearMustApply(c *block.Entry) bool {
	if m.isSuspended(c.Origin) || m.isFuture(c) {
		return false
	}
	return !slices.ContainsFunc(m.entries, func(d block.Entry) bool {
		return revokes(&d, c) && m.originClearMayApply(&d)
	})
}

// mayBeVoid reports whether an origin clear may have voided e, allowing for a clock that was set back.
func (m *referenceModel) mayBeVoid(e *block.Entry) bool {
	return slices.ContainsFunc(m.entries, func(c block.Entry) bool {
		return clearCovers(&c, e) && m.originClearMayApply(&c)
	})
}

// isVoid reports whether an origin clear that is in effect undoes e.
func (m *referenceModel) isVoid(e *block.Entry) bool {
	for i := range m.entries {
		c := &m.entries[i]
		if clearCovers(c, e) && m.originClearApplies(c) {
			return true
		}
	}
	return false
}

// honorsDNSBL reports whether e is a regular entry or is based on a DNSBL by which the MTA rejects mail.
func (m *referenceModel) honorsDNSBL(e *block.Entry) bool {
	return e.List == 0 || slices.Contains(m.rejectingDNSBLs, e.List)
}

// effectiveEntries returns the entries that are in effect.
func (m *referenceModel) effectiveEntries() (list []block.Entry) {
	blocks := map[string][]block.Entry{}
	for _, e := range m.entries {
		switch {
		case e.Kind == block.OriginClear || m.isVoid(&e):
			// Neither has an effect of its own.
		case e.Automatic() && e.Origin != m.self:
			blocks[e.Origin] = append(blocks[e.Origin], e) // even blocks that are not in effect use the budget
		case !m.isFuture(&e) && !m.isSuspended(e.Origin) && m.honorsDNSBL(&e):
			list = append(list, e)
		}
	}

	// Of each peer's automatic blocks, the oldest ones fill its budget.
	for _, origin := range sortedKeys(blocks) {
		ordered := blocks[origin]
		slices.SortFunc(ordered, func(a, b block.Entry) int {
			return cmp.Or(cmp.Compare(a.Stamp, b.Stamp), cmp.Compare(a.Epoch, b.Epoch), cmp.Compare(a.Seq, b.Seq))
		})
		if m.newestFirst {
			slices.Reverse(ordered)
		}

		// Enough time has passed for the rate limit to admit all blocks within the budget.
		for _, e := range ordered[:min(len(ordered), m.budget.Live)] {
			ignored := m.isFuture(&e) || m.isSuspended(origin) || !m.honorsDNSBL(&e)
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

// cancelsBlock reports whether the unblock c cancels the block b, provided that their prefixes overlap.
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
func (m *referenceModel) decide(visible []block.Entry, a netip.Addr) block.Scope {
	for _, never := range m.neverBlock {
		if never.Prefix.Contains(a) {
			return block.ScopeNone
		}
	}

	// Find the widest scope of the automatic blocks, and the manual entry that takes precedence.
	var automatic block.Scope
	var manual *block.Entry
	for i := range visible {
		e := &visible[i]
		expired := !e.Until.IsZero() && !e.Until.After(m.now)
		isCancellation := e.Kind == block.Clear || e.Kind == block.Disallow
		switch {
		case !e.Prefix.Contains(a), expired, isCancellation, isCanceled(e, visible, a):
			// The entry does not apply.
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
