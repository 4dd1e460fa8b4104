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

// listSummary counts the entries of a list that were returned and those that were omitted.
type listSummary struct {
	returnedCount, omittedCount int
	agentTooOld                 bool // whether the agent is too old to return further pages
}

// fetchEntries fetches the entries that match q, newest first, and passes every page to the callback. A limit of 0
// means no limit.
func (a *agentClient) fetchEntries(ctx context.Context, q url.Values, limit int, each func([]control.Listed) error) (sum listSummary, err error) {
	for q.Del("after"); ; {
		n := entriesPerPage
		if limit != 0 {
			n = min(n, limit-sum.returnedCount)
		}
		q.Set("limit", strconv.Itoa(n))
		var l control.List
		if err := a.get(ctx, "/v1/list", q, &l); err != nil {
			return sum, err
		}
		if err := each(l.Entries); err != nil {
			return sum, err
		}
		if !q.Has("after") { // Only the first page reports the total count.
			sum.omittedCount = l.Total
		}
		sum.returnedCount += len(l.Entries)
		sum.omittedCount -= len(l.Entries)
		switch {
		case l.Total <= len(l.Entries):
			sum.omittedCount = 0
			return sum, nil
		case sum.returnedCount == limit:
			sum.omittedCount = max(sum.omittedCount, 1)
			return sum, nil
		case l.Next == "":
			sum.agentTooOld = true
			return sum, nil
		}
		q.Set("after", l.Next)
	}
}

// fetchSortedEntries is like fetchEntries, but sorts the entries if less is not nil, and selects entries if keep is not
// nil. Between pages it keeps at most limit entries in memory, or all of them if there is no limit.
func (a *agentClient) fetchSortedEntries(
	ctx context.Context, q url.Values, limit int, less func(a, b control.Listed) int, keep func(*control.Listed) bool, each func([]control.Listed) error,
) (listSummary, error) {
	if less == nil && keep == nil || limit < 0 { // The agent reports a negative limit as an error.
		return a.fetchEntries(ctx, q, limit, each)
	}
	total := 0
	var first []control.Listed
	cut := func() {
		if less != nil {
			slices.SortStableFunc(first, less)
		}
		if limit > 0 && len(first) > limit {
			first = first[:limit]
		}
	}
	sum, err := a.fetchEntries(ctx, q, 0, func(part []control.Listed) error {
		part = slices.DeleteFunc(part, func(e control.Listed) bool { return keep != nil && !keep(&e) })
		total += len(part)
		first = append(first, part...)
		if limit > 0 {
			cut()
		}
		return nil
	})
	if err != nil {
		return sum, err
	}
	cut()
	sum.omittedCount += total - len(first)
	sum.returnedCount = len(first)
	return sum, each(first)
}
