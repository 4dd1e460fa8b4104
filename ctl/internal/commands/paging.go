package commands

import (
	"context"
	"net/url"
	"slices"
	"strconv"

	"github.com/mxshield/mxshield/agent/control"
)

// This file reads long lists from the agent in parts, so that neither side has all of it in memory.

// partRows is how many entries a part has: a few megabytes.
var partRows = 10_000

// listed says how much of a list there was.
type listed struct {
	listed, leftOut int
	old             bool // the agent cannot give the rest
}

// entries reads what q asks for, the newest first, and calls each with part after part. limit 0 is no limit.
func (a *agentClient) entries(ctx context.Context, q url.Values, limit int, each func([]control.Listed) error) (sum listed, err error) {
	for q.Del("after"); ; {
		n := partRows
		if limit != 0 {
			n = min(n, limit-sum.listed)
		}
		q.Set("limit", strconv.Itoa(n))
		var l control.List
		if err := a.get(ctx, "/v1/list", q, &l); err != nil {
			return sum, err
		}
		if err := each(l.Entries); err != nil {
			return sum, err
		}
		if !q.Has("after") { // the answers for later parts do not count the rest
			sum.leftOut = l.Total
		}
		sum.listed += len(l.Entries)
		sum.leftOut -= len(l.Entries)
		switch {
		case l.Total <= len(l.Entries):
			sum.leftOut = 0
			return sum, nil
		case sum.listed == limit:
			sum.leftOut = max(sum.leftOut, 1)
			return sum, nil
		case l.Next == "":
			sum.old = true
			return sum, nil
		}
		q.Set("after", l.Next)
	}
}

// sortedEntries is entries in another order, nil for none. It has limit entries in memory, and all if there is no limit.
func (a *agentClient) sortedEntries(ctx context.Context, q url.Values, limit int, less func(a, b control.Listed) int, each func([]control.Listed) error) (listed, error) {
	if less == nil || limit < 0 { // which the agent refuses
		return a.entries(ctx, q, limit, each)
	}
	var first []control.Listed
	cut := func() {
		slices.SortStableFunc(first, less)
		if limit > 0 && len(first) > limit {
			first = first[:limit]
		}
	}
	sum, err := a.entries(ctx, q, 0, func(part []control.Listed) error {
		if first = append(first, part...); limit > 0 {
			cut()
		}
		return nil
	})
	if err != nil {
		return sum, err
	}
	cut()
	sum.leftOut += sum.listed - len(first)
	sum.listed = len(first)
	return sum, each(first)
}
