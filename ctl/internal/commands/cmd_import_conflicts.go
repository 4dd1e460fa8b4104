package commands

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/gaissmai/bart"
	"go4.org/netipx"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
)

// mergeByPrefix keeps the strongest order for each prefix, because a later one would replace an earlier one. The orders
// must all be manual blocks, or all be allowlist entries. If neither of two blocks includes the other, the second is
// added to skipped.
func mergeByPrefix(orders []*control.Order, skipped *control.OrderSummary) (merged []*control.Order) {
	now := time.Now()
	byPrefix := make(map[netip.Prefix]*control.Order, len(orders))
	for _, order := range orders {
		first, isDuplicate := byPrefix[order.Prefix]
		switch {
		case endsBefore(order.Until, now) || !isAcceptedPrefix(order.Prefix):
			merged = append(merged, order) // the agent reports it
		case !isDuplicate:
			byPrefix[order.Prefix] = order
			merged = append(merged, order)
		case isAsStrong(first, order):
			// The line adds nothing.
		case isAsStrong(order, first):
			*first = *order
		default:
			skipped.AddConflict(order, "another block in the file")
		}
	}
	return merged
}

// isAsStrong reports whether the block a lasts at least as long as b, and closes all of its ports.
func isAsStrong(a, b *control.Order) bool {
	return !endsBefore(a.Until, b.Until) && !opensPorts(a.Scope, b.Scope)
}

// opensPorts reports whether the scope a lacks a port of b. Zero stands for the default of manual blocks.
func opensPorts(a, b block.Scope) bool {
	return cmp.Or(b, block.Manual.Scope())&^cmp.Or(a, block.Manual.Scope()) != 0
}

// skipConflicts returns the orders of an import without those that conflict with the existing manual entries, which it
// adds to skipped. An unblock still applies to its addresses outside an operator's blocks. node is the name of the
// agent's node, and overridden is the result of addOverridden.
func skipConflicts(
	orders []*control.Order, existing []control.Listed, node string, overridden map[netip.Prefix]bool,
	skipped *control.OrderSummary,
) (safe []*control.Order) {
	index := manualIndex{
		repeated:   map[netip.Prefix]bool{},
		allowed:    map[netip.Prefix]bool{},
		overridden: overridden,
		node:       node,
		now:        time.Now(),
	}
	for i := range existing {
		index.add(&existing[i])
	}
	for _, order := range orders {
		if order.Kind == block.Clear && isAcceptedPrefix(order.Prefix) {
			index.unblocked.Insert(order.Prefix)
			index.repeated[order.Prefix] = index.weakenedBlocks(order) == nil
		}
	}

	for _, order := range orders {
		isExpired := order.Kind != block.Clear && endsBefore(order.Until, index.now)
		if isExpired || !mayConflict(order) {
			safe = append(safe, order) // the agent checks it
		} else if blocks := index.weakenedBlocks(order); blocks != nil {
			var prefixes []netip.Prefix
			for _, b := range blocks {
				prefixes = append(prefixes, b.Prefix)
			}
			prefixes = slices.Compact(prefixes) // several nodes may have blocked a prefix
			other := "the manual block of " + formatFirstPrefixes(prefixes, len(prefixes))
			skipped.AddConflict(order, other+explainConflict(order, blocks[0]))
			if order.Kind == block.Clear {
				safe = append(safe, excludePrefixes(order, prefixes)...)
			}
		} else if e := index.overriddenExemption(order); e != nil {
			skipped.AddConflict(order, "an earlier `"+manualCommandNames[e.Kind]+" "+control.ShortPrefix(e.Prefix)+"`")
		} else {
			index.inherit(order)
			safe = append(safe, order)
			if order.Kind == block.Allow { // the allowlist precedes the blocks
				index.allowed[order.Prefix] = true
			}
		}
	}
	return safe
}

// explainConflict returns a clause that says why an order must not override b, one of its weakenedBlocks. An unblock
// needs no explanation.
func explainConflict(order *control.Order, b *control.Listed) string {
	switch {
	case order.Kind == block.Clear:
		return ""
	case order.Kind == block.Allow:
		return ", which is permanent"
	case endsBefore(order.Until, b.Until):
		return ", which lasts longer"
	case opensPorts(order.Scope, b.Scope):
		return ", which closes more ports"
	case b.Scope == block.ScopeMX:
		return "; a ban never replaces a block of only the MX ports"
	}
	return ", which lasts as long"
}

// mayConflict reports whether skipConflicts compares an order with the existing entries.
func mayConflict(order *control.Order) bool {
	return !order.IsAutomatic() && order.Name == "" && isAcceptedPrefix(order.Prefix)
}

