package control

import (
	"errors"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// fakeWatchAgent is a WatchAgent backed by a real block table.
type fakeWatchAgent struct {
	fakeAgent
	table *block.Table
}

func (a *fakeWatchAgent) Watch(after string) (w WatchResponse, more <-chan struct{}) {
	list, place, more := a.table.Watch(after, 10, time.Now())
	w.Place = place
	for _, c := range list {
		row := Change{What: c.What, Place: c.Place}
		if c.Entry.Prefix.IsValid() {
			row.Listed = &Listed{Listed: block.Listed{Entry: c.Entry}, By: "anna"}
		}
		w.Changes = append(w.Changes, row)
	}
	return w, more
}

// TestWatchSocketIsReadOnlyAndHidesOperators checks that a watcher is notified of a manual block at once, without its
// author or reason, and that all other requests are forbidden.
func TestWatchSocketIsReadOnlyAndHidesOperators(t *testing.T) {
	a := &fakeWatchAgent{table: block.New(block.Options{Origin: "mx1"})}
	c := serveAt(t, a, WatchSocket, "watch.sock")
	var w WatchResponse
	what := func(after, wait string) (list []block.ChangeKind) {
		t.Helper()
		w = WatchResponse{}
		if err := c.Get(t.Context(), "/v1/watch", url.Values{"after": {after}, "wait": {wait}}, &w); err != nil {
			t.Fatal(err)
		}
		for _, c := range w.Changes {
			list = append(list, c.What)
		}
		return list
	}
	if got := what("", ""); !slices.Equal(got, []block.ChangeKind{block.WatchAll, block.WatchNow}) {
		t.Errorf("%v", got)
	}
	if got := what(w.Place, "0"); len(got) != 0 {
		t.Errorf("%v", got)
	}
	place := w.Place
	done := make(chan error, 1)
	go func() {
		_, err := a.table.Apply(block.Entry{
			Prefix: netip.MustParsePrefix("192.0.2.7/32"),
			Kind:   block.Block,
			Cause:  block.Manual,
			Scope:  block.ScopeAll,
			Reason: "ticket 4711",
		}, time.Now())
		done <- err
	}()
	if got := what(place, "50"); !slices.Equal(got, []block.ChangeKind{block.WatchBlock, block.WatchNow}) {
		t.Fatalf("%v", got)
	}
	if err := <-done; err != nil {
		t.Error(err)
	}
	if e := w.Changes[0].Listed; e.Prefix.String() != "192.0.2.7/32" || e.Reason != "" || e.By != "" {
		t.Errorf("%+v", e)
	}
	forbidden := func(what string, err error) {
		t.Helper()
		var e *Error
		if !errors.As(err, &e) || e.Status != http.StatusForbidden || len(a.calls) > 0 {
			t.Errorf("%s: %v, agent calls %q", what, err, a.calls)
		}
	}
	for _, path := range []string{"/v1/status", "/v1/list", "/v1/why", "/v1/accounts", "/v1/history", "/v1/watch/", "/v1/nothing"} {
		forbidden(path, c.Get(t.Context(), path, url.Values{"prefix": {"192.0.2.7"}}, new(any)))
	}
	forbidden("unblock", c.Post(t.Context(), "/v1/unblock", UnblockRequest{Prefixes: []string{"192.0.2.7"}}, new(any)))
	forbidden("watch by post", c.Post(t.Context(), "/v1/watch", struct{}{}, new(any)))
	for _, wait := range []string{"51", "-1", "x", strings.Repeat("9", 30)} {
		var e *Error
		if err := c.Get(t.Context(), "/v1/watch", url.Values{"wait": {wait}}, new(any)); !errors.As(err, &e) || e.Status != http.StatusBadRequest {
			t.Errorf("wait %s: %v", wait, err)
		}
	}
}
