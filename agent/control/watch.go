package control

import (
	"context"
	"fmt"
	"net/http"
	"path/filepath"
	"strconv"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// A WatchAgent is an [Agent] that reports changes to the block table.
type WatchAgent interface {
	// Watch returns the changes that follow a cursor, like [block.Table.Watch].
	Watch(after string) (w WatchResponse, more <-chan struct{})
}

// WatchResponse is the response to GET /v1/watch. To continue watching, pass its Place field as the "after" parameter.
type WatchResponse struct {
	Changes []Change  `json:"changes"` // changes after the cursor, in the order in which to apply them
	Place   string    `json:"place"`   // cursor at which to continue watching
	Now     time.Time `json:"now"`     // time of the response, by the agent's clock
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

// WatchSocket returns the socket for unprivileged programs that follow the block table. It is in the same directory as
// the control socket.
func WatchSocket(control string) Socket {
	return Socket{filepath.Join(filepath.Dir(control), "watch.sock"), "mxshield-watch", &watcherRights}
}

// watcherRights permits only watching, and hides the names and comments of operators.
var watcherRights = Rights{
	routes:        []string{"GET /v1/watch", "POST /v1/watch/failure"},
	hideOperators: true,
	deniedErr:     Error{Status: http.StatusForbidden, Text: "permission denied: this socket only serves `mxshieldctl watch`", Hint: "run other commands as root or as a member of the group mxshield"},
}

const (
	maxWatchWait    = 50 * time.Second      // longest long-poll wait; less than the server's WriteTimeout
	watchBatchDelay = 20 * time.Millisecond // changes within this delay are sent in one response
)

// registerWatchRoute adds GET /v1/watch, a long poll that returns when something changes or the wait time elapses.
func (s *Server) registerWatchRoute(mux *http.ServeMux) {
	agent, ok := s.agent.(WatchAgent)
	if !ok {
		return
	}
	mux.HandleFunc("GET /v1/watch", func(w http.ResponseWriter, r *http.Request) {
		seconds, err := strconv.Atoi("0" + r.URL.Query().Get("wait"))
		if err != nil || time.Duration(seconds)*time.Second > maxWatchWait {
			s.reply(w, nil, badRequest(fmt.Sprintf("wait %.20q is out of range", r.URL.Query().Get("wait")), fmt.Sprintf("use 0 to %d seconds", maxWatchWait/time.Second)))
			return
		}
		ctx, cancel := context.WithTimeout(r.Context(), time.Duration(seconds)*time.Second)
		defer cancel()
		if registry, ok := agent.(WatcherRegistry); ok {
			defer registry.WatchStarted(credsFromContext(ctx).newWatcher(r.URL.Query().Get("program")))()
		}
		for {
			more := s.pollWatch(ctx, w, r, agent)
			if more == nil {
				return
			}
			select {
			case <-more:
				time.Sleep(watchBatchDelay)
			case <-ctx.Done():
			}
		}
	})
}

// pollWatch checks once for changes to the block table. It sends a response and returns nil if there are changes, ctx
// has expired or the server is busy. Otherwise it returns a channel that signals the next change. It occupies a slot
// for large responses only while it runs, so waiting clients hold none.
func (s *Server) pollWatch(ctx context.Context, w http.ResponseWriter, r *http.Request, agent WatchAgent) <-chan struct{} {
	release, err := s.limiter.acquire(r.Context())
	if err != nil {
		s.reply(w, nil, err)
		return nil
	}
	defer release()
	v, more := agent.Watch(r.URL.Query().Get("after"))
	if len(v.Changes) == 0 && more != nil && ctx.Err() == nil {
		return more
	}
	if s.rights != nil && s.rights.hideOperators {
		v.redactOperators()
	}
	s.reply(w, v, nil)
	return nil
}

// redactOperators removes the author and reason from manual entries, and the reason from feeds.
func (w *WatchResponse) redactOperators() {
	for i := range w.Changes {
		if e := w.Changes[i].Listed; e != nil && !e.Automatic() {
			e.By = ""
			e.Reason = ""
		}
		if f := w.Changes[i].Feed; f != nil {
			f.Reason = ""
		}
	}
}