// isAcceptedPrefix reports whether the agent accepts p in a manual entry.
func isAcceptedPrefix(p netip.Prefix) bool {
	minBits := block.MinBits6
	if p.Addr().Is4() {
		minBits = block.MinBits4
	}
	return p.Bits() >= minBits && p == p.Masked() && !p.Addr().Is4In6()
}

// A manualIndex holds the manual entries that the agent had before the import.
type manualIndex struct {
	bart.Table[[]*control.Listed]
	translated bart.Table[[]*control.Listed] // entries for clients behind NAT64, by their IPv4 address
	repeated   map[netip.Prefix]bool         // prefixes that the import unblocks after it has blocked the wider ones
	unblocked  bart.Lite                     // prefixes of all unblocks of the import
	allowed    map[netip.Prefix]bool         // prefixes of the import's allowlist entries that have no conflict
	overridden map[netip.Prefix]bool         // prefixes of the import's overridden blocks
	node       string                        // name of the agent's node
	now        time.Time
}

func (m *manualIndex) add(e *control.Listed) {
	entries, _ := m.Get(e.Prefix)
	m.Insert(e.Prefix, append(entries, e))

	if ipv4 := untranslate(e.Prefix); ipv4.IsValid() {
		entries, _ = m.translated.Get(ipv4)
		m.translated.Insert(ipv4, append(entries, e))
	}
}

// untranslate returns the IPv4 address of a client behind NAT64, and the zero Prefix for other clients.
func untranslate(p netip.Prefix) netip.Prefix {
	// Among IPv6 addresses, only a translated one is a source by itself.
	if a := p.Addr(); a.Is6() && block.SourceOf(a, block.SourceBits6).IsSingleIP() {
		return netip.PrefixFrom(netip.AddrFrom4([4]byte(a.AsSlice()[12:])), 32)
	}
	return netip.Prefix{}
}

// covering returns the entries that cover p and are not canceled for it.
func (m *manualIndex) covering(p netip.Prefix) (list []*control.Listed) {
	for _, entries := range m.Supernets(p) {
		list = append(list, entries...)
	}
	return slices.DeleteFunc(list, func(e *control.Listed) bool { return m.isCanceled(e, p) })
}

// inside returns the entries of the narrower prefixes in p.
func (m *manualIndex) inside(p netip.Prefix) (list []*control.Listed) {
	for inner, entries := range m.Subnets(p) {
		if inner != p {
			list = append(list, entries...)
		}
	}
	return list
}

// isCanceled reports whether a block or an allowlist entry is canceled for all of p.
func (m *manualIndex) isCanceled(entry *control.Listed, p netip.Prefix) bool {
	for _, entries := range m.Supernets(p) {
		for _, e := range entries {
			if e.Ignored == "" && e.Cancels(&entry.Entry) {
				return true
			}
		}
	}
	return false
}

// weakenedBlocks returns the blocks that an order must not override. It considers those that cover its prefix, for an
// unblock also those inside it, and for an allowlist entry also those of its NAT64 forms.
//
// An imported block is protected only from other blocks, and only where the import does not unblock it first.
func (m *manualIndex) weakenedBlocks(order *control.Order) (blocks []*control.Listed) {
	var others []*control.Listed
	switch order.Kind {
	case block.Clear:
		others = m.inside(order.Prefix)
	case block.Allow:
		others, _ = m.translated.Get(order.Prefix)
	}

	protectsImported := order.Kind == block.Block && !m.unblocked.LookupPrefix(order.Prefix)
	for _, e := range append(m.covering(order.Prefix), others...) {
		isProtected := e.Kind == block.Block && (protectsImported || !e.IsImported())
		isWeakened := weakens(order, e) || m.isKeptFromBan(order, e)
		if isProtected && isWeakened && !m.isCanceled(e, e.Prefix) {
			blocks = append(blocks, e)
		}
	}
	return blocks
}

// weakens reports whether an order that takes precedence over the block b would open a port, or end b sooner. An
// allowlist entry may override a block that expires. A block weakens only the block that it replaces.
func weakens(order *control.Order, b *control.Listed) bool {
	if order.Kind == block.Allow {
		return b.Until.IsZero()
	}
	isWeaker := opensPorts(order.Scope, b.Scope) || endsBefore(order.Until, b.Until)
	return order.Kind == block.Clear || order.Prefix == b.Prefix && isWeaker
}

