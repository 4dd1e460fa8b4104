package commands

import (
	"context"
	"net/netip"
	"net/url"
	"slices"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
)

// This file fetches the entries with which an import may conflict. After a bulk unblock, the agent can have a million
// manual entries, so a short import asks only for those around its own prefixes.

// maxConflictRanges is the number of ranges above which all manual entries are fetched. For each range, the agent scans
// its table.
const maxConflictRanges = 16

// nat64Range contains both networks of NAT64 addresses, 64:ff9b::/96 and 64:ff9b:1::/48.
var nat64Range = netip.MustParsePrefix("64:ff9b::/47")

// fetchPossibleConflicts returns at least the manual entries that skipConflicts needs for the orders.
func (c *ctl) fetchPossibleConflicts(ctx context.Context, orders []*control.Order) ([]control.Listed, error) {
	ranges, areFew := conflictRanges(orders)
	if !areFew {
		return c.fetchManualEntries(ctx, "")
	}

	var existing []control.Listed
	for i, within := range ranges {
		entries, err := c.fetchManualMatches(ctx, url.Values{"within": {within.String()}})
		if err != nil {
			return nil, err
		}

		isFetched := func(e control.Listed) bool { return slices.ContainsFunc(ranges[:i], e.Prefix.Overlaps) }
		existing = append(existing, slices.DeleteFunc(entries, isFetched)...)
	}
	return existing, nil
}

// conflictRanges returns ranges that overlap every entry with which the orders may conflict. areFew is false if that
// takes more than maxConflictRanges.
func conflictRanges(orders []*control.Order) (ranges []netip.Prefix, areFew bool) {
	add := func(p netip.Prefix) {
		containsP := func(other netip.Prefix) bool { return other.Overlaps(p) && other.Bits() <= p.Bits() }
		if !slices.ContainsFunc(ranges, containsP) {
			ranges = append(slices.DeleteFunc(ranges, p.Overlaps), p)
		}
	}

	for _, order := range orders {
		if !mayConflict(order) {
			continue
		}

		add(order.Prefix)
		if ipv4 := untranslate(order.Prefix); ipv4.IsValid() {
			add(ipv4)
		}
		if order.Kind == block.Allow && order.Prefix.Addr().Is4() {
			add(nat64Range)
		}
		if len(ranges) > maxConflictRanges {
			return nil, false
		}
	}
	return ranges, true
}
