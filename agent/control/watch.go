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

// A WatchAgent is an [Agent] that tells what changes in the block table.
type WatchAgent interface {
	// Watch does what [block.Table.Watch] does.
	Watch(after string) (w Watched, more <-chan struct{})
}

// Watched is the answer to GET /v1/watch. Pass Place as "after" to go on.
type Watched struct {
	Changes []Change  `json:"changes"`
	Place   string    `json:"place"`
	Now     time.Time `json:"now"`
}

// Change is a [block.Change]. The entry has the fields that list gives it.
type Change struct {
	What  block.What `json:"what"`
	Place string     `json:"place"`
	At    time.Time  `json:"at"`
	*Listed
	Feed *block.FeedInfo `json:"feed,omitempty"`
}

// WatchSocket is that of programs that want to know who is blocked, beside the control socket. They need no rights for that.
func WatchSocket(control string) Socket {
	return Socket{filepath.Join(filepath.Dir(control), "watch.sock"), "mxshield-watch", &watcher}
}

// watcher may watch, and does not learn what people wrote, nor who they are.
var watcher = Rights{
	requests:  []string{"GET /v1/watch", "POST /v1/watch/failure"},
	anonymous: true,
	refusal:   Error{Status: http.StatusForbidden, Text: "on this socket you may only watch", Hint: "all else takes root or a member of the group mxshield"},
}

const (
	maxWatch  = 50 * time.Second      // how long an answer to watch may wait for a change; WriteTimeout is longer
	watchRest = 20 * time.Millisecond // changes in this time share an answer
)

// watch answers when something has changed, or when the time is up.
func (s *Server) watch(mux *http.ServeMux) {
	agent, ok := s.agent.(WatchAgent)
	if !ok {
		return
	}
	mux.HandleFunc("GET /v1/watch", func(w http.ResponseWriter, r *http.Request) {
		seconds, err := strconv.Atoi("0" + r.URL.Query().Get("wait"))
		if err != nil || time.Duration(seconds)*time.Second > maxWatch {
			s.reply(w, nil, bad(fmt.Sprintf("wait %.20q is out of range", r.URL.Query().Get("wait")), fmt.Sprintf("0 to %d seconds", maxWatch/time.Second)))
			return
		}
		ctx, cancel := context.WithTimeout(r.Context(), time.Duration(seconds)*time.Second)
		defer cancel()
		if registry, ok := agent.(WatcherRegistry); ok {
			defer registry.WatchStarted(peerIn(ctx).watcher(r.URL.Query().Get("program")))()
		}
		for {
			more := s.pollWatch(ctx, w, r, agent)
			if more == nil {
				return
			}
			select {
			case <-more:
				time.Sleep(watchRest)
			case <-ctx.Done():
			}
		}
	})
}

// pollWatch replies and returns nil if there are changes, ctx has expired or the server is busy. Otherwise it returns a
// channel that signals the next change. It holds a slot for long responses only while it runs, even if the agent panics.
func (s *Server) pollWatch(ctx context.Context, w http.ResponseWriter, r *http.Request, agent WatchAgent) <-chan struct{} {
	release, err := s.turns.take(r.Context())
	if err != nil {
		s.reply(w, nil, err)
		return nil
	}
	defer release()
	v, more := agent.Watch(r.URL.Query().Get("after"))
	if len(v.Changes) == 0 && more != nil && ctx.Err() == nil {
		return more
	}
	if s.rights != nil && s.rights.anonymous {
		v.hidePeople()
	}
	s.reply(w, v, nil)
	return nil
}

// hidePeople removes who did something by hand, and what he wrote.
func (w *Watched) hidePeople() {
	for i := range w.Changes {
		if e := w.Changes[i].Listed; e != nil && !e.Automatic() {
			e.By, e.Reason = "", ""
		}
		if f := w.Changes[i].Feed; f != nil {
			f.Reason = ""
		}
	}
}
