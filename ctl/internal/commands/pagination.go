package commands

import (
	"context"
	"net/url"
	"slices"
	"strconv"

	"github.com/mxshield/mxshield/agent/control"
)

// This file fetches long lists from the agent in pages, so that neither side holds the whole list in memory.

// entriesPerPage is the number of entries fetched per request, which amounts to a few megabytes.
var entriesPerPage = 10_000

// noLimit is the limit that selects all entries of a list.
const noLimit = 0

// listSummary counts the entries of a list that were returned and those that were omitted.
type listSummary struct {
	returnedCount, omittedCount int
	agentTooOld                 bool // whether the agent is too old to return further pages
}

// fetchEntries fetches up to limit entries that match query, newest first, and passes every page to the callback.
func (a *agentClient) fetchEntries(
	ctx context.Context, query url.Values, limit int, each func([]control.Listed) error,
) (sum listSummary, err error) {
	for {
		pageSize := entriesPerPage
		if limit != noLimit {
			pageSize = min(pageSize, limit-sum.returnedCount)
		}
		query.Set("limit", strconv.Itoa(pageSize))

		var page control.List
		if err := a.get(ctx, "/v1/list", query, &page); err != nil {
			return sum, err
		}
		if err := each(page.Entries); err != nil {
			return sum, err
		}

		if !query.Has("after") { // Only the first page reports the total count.
			sum.omittedCount = page.Total
		}
		sum.returnedCount += len(page.Entries)
		sum.omittedCount -= len(page.Entries)

		switch {
		case page.Total <= len(page.Entries):
			sum.omittedCount = 0
			return sum, nil
		case sum.returnedCount == limit:
			sum.omittedCount = max(sum.omittedCount, 1)
			return sum, nil
		case page.Next == "":
			sum.agentTooOld = true
			return sum, nil
		}
		query.Set("after", page.Next)
	}
}

// fetchSortedEntries is like fetchEntries, but sorts the entries if compare is not nil, and selects entries if keep is
// not nil. Between pages it keeps at most limit entries in memory, or all of them if there is no limit.
func (a *agentClient) fetchSortedEntries(
	ctx context.Context, query url.Values, limit int,
	compare func(a, b control.Listed) int, keep func(*control.Listed) bool, each func([]control.Listed) error,
) (listSummary, error) {
	isAgentOrder := compare == nil && keep == nil
	if isAgentOrder || limit < 0 { // The agent reports a negative limit as an error.
		return a.fetchEntries(ctx, query, limit, each)
	}

	total := 0
	var kept []control.Listed
	sortAndTruncate := func() {
		if compare != nil {
			slices.SortStableFunc(kept, compare)
		}
		if limit > 0 && len(kept) > limit {
			kept = kept[:limit]
		}
	}

	sum, err := a.fetchEntries(ctx, query, noLimit, func(page []control.Listed) error {
		page = slices.DeleteFunc(page, func(e control.Listed) bool { return keep != nil && !keep(&e) })
		total += len(page)
		kept = append(kept, page...)
		if limit > 0 {
			sortAndTruncate()
		}
		return nil
	})
	if err != nil {
		return sum, err
	}

	sortAndTruncate()
	sum.omittedCount += total - len(kept)
	sum.returnedCount = len(kept)
	return sum, each(kept)
}
