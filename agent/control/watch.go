package control

import (
	"context"
	"fmt"
	"net/netip"
	"strconv"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// Other programs can keep a copy of the block table. Such a client first receives a snapshot and a cursor. It passes
// the cursor in its next request, which waits until something has changed, and returns the changes with a new cursor.

// WatchResponse is the response to GET /v1/watch. To continue watching, pass its Place field as the "after" parameter.
type WatchResponse struct {
	Changes []Change  `json:"changes"` // changes after the cursor, in the order in which to apply them
	Place   string    `json:"place"`   // cursor at which to continue watching
	Now     time.Time `json:"now"`     // time of the response, by the agent's clock

	Ports *WatchPorts `json:"ports,omitempty"` // where the blocks apply; present in each response that has WatchAll
}

// WatchPorts holds the settings that a firewall needs to apply blocks as the agent does.
type WatchPorts struct {
	MX     []uint16       `json:"mx"`               // ports that every block closes
	Exempt []netip.Prefix `json:"exempt,omitempty"` // local addresses to which no block applies
}

// Change is the JSON form of a [block.Change]. Its entry has the same fields as in a /v1/list response.
type Change struct {
	// What is WatchBlock, WatchAllow or WatchClear for the new state of a prefix, WatchFeed if a feed changed, WatchAll
	// if the caller must discard its state because a snapshot follows, or WatchNow once the caller has caught up.
	What  block.ChangeKind `json:"what"`
	Place string           `json:"place"` // cursor at which to resume after this change
	At    time.Time        `json:"at"`    // time of the change
	*Listed
	Feed *block.FeedInfo `json:"feed,omitempty"` // for WatchFeed, the feed that was loaded, replaced or removed
}

const (
	maxWatchWait    = 50 * time.Second      // longest long-poll wait
	watchBatchDelay = 20 * time.Millisecond // changes within this delay are sent in one response
)

// handleWatch serves a long poll, which returns when something changes or the wait time elapses.
func handleWatch(agent Agent, r *request) {
	params := r.URL.Query()
	text := params.Get("wait")
	seconds, err := strconv.Atoi("0" + text) // the "0" permits an empty value and rules out a sign
	wait := time.Duration(seconds) * time.Second
	if err != nil || wait > maxWatchWait {
		r.reply(nil, badRequest(fmt.Sprintf("wait %.20q is out of range", text),
			fmt.Sprintf("use 0 to %d seconds", maxWatchWait/time.Second)))
		return
	}

	ctx, cancel := context.WithTimeout(r.Context(), wait)
	defer cancel()
	done := agent.WatchStarted(r.creds().newWatcher(params.Get("program")))
	defer done()

	for {
		more, replied := replyIfReady(ctx, agent, r)
		if replied {
			return
		}

		select {
		case <-more:
			time.Sleep(watchBatchDelay)
		case <-ctx.Done(): // the next call replies even if nothing has changed
		}
	}
}

// replyIfReady checks once for changes to the block table. It sends the response if there are changes, ctx has expired
// or the server is busy. Otherwise it returns a channel that signals the next change.
//
// A snapshot is large, so replyIfReady takes a slot for large responses. It frees the slot before its caller waits.
func replyIfReady(ctx context.Context, agent Agent, r *request) (more <-chan struct{}, replied bool) {
	release, err := r.server.limiter.acquire(r.Context())
	if err != nil {
		r.reply(nil, err)
		return nil, true
	}
	defer release()

	response, more := agent.Watch(r.URL.Query().Get("after"))
	if len(response.Changes) == 0 && more != nil && ctx.Err() == nil {
		return more, false
	}

	if r.server.rights.has(watcher) {
		response.redactOperators()
	}
	r.reply(response, nil)
	return nil, true
}

// redactOperators removes the author and reason from manual entries, and the reason from feeds.
func (w *WatchResponse) redactOperators() {
	for _, change := range w.Changes {
		if entry := change.Listed; entry != nil && !entry.Automatic() {
			entry.By = ""
			entry.Reason = ""
		}
		if change.Feed != nil {
			change.Feed.Reason = ""
		}
	}
}
