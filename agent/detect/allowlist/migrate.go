package allowlist

import (
	"cmp"
	"math"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// A legacyName is a manual DNS-based entry in the form that predates NameRecords. It is part of the entry's Metadata.
type legacyName struct {
	Reason string    `json:"reason,omitempty"`
	Since  time.Time `json:"since"`
	Until  time.Time `json:"until,omitzero"`
}

// migrate converts each legacyName to an addition of this node. The timestamp is the time of that addition, so any
// later change on any node takes precedence. Each entry is converted only once.
//
// An expired entry is skipped. It applied only to this node, and must not end an older entry of a peer.
func (n *NameRecords) migrate(metadata map[string]Metadata) {
	now := n.expiryTime(time.Now())
	for rule, m := range metadata {
		old := m.LegacyName
		if old == nil {
			continue
		}

		record := NameRecord{
			Rule:     rule,
			Origin:   n.node,
			Stamp:    max(block.StampAt(old.Since), 1),
			WasLocal: true,
			By:       cmp.Or(m.By, "unknown"),
			Reason:   old.Reason,
			Since:    old.Since,
			Until:    old.Until,
		}
		if !record.isActive(now) || n.hasReplacementOf(record) {
			continue
		}

		// An `origin clear` from before the upgrade did not apply to DNS-based entries, so it must not void this one.
		if n.table.Ignores(n.node, record.Stamp, now) {
			record.Stamp = block.StampAt(time.Now())
		}
		_, _ = n.put(record, math.MaxInt) // a damaged entry is skipped
	}
}

// hasReplacementOf reports whether a stored record has the same key as the given one, and is at least as new.
func (n *NameRecords) hasReplacementOf(record NameRecord) bool {
	return slices.ContainsFunc(n.recordsOf(record.Rule), func(stored NameRecord) bool {
		return stored.Key() == record.Key() && stored.Stamp >= record.Stamp
	})
}

// editLegacyTexts passes the author and the reason of each legacyName through edit. These stay in the metadata after
// the conversion.
func (r *Registry) editLegacyTexts(edit func(text string) string) {
	r.mu.Lock()
	defer r.mu.Unlock()

	for rule, m := range r.metadata {
		if m.LegacyName == nil {
			continue
		}

		edited := *m.LegacyName
		edited.Reason = block.CutText(edit(edited.Reason), maxReasonLen)
		m.LegacyName = &edited
		m.By = block.CutText(edit(m.By), maxAuthorLen)
		r.metadata[rule] = m
		r.dirty[rule] = true
	}
}
