package api

import (
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/lib/netkey"
)

// onlyKnown returns a selector like the given one that keeps only the blocks that affect known clients.
func (h *ListHandler) onlyKnown(selector block.Selector, q block.Query, now time.Time) block.Selector {
	known := h.knownPrefixes(q, now)
	rank := selector.Refine

	selector.Refine = func(matches []block.Match) []block.Match {
		matches = slices.DeleteFunc(matches, func(m block.Match) bool { return !known[m.Prefix()] })
		if rank != nil {
			return rank(matches)
		}
		return matches
	}
	return selector
}

// knownPrefixes returns the prefixes of the blocks that match q and affect known clients.
func (h *ListHandler) knownPrefixes(q block.Query, now time.Time) map[netip.Prefix]bool {
	known := map[netip.Prefix]bool{}
	if len(q.Kinds) > 0 && !slices.Contains(q.Kinds, block.Block) {
		return known
	}

	var networks netkey.PrefixSet
	examine := func(matches []block.Match) []block.Match {
		for i := range matches {
			prefix := matches[i].Prefix()
			if isNetwork(&h.opts.Block, prefix) {
				networks.Add(prefix)
			} else if h.opts.History.NeedsReview(prefix.Addr(), now) {
				known[prefix] = true
			}
		}
		return nil
	}
	h.opts.Table.Select(q, block.Selector{Refine: examine}, now)

	for network, client := range blockedSenders(&h.opts.Block, h.opts.Table, h.opts.History, &networks, now) {
		if !known[network] && h.opts.History.NeedsReview(client, now) {
			known[network] = true
		}
	}
	return known
}
