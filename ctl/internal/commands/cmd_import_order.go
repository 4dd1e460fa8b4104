package commands

import (
	"cmp"
	"math"
	"net/netip"
	"slices"

	"github.com/gaissmai/bart"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
)

// arrangeOrders returns the orders in the sequence in which the agent must apply them, and merges the manual entries
// of one prefix. It adds those that it cannot merge to skipped.
//
// The allowlist comes first, so that no block affects its clients even briefly. The automatic blocks precede the
// manual ones, because the agent skips an automatic block that another block already includes.
func arrangeOrders(orders []*control.Order, skipped *control.OrderSummary) []*control.Order {
	var names, allows, automatic, manual, unblocks []*control.Order
	for _, order := range orders {
		switch {
		case order.Name != "":
			names = append(names, order)
		case order.Kind == block.Allow:
			allows = append(allows, order)
		case order.Kind == block.Clear:
			unblocks = append(unblocks, order)
		case order.IsAutomatic():
			automatic = append(automatic, order)
		default:
			manual = append(manual, order)
		}
	}

	sortAutomatic(automatic)
	blocks := append(automatic, mergeByPrefix(manual, skipped)...)
	changes := addExceptions(blocks, unblocks)
	sortByStamp(changes)
	replaceStamps(changes)
	return slices.Concat(names, mergeByPrefix(allows, skipped), changes)
}

// sortAutomatic sorts automatic blocks so that the agent keeps as many as it can. A block precedes the networks that
// contain it. Of two blocks of one prefix, the agent may keep only the first, so that is the stronger one. Equal blocks
// keep their order.
func sortAutomatic(orders []*control.Order) {
	// Nearly all comparisons need only the prefixes, which are faster to read from one array than from the orders.
	type item struct {
		prefix   netip.Prefix
		position int
		order    *control.Order
	}
	items := make([]item, len(orders))
	for i, order := range orders {
		items[i] = item{order.Prefix, i, order}
	}

	slices.SortFunc(items, func(a, b item) int {
		switch {
		case a.prefix.Bits() != b.prefix.Bits():
			return b.prefix.Bits() - a.prefix.Bits()
		case a.prefix != b.prefix:
			return a.prefix.Addr().Compare(b.prefix.Addr())
		case a.order.Scope != b.order.Scope:
			return cmp.Compare(b.order.Scope, a.order.Scope)
		}
		return cmp.Or(b.order.Until.Compare(a.order.Until), a.position-b.position)
	})
	for i := range items {
		orders[i] = items[i].order
	}
}

// addExceptions merges the unblocks into the blocks. An unblock cancels all earlier blocks that it overlaps, so it must
// follow the wider ones and precede the others.
func addExceptions(blocks, unblocks []*control.Order) []*control.Order {
	if len(unblocks) == 0 {
		return blocks
	}

	// A step is an unblock, followed by the blocks for which it is the narrowest unblock that contains them.
	var steps [128 + 1][]*control.Order // by the prefix length of the unblock
	var unblocked bart.Lite
	for _, order := range unblocks {
		unblocked.Insert(order.Prefix)
		steps[order.Prefix.Bits()] = append(steps[order.Prefix.Bits()], order)
	}

	var outside []*control.Order
	for _, order := range blocks {
		exception, isInside := unblocked.LookupPrefixLPM(order.Prefix)
		if !isInside {
			outside = append(outside, order)
			continue
		}

		steps[exception.Bits()] = append(steps[exception.Bits()], order)
	}
	return append(outside, slices.Concat(steps[:]...)...)
}

// sortByStamp corrects the order of addExceptions for a block that is later than an unblock that it contains. It does
// nothing if the unblocks have no timestamps, because an export has them only in that case.
func sortByStamp(orders []*control.Order) {
	var unblockedAt bart.Table[block.Stamp]
	for _, order := range orders {
		if order.Kind == block.Clear && order.Stamp != 0 {
			earlier, _ := unblockedAt.Get(order.Prefix)
			unblockedAt.Insert(order.Prefix, max(earlier, order.Stamp))
		}
	}
	if unblockedAt.Size() == 0 {
		return
	}

	position := make(map[*control.Order]block.Stamp, len(orders))
	for _, order := range orders {
		position[order] = importPosition(order, &unblockedAt)
	}
	slices.SortStableFunc(orders, func(a, b *control.Order) int { return cmp.Compare(position[a], position[b]) })
}

// importPosition returns the key by which sortByStamp sorts an order. A block gets the earliest position that follows
// the unblocks that must not cancel it. The blocks of one position keep their order.
func importPosition(order *control.Order, unblockedAt *bart.Table[block.Stamp]) (position block.Stamp) {
	if order.Kind == block.Clear {
		return order.Stamp
	}

	// A lift may be later than a block inside it that it has not ended.
	for _, stamp := range unblockedAt.Supernets(order.Prefix) {
		position = max(position, stamp)
	}
	for p, stamp := range unblockedAt.Subnets(order.Prefix) {
		if p != order.Prefix && stamp < order.Stamp {
			position = max(position, stamp+1)
		}
	}
	return position
}

// newStamp is a timestamp in the future, for which the agent assigns a new one.
const newStamp = block.Stamp(math.MaxUint64)

// replaceStamps removes the timestamps of the manual entries, for which the agent assigns new ones. An automatic block
// needs a new one too if it follows an unblock that it overlaps.
func replaceStamps(orders []*control.Order) {
	var unblocked bart.Lite
	for _, order := range orders {
		switch {
		case order.Kind == block.Clear:
			unblocked.Insert(order.Prefix)
			order.Stamp = 0
		case !order.IsAutomatic():
			order.Stamp = 0
		case unblocked.OverlapsPrefix(order.Prefix):
			order.Stamp = newStamp
		}
	}
}
