package cluster

import (
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
)

// A peer reports the blocks that would apply without the entries of a change. That is more than the change has removed:
// an allowlist entry only overrides a block, and a wider block stays for its other addresses. A repeated command also
// replaces its earlier entry, so the peer cannot tell which of the two has ended a block. This file sorts that out.

// A manualChange holds the entries of one command, and the unblocks and allowlist entries that applied before it.
type manualChange struct {
	entries []block.Entry
	earlier map[netip.Prefix][]block.Entry
}

// beginChange must be called before the command modifies the table.
func beginChange(table *block.Table, now time.Time) *manualChange {
	m := &manualChange{earlier: map[netip.Prefix][]block.Entry{}}
	rows, _ := table.List(block.Query{Kinds: []block.Kind{block.Clear, block.Allow}, All: true}, now)
	for _, row := range rows {
		// An unblock still cancels older blocks after its grace period.
		if row.Effective || row.Kind == block.Clear && row.Ignored == "" {
			m.earlier[row.Prefix] = append(m.earlier[row.Prefix], row.Entry)
		}
	}
	return m
}

// An effect is what a change has done to a block. A greater value is a stronger effect.
type effect int

const (
	effectNone effect = iota
	effectNarrowed
	effectOverridden
	effectRemoved
)

// effectOn returns what the change has done to a block that a peer has reported.
func (m *manualChange) effectOn(b *block.Entry) (strongest effect) {
	for i := range m.entries {
		switch e := &m.entries[i]; {
		case !e.Prefix.Overlaps(b.Prefix) || m.isRepeated(e, b):
			continue
		case e.Prefix.Bits() > b.Prefix.Bits():
			strongest = max(strongest, effectNarrowed)
		case e.Kind == block.Allow:
			strongest = max(strongest, effectOverridden)
		default:
			return effectRemoved
		}
	}
	return strongest
}

// isRepeated reports whether an earlier entry had already done to the block b what e does.
func (m *manualChange) isRepeated(e, b *block.Entry) bool {
	return slices.ContainsFunc(m.earlier[e.Prefix], func(old block.Entry) bool {
		return old.Cancels(b) || old.Kind == block.Allow && e.Kind == block.Allow
	})
}

// effectsIn returns what the change has done to the blocks in a peer's reply.
func (m *manualChange) effectsIn(reply *Reply) control.NodeChange {
	change := control.NodeChange{Node: reply.Node}
	for _, b := range reply.Removed {
		switch m.effectOn(&b) {
		case effectNarrowed:
			if !slices.Contains(change.Narrowed, b.Prefix) {
				change.Narrowed = append(change.Narrowed, b.Prefix)
			}
		case effectOverridden:
			change.Overridden = true
			change.Removed = append(change.Removed, b)
		case effectRemoved:
			change.Removed = append(change.Removed, b)
		}
	}

	// If the peer has listed a block that does not count, its total may include more of them.
	change.RemovedTotal = reply.RemovedTotal
	if len(change.Removed) < len(reply.Removed) {
		change.RemovedTotal = len(change.Removed)
		change.Incomplete = reply.RemovedTotal > len(reply.Removed)
	}
	return change
}