// isKeptFromBan reports whether order is a fail2ban ban that must not replace the block b, because an unban would then
// end b. Like `fail2ban ban`, an imported ban replaces another block only if that is shorter and closes all ports.
func (m *manualIndex) isKeptFromBan(order *control.Order, b *control.Listed) bool {
	if !isBanReason(order.Reason) || order.Reason == b.Reason || !m.replaces(order, b) {
		return false
	}
	return b.Scope == block.ScopeMX || !endsBefore(b.Until, order.Until)
}

// replaces reports whether the agent stores an order in place of e. An entry of a peer is never replaced.
func (m *manualIndex) replaces(order *control.Order, e *control.Listed) bool {
	return e.Origin == m.node && e.Prefix == order.Prefix && e.Kind == order.Kind
}

// isBanReason reports whether a block with the given reason is a fail2ban ban.
func isBanReason(reason string) bool { return strings.HasPrefix(reason, control.BanReasonPrefix) }

// overriddenExemption returns an allowlist entry or an unblock that a block would override, or nil. An unblock counts
// during its grace period, and while it is an exception.
func (m *manualIndex) overriddenExemption(order *control.Order) *control.Listed {
	if order.Kind != block.Block {
		return nil
	}

	// If the same block is in effect, it has already overridden the entries that cover it. Nor does anything change if
	// it is overridden and stays so.
	isRepeated := func(e *control.Listed) bool {
		return repeatsBlock(order, e) && (e.Effective || e.Overridden && m.staysOverridden(order.Prefix))
	}
	entries := append(m.covering(order.Prefix), m.covering(untranslate(order.Prefix))...)
	if slices.ContainsFunc(entries, isRepeated) {
		entries = nil
	}

	// A narrower allowlist entry takes precedence over the block, but a narrower unblock does not.
	for _, e := range m.inside(order.Prefix) {
		if e.Kind == block.Clear && !m.repeated[e.Prefix] {
			entries = append(entries, e)
		}
	}

	for _, e := range entries {
		inGracePeriod := e.Kind == block.Clear && e.Until.After(m.now)
		if e.Ignored == "" && (e.Kind == block.Allow || e.Exception || inGracePeriod) {
			return e
		}
	}
	return nil
}

// staysOverridden reports whether repeatOverridingAllows will put an allowlist entry after the imported block of p.
func (m *manualIndex) staysOverridden(p netip.Prefix) bool {
	return m.overridden[p] && (m.allowed[p] || m.allowed[untranslate(p)])
}

// repeatsBlock reports whether e is a block to which an order adds neither addresses, ports nor time.
func repeatsBlock(order *control.Order, e *control.Listed) bool {
	hasSameReach := e.Prefix == order.Prefix && e.Scope == cmp.Or(order.Scope, block.Manual.Scope())
	return e.Kind == block.Block && hasSameReach && !endsBefore(e.Until, order.Until)
}

// inherit gives an order the reason and author of the operator's entry that it replaces. Those of a ban are not kept,
// because fail2ban would then end the imported block. The order also gets the expiry of an operator's entry for its
// prefix, on any node, if that is later.
func (m *manualIndex) inherit(order *control.Order) {
	for _, e := range m.covering(order.Prefix) {
		if e.Prefix != order.Prefix || e.Kind != order.Kind || e.Ignored != "" {
			continue
		}

		switch {
		case !m.replaces(order, e) || isBanReason(e.Reason):
			// The order keeps its own reason and author.
		case order.Kind == block.Block && isBanReason(order.Reason):
			// With the jail's reason, an unban would end the block, even if it was imported or had no reason.
			order.Reason = e.Reason
			order.By = e.By
		case !e.IsImported():
			order.Reason = cmp.Or(e.Reason, order.Reason)
			order.By = cmp.Or(e.By, order.By)
		}

		if !e.IsImported() && endsBefore(order.Until, e.Until) {
			order.Until = e.Until // an allowlist entry is permanent by default
		}
	}
}

// endsBefore compares two expiry times, of which the zero time means never.
func endsBefore(a, b time.Time) bool { return !a.IsZero() && (b.IsZero() || a.Before(b)) }

// excludePrefixes splits an order into orders for its addresses outside the excluded prefixes.
func excludePrefixes(order *control.Order, excluded []netip.Prefix) (parts []*control.Order) {
	var builder netipx.IPSetBuilder
	builder.AddPrefix(order.Prefix)
	for _, p := range excluded {
		builder.RemovePrefix(p)
	}

	rest, _ := builder.IPSet() // all prefixes are valid
	for _, p := range rest.Prefixes() {
		part := *order
		part.Prefix = p
		parts = append(parts, &part)
	}
	return parts
}
