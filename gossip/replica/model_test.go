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
		e.Reason = ""
		fmt.Fprintf(&b, "%s/%x/%d %s %s%s %s %s since %d until %d stamp %d hits %d list %d because %x\n", e.Origin, e.Epoch, e.Seq, e.Kind, e.Prefix, e.Target, e.Cause, e.Scope, e.Since.Unix(), e.Until.Unix(), e.Stamp, e.Hits, e.List, string(e.Grounds))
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

func clearedUpTo(c *block.Entry) block.Stamp {
	if c.Until.IsZero() {
		return c.Stamp
	}
	return max(c.Stamp, block.StampAt(c.Until))
}

// originClearApplies reports whether the origin clear c is in effect, which requires that no later effective one
// revokes it.
func (v *referenceModel) originClearApplies(c *block.Entry) bool {
	return !slices.Contains(v.suspended, c.Origin) && !v.isFuture(c) && !slices.ContainsFunc(v.entries, func(d block.Entry) bool {
		return revokes(&d, c) && v.originClearApplies(&d)
	})
}

// revokes reports whether d is a later origin clear that targets the origin of c.
func revokes(d, c *block.Entry) bool {
	later := d.Stamp > c.Stamp || d.Stamp == c.Stamp && d.Origin > c.Origin
	return d.Kind == block.OriginClear && d.Target == c.Origin && later && clearedUpTo(d) >= c.Stamp
}

// originClearMayApply reports whether the origin clear c may be in effect after the clock was set back, or, if surely
// is set, whether it must be. An entry with a future timestamp is in effect if it arrived before the clock change, and
// is deferred if it arrived afterwards.
func (v *referenceModel) originClearMayApply(c *block.Entry, surely bool) bool {
	return !slices.Contains(v.suspended, c.Origin) && !(surely && v.isFuture(c)) && !slices.ContainsFunc(v.entries, func(d block.Entry) bool {
		return revokes(&d, c) && v.originClearMayApply(&d, !surely)
	})
}

// mayBeVoid reports whether an origin clear may have voided e, allowing for a clock that was set back.
func (v *referenceModel) mayBeVoid(e *block.Entry) bool {
	return slices.ContainsFunc(v.entries, func(c block.Entry) bool {
		return c.Kind == block.OriginClear && c.Target == e.Origin && clearedUpTo(&c) >= e.Stamp && v.originClearMayApply(&c, false)
	})
}

func (v *referenceModel) isVoid(e *block.Entry) bool {
	for i := range v.entries {
		c := &v.entries[i]
		if c.Kind == block.OriginClear && c.Target == e.Origin && clearedUpTo(c) >= e.Stamp && v.originClearApplies(c) {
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
		case !v.isFuture(&e) && !slices.Contains(v.suspended, e.Origin) && v.honorsDNSBL(&e):
			list = append(list, e)
		}
	}
	for _, o := range sortedKeys(blocks) {
		b := blocks[o]
		slices.SortFunc(b, func(a, b block.Entry) int {
			return cmp.Or(cmp.Compare(a.Stamp, b.Stamp), cmp.Compare(a.Epoch, b.Epoch), cmp.Compare(a.Seq, b.Seq))
		})
		if v.newestFirst {
			slices.Reverse(b)
		}
		for _, e := range b[:min(len(b), v.budget.Live)] { // enough time has passed for the rate limit to admit them
			single := e.Prefix.Addr().Is4() && e.Prefix.Bits() == 32 || e.Prefix.Addr().Is6() && e.Prefix.Bits() >= 64
			if single && v.honorsDNSBL(&e) && !v.isFuture(&e) && !slices.Contains(v.suspended, o) {
				list = append(list, e)
			}
		}
	}
	return list
}

func cancelsBlock(c, b *block.Entry) bool {
	return c.Stamp >= b.Stamp || b.Automatic() && block.StampAt(c.Until) > b.Stamp
}

// decide returns the scope with which the address a must be blocked.
func (v *referenceModel) decide(visible []block.Entry, a netip.Addr) (scope block.Scope) {
	for _, n := range v.neverBlock {
		if n.Prefix.Contains(a) {
			return block.ScopeNone
		}
	}
	var best *block.Entry
	for i := range visible {
		e := &visible[i]
		if !e.Prefix.Contains(a) || !e.Until.IsZero() && !e.Until.After(v.now) || e.Kind == block.Clear || e.Kind == block.Disallow {
			continue
		}
		dead := false
		for j := range visible {
			c := &visible[j]
			dead = dead || e.Kind == block.Block && c.Kind == block.Clear && c.Prefix.Contains(a) && cancelsBlock(c, e)
			dead = dead || e.Kind == block.Allow && c.Kind == block.Disallow && c.Prefix == e.Prefix && c.Stamp >= e.Stamp
		}
		switch {
		case dead:
		case e.Automatic():
			scope = max(scope, e.Scope)
		case best == nil || e.Prefix.Bits() > best.Prefix.Bits() || e.Prefix.Bits() == best.Prefix.Bits() &&
			(e.Stamp > best.Stamp || e.Stamp == best.Stamp && e.Kind == block.Allow):
			best = e
		}
	}
	if best != nil {
		if best.Kind == block.Allow {
			return block.ScopeNone
		}
		return best.Scope
	}
	return scope
}
