package commands

import (
	"cmp"
	"net/netip"
	"regexp"
	"slices"

	"github.com/gaissmai/bart"
	"go4.org/netipx"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
)

// keepManualBlocks returns the orders of an import without those that would weaken a block among the existing manual
// entries, and the prefixes of those blocks. An unblock still applies to its addresses outside them.
func keepManualBlocks(orders []*control.Order, existing []control.Listed) (safe []*control.Order, kept []netip.Prefix) {
	existing = omitImported(existing, orders)

	var index manualIndex
	for i := range existing {
		index.add(&existing[i])
	}

	for _, order := range orders {
		var conflicts []netip.Prefix
		for _, b := range index.affectedBlocks(order) {
			if weakens(order, b) {
				conflicts = append(conflicts, b.Prefix)
			} else if b.Prefix == order.Prefix {
				order.Reason = cmp.Or(b.Reason, order.Reason)
			}
		}

		kept = append(kept, conflicts...)
		if len(conflicts) == 0 {
			safe = append(safe, order)
		} else if order.Kind == block.Clear {
			safe = append(safe, excludePrefixes(order, conflicts)...)
		}
	}

	slices.SortFunc(kept, netip.Prefix.Compare)
	return safe, slices.Compact(kept)
}

// generatedReason matches the reasons that export and import give to a block, such as "unknown-recipient 10x".
var generatedReason = regexp.MustCompile(`^imported: |^[a-z-]+ \d+x(, |$)|^\d+ offending hosts|^guessed-account$`)

// omitImported removes the blocks that come from an earlier import, so that a newer export can still unblock or
// allowlist their clients. Such a block expires and has a generated reason, or is also among the orders.
func omitImported(existing []control.Listed, orders []*control.Order) []control.Listed {
	inFile := map[netip.Prefix]*control.Order{}
	for _, order := range orders {
		if order.Kind == block.Block {
			inFile[order.Prefix] = order
		}
	}

	return slices.DeleteFunc(existing, func(e control.Listed) bool {
		order := inFile[e.Prefix]
		isInFile := order != nil && e.Reason != "" && order.Reason == e.Reason && !weakens(order, &e)
		hasGeneratedReason := generatedReason.MatchString(e.Reason)
		return e.Kind == block.Block && (isInFile || hasGeneratedReason && !e.Until.IsZero())
	})
}

type manualIndex struct {
	bart.Table[[]*control.Listed]
	translated bart.Table[[]*control.Listed] // entries for clients behind NAT64, by their IPv4 address
}

func (m *manualIndex) add(e *control.Listed) {
	entries, _ := m.Get(e.Prefix)
	m.Insert(e.Prefix, append(entries, e))

	// Among IPv6 addresses, only a translated one is a source by itself.
	if a := e.Prefix.Addr(); a.Is6() && block.SourceOf(a, block.SourceBits6).IsSingleIP() {
		ipv4 := netip.PrefixFrom(netip.AddrFrom4([4]byte(a.AsSlice()[12:])), 32)
		entries, _ = m.translated.Get(ipv4)
		m.translated.Insert(ipv4, append(entries, e))
	}
}

// affectedBlocks returns the blocks over which an order would take precedence: those that cover its prefix, for an
// unblock also those inside it, and for an allowlist entry also those of its NAT64 forms.
func (m *manualIndex) affectedBlocks(order *control.Order) (blocks []*control.Listed) {
	minBits := block.MinBits6
	if order.Prefix.Addr().Is4() {
		minBits = block.MinBits4
	}
	if order.Prefix.Bits() < minBits || order.Prefix != order.Prefix.Masked() {
		return nil // the agent rejects the order
	}

	add := func(entries []*control.Listed, overlap netip.Prefix) {
		for _, e := range entries {
			if e.Kind == block.Block && !m.isUnblocked(e, overlap) {
				blocks = append(blocks, e)
			}
		}
	}
	for _, entries := range m.Supernets(order.Prefix) {
		add(entries, order.Prefix)
	}
	if order.Kind == block.Clear {
		for inner, entries := range m.Subnets(order.Prefix) {
			add(entries, inner)
		}
	}
	if order.Kind == block.Allow {
		entries, _ := m.translated.Get(order.Prefix)
		for _, e := range entries {
			add([]*control.Listed{e}, e.Prefix)
		}
	}
	return blocks
}

// isUnblocked reports whether the block b is already canceled for all of p.
func (m *manualIndex) isUnblocked(b *control.Listed, p netip.Prefix) bool {
	for _, entries := range m.Supernets(p) {
		for _, e := range entries {
			if e.Ignored == "" && e.Cancels(&b.Entry) {
				return true
			}
		}
	}
	return false
}

// weakens reports whether an order that takes precedence over the block b would open a port, or end b sooner.
func weakens(order *control.Order, b *control.Listed) bool {
	opensPorts := order.Kind != block.Block || b.Scope&^cmp.Or(order.Scope, block.Manual.Scope()) != 0
	endsSooner := !order.Until.IsZero() && (b.Until.IsZero() || order.Until.Before(b.Until))
	return opensPorts || endsSooner && order.Prefix == b.Prefix
}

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
