package commands

import (
	"context"
	"net/url"
	"strconv"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/hint"
)

// This file fetches lists of blocks or allowlist entries from the agent.
//
// A list of any length takes one request. The pages of the API would omit an entry that is renewed between two
// requests, because it moves ahead of the cursor. The response is received completely before it is printed, so that the
// agent never waits for the reader of the output.

// entriesPerBatch is the number of entries that are decoded and printed at a time.
var entriesPerBatch = 10_000

// noLimit is the limit that selects all entries of a list.
const noLimit = 0

// listSummary counts the entries of a list that were returned and those that were omitted.
type listSummary struct {
	returnedCount, omittedCount int
}

// fetchEntries passes all entries that match query to handleBatch, newest first. handleBatch must not retain the slice.
func (a *agentClient) fetchEntries(
	ctx context.Context, query url.Values, handleBatch func([]control.Listed) error,
) error {
	_, err := a.fetchSelectedEntries(ctx, query, noLimit, control.ListOptions{}, handleBatch)
	return err
}

// fetchSelectedEntries is like fetchEntries, but lets the agent select and sort the entries according to options, and
// fetches at most limit of them. It adds the corresponding parameters to query.
func (a *agentClient) fetchSelectedEntries(
	ctx context.Context, query url.Values, limit int, options control.ListOptions,
	handleBatch func([]control.Listed) error,
) (listSummary, error) {
	query.Set("limit", strconv.Itoa(limit))
	if !options.IsPaged() {
		query.Set("sort", options.Sort)
	}
	if options.Known {
		query.Set("known", "1")
	}

	page, err := a.fetchPage(ctx, query)
	if err != nil {
		return listSummary{}, err
	}
	if err := checkPlainPage(page, limit, options); err != nil {
		return listSummary{}, err
	}

	summary := listSummary{returnedCount: page.Count, omittedCount: page.Total - page.Count}
	return summary, page.EachBatch(entriesPerBatch, func(batch []control.Listed) error {
		a.sanitizeEntries(batch)
		return handleBatch(batch)
	})
}

// fetchPage requests a list. The request may have to wait for those of other commands.
func (a *agentClient) fetchPage(ctx context.Context, query url.Values) (*control.ListPage, error) {
	defer a.extendTimeout()()

	page := new(control.ListPage)
	return page, a.get(ctx, "/v1/list", query, page)
}

// checkPlainPage returns an error if an agent of another version may have ignored the options, or has cut the list
// short at the maximum size of a page in JSON.
func checkPlainPage(page *control.ListPage, limit int, options control.ListOptions) error {
	const help = restartAgentHint + " to complete an upgrade"

	switch {
	case !page.IsPlain:
		return nil
	case !options.IsPaged():
		return hint.New(help, "--sort and --known require an agent of the same version as mxshieldctl")
	case page.Next != "" && page.Count != limit:
		return hint.New(help, "a list of more than %d entries requires an agent of the same version as mxshieldctl",
			page.Count)
	}
	return nil
}
