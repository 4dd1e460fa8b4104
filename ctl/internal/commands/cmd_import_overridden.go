package commands

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
)

// This file imports the manual blocks that an allowlist entry overrides, so that they apply once that entry ends.
//
// Of a block and an allowlist entry for one prefix, the newer one decides. An import sends the allowlist first, to
// protect its clients from the other blocks. It therefore sends such an entry again, directly after its block.

// addOverridden returns all orders, and the prefixes of the overridden blocks among them. A node has only one manual
// block for a prefix, so a block in effect takes the place of an overridden one. Unless it is as strong, the overridden
// block is added to skipped.
func addOverridden(
	orders, overridden []*control.Order, skipped *control.OrderSummary,
) (all []*control.Order, prefixes map[netip.Prefix]bool) {
	if len(overridden) == 0 {
		return orders, nil
	}

	now := time.Now()
	inEffect := map[netip.Prefix]*control.Order{}
	for _, order := range orders {
		if isManualBlock(order) && !endsBefore(order.Until, now) {
			inEffect[order.Prefix] = order
		}
	}

	prefixes = map[netip.Prefix]bool{}
	for _, order := range overridden {
		switch other := inEffect[order.Prefix]; {
		case other == nil:
			all = append(all, order)
			prefixes[order.Prefix] = true
		case !isAsStrong(other, order):
			skipped.AddConflict(order, "another block in the file")
		}
	}

	// The overridden blocks come first, because they count towards the agent's limit until they are overridden.
	return append(all, orders...), prefixes
}

// repeatOverridingAllows inserts the allowlist entry for each overridden prefix after the manual block of that prefix.
// It also returns the number of insertions. The allowlist entries must precede the blocks.
func repeatOverridingAllows(
	orders []*control.Order, overridden map[netip.Prefix]bool,
) (sequence []*control.Order, repeatedCount int) {
	if len(overridden) == 0 {
		return orders, 0
	}

	now := time.Now()
	allows := map[netip.Prefix]*control.Order{}
	sequence = slices.Grow(sequence, len(orders)+len(overridden))
	for _, order := range orders {
		sequence = append(sequence, order)

		switch {
		case !mayConflict(order) || endsBefore(order.Until, now):
			// The order is no manual entry that the agent will store.
		case order.Kind == block.Allow:
			allows[order.Prefix] = order
		case order.Kind == block.Block && overridden[order.Prefix]:
			// The entry for an IPv4 address also applies to that client behind NAT64.
			if allow := cmp.Or(allows[order.Prefix], allows[untranslate(order.Prefix)]); allow != nil {
				sequence = append(sequence, allow)
			}
		}
	}
	return sequence, len(sequence) - len(orders)
}

func isManualBlock(order *control.Order) bool {
	return order.Kind == block.Block && !order.IsAutomatic()
}
