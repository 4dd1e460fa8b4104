package control

import (
	"fmt"
	"iter"
	"math"
	"net/netip"
	"net/url"
	"slices"

	"github.com/mxshield/mxshield/agent/block"
)

// These are the sort orders of GET /v1/list. Entries that an order ranks equally are listed newest first.
const (
	SortSince      = "since"      // newest first
	SortUntil      = "until"      // earliest expiry first
	SortDrops      = "drops"      // most dropped packets first
	SortEvents     = "events"     // most log events first
	SortPrefix     = "prefix"     // by address, IPv4 first
	SortLegitimate = "legitimate" // clients that may be legitimate first; only for known clients
)

// ListColumns holds the sort orders that apply to every list.
var ListColumns = []string{SortDrops, SortEvents, SortPrefix, SortSince, SortUntil}

// ListOptions holds the parameters of GET /v1/list that the block table cannot apply by itself.
type ListOptions struct {
	Sort  string // sort order; empty means SortSince
	Known bool   // whether to list only the clients with accepted mail or logins
}

// IsPaged reports whether a list with these options has a cursor for its next page. Other lists have a single page,
// because an entry could move past the cursor between two requests, as when it drops more packets.
func (o ListOptions) IsPaged() bool { return !o.Known && (o.Sort == "" || o.Sort == SortSince) }

// Selector returns the selector for o.Sort. dropCounts returns the number of dropped packets for each prefix.
func (o ListOptions) Selector(dropCounts func([]netip.Prefix) []uint64) block.Selector {
	switch o.Sort {
	case SortUntil:
		return block.Selector{Order: block.ByUntil}
	case SortEvents:
		return block.Selector{Order: block.ByHits}
	case SortPrefix:
		return block.Selector{Order: block.ByPrefix}
	case SortDrops:
		return block.Selector{Refine: rankByDrops(dropCounts)}
	}
	return block.Selector{}
}

// rankByDrops returns a function that gives the lowest ranks to the matches with the most dropped packets.
func rankByDrops(dropCounts func([]netip.Prefix) []uint64) func([]block.Match) []block.Match {
	var prefixes []netip.Prefix
	return func(matches []block.Match) []block.Match {
		prefixes = prefixes[:0]
		for i := range matches {
			prefixes = append(prefixes, matches[i].Prefix())
		}
		for i, drops := range dropCounts(prefixes) {
			matches[i].Rank = math.MaxUint64 - drops
		}
		return matches
	}
}

// parseListOptions parses parameters such as known=1&sort=drops.
func parseListOptions(params url.Values) (ListOptions, error) {
	options := ListOptions{Sort: params.Get("sort"), Known: params.Get("known") == "1"}

	isColumn := options.Sort == "" || slices.Contains(ListColumns, options.Sort)
	isKnownOrder := options.Known && options.Sort == SortLegitimate
	if !isColumn && !isKnownOrder {
		return options, badRequest(fmt.Sprintf("unknown sort order %.40q", options.Sort),
			"use since, until, drops, events or prefix; with known=1, also legitimate")
	}
	if options.Known && params.Get("brief") == "1" {
		return options, badRequest("brief cannot be combined with known", "")
	}
	if !options.IsPaged() && params.Get("after") != "" {
		return options, badRequest("after cannot be combined with sort or known", "use a higher limit")
	}
	return options, nil
}

// listBatchSize is the number of entries that are completed at a time. The block table is locked meanwhile.
const listBatchSize = 10_000

// A listStream is a List whose entries are produced in batches, while the response is being sent.
type listStream struct {
	batches iter.Seq[[]Listed]
	leftOut int
	next    block.Cursor // zero if there is no next page
}

// selectList returns a list of any length and order. It holds only one batch of complete entries at a time.
func selectList(agent OfflineAgent, query block.Query, options ListOptions) (*listStream, error) {
	limit := query.Limit
	if options.Sort == SortLegitimate { // only the complete entries tell which are first
		query.Limit = 0
	}
	selection, err := agent.Select(query, options)
	if err != nil {
		return nil, err
	}

	stream := &listStream{batches: completeEntries(agent, query, selection, options.Known)}
	if options.Sort == SortLegitimate {
		selection.Matches = legitimateFirst(selection.Matches, stream.batches)
		if limit > 0 {
			selection.Matches = selection.Matches[:min(limit, len(selection.Matches))]
		}
	}

	stream.leftOut = selection.Total - len(selection.Matches)
	if stream.leftOut > 0 && options.IsPaged() {
		stream.next = selection.Cursor(&selection.Matches[len(selection.Matches)-1])
	}
	return stream, nil
}

// completeEntries iterates over the entries of a selection in batches.
func completeEntries(
	agent OfflineAgent, query block.Query, selection *block.Selection, onlyKnown bool,
) iter.Seq[[]Listed] {
	return func(yield func([]Listed) bool) {
		for batch := range selection.Batches(listBatchSize) {
			query.Selected = batch
			entries := agent.List(query).Entries
			if onlyKnown { // a client may have been forgotten since it was selected
				entries = slices.DeleteFunc(entries, func(e Listed) bool { return e.Activity == nil })
			}
			if !yield(entries) {
				return
			}
		}
	}
}

// legitimateFirst moves the matches whose clients may be legitimate before the others. batches yields their entries.
func legitimateFirst(matches []block.Match, batches iter.Seq[[]Listed]) []block.Match {
	mayBeLegitimate := map[netip.Prefix]bool{}
	for entries := range batches {
		for i := range entries {
			if entries[i].Activity.MayBeLegitimate {
				mayBeLegitimate[entries[i].Prefix] = true
			}
		}
	}

	var first, others []block.Match
	for _, m := range matches {
		if mayBeLegitimate[m.Prefix()] {
			first = append(first, m)
		} else {
			others = append(others, m)
		}
	}
	return append(first, others...)
}
