package control

import (
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// fakeWatchAgent is an agent backed by a real block table.
type fakeWatchAgent struct {
	fakeAgent
	table *block.Table
}

func (a *fakeWatchAgent) WatchStarted(Watcher) (done func()) { return func() {} }

func (a *fakeWatchAgent) Watch(after string) (w WatchResponse, more <-chan struct{}) {
	list, place, more := a.table.Watch(after, 10, time.Now())
	w.Place = place
	for _, c := range list {
		row := Change{What: c.What, Place: c.Place}
		if c.Entry.Prefix.IsValid() {
			row.Listed = &Listed{Listed: block.Listed{Entry: c.Entry}}
		}
		w.Changes = append(w.Changes, row)
	}
	return w, more
}

// wantChanges requests the changes after a cursor, with a long poll of up to wait seconds, and checks their kinds.
func wantChanges(t *testing.T, client *Client, after, wait string, want ...block.ChangeKind) WatchResponse {
	t.Helper()
	var response WatchResponse
	params := url.Values{"after": {after}, "wait": {wait}}
	if err := client.Get(t.Context(), "/v1/watch", params, &response); err != nil {
		t.Fatalf("watch after %q: %v", after, err)
	}

	var got []block.ChangeKind
	for _, change := range response.Changes {
		got = append(got, change.What)
	}
	if !slices.Equal(got, want) {
		t.Fatalf("watch after %q = %v, want %v", after, got, want)
	}
	return response
}

// serveWatch starts a server with an empty block table on the watch socket, and returns a client for it.
func serveWatch(t *testing.T) (*fakeWatchAgent, *Client) {
	t.Helper()
	agent := &fakeWatchAgent{table: block.New(block.Options{Origin: "mx1"})}
	return agent, serveAt(t, agent, WatchSocket, "watch.sock")
}

// TestWatchSocketIsReadOnlyAndHidesOperators checks that a watcher is notified of a manual block at once, without its
// author or reason, and that all other requests are forbidden.
func TestWatchSocketIsReadOnlyAndHidesOperators(t *testing.T) {
	const noCursor, defaultWait, noWait, longestWait = "", "", "0", "50"
	agent, client := serveWatch(t)

	// The first response is a snapshot of the empty table, and nothing follows it.
	response := wantChanges(t, client, noCursor, defaultWait, block.WatchAll, block.WatchNow)
	response = wantChanges(t, client, response.Place, noWait)

	// A block ends a long poll.
	done := make(chan error, 1)
	go func() {
		_, err := agent.table.Apply(block.Entry{
			Prefix: netip.MustParsePrefix("192.0.2.7/32"),
			Kind:   block.Block,
			Cause:  block.Manual,
			Scope:  block.ScopeAll,
			Reason: "ticket 4711",
			By:     "anna",
		}, time.Now())
		done <- err
	}()
	response = wantChanges(t, client, response.Place, longestWait, block.WatchBlock, block.WatchNow)
	if err := <-done; err != nil {
		t.Fatal(err)
	}

	entry := response.Changes[0].Listed
	if entry.Prefix.String() != "192.0.2.7/32" {
		t.Errorf("changed prefix = %s, want 192.0.2.7/32", entry.Prefix)
	}
	if entry.Reason != "" || entry.By != "" {
		t.Errorf("the watcher sees the reason %q and the author %q, want neither", entry.Reason, entry.By)
	}

	// Other requests are forbidden.
	for _, path := range []string{"status", "list", "why", "accounts", "history", "watch/", "nothing"} {
		err := get(t, client, "/v1/"+path+"?prefix=192.0.2.7")
		wantForbidden(t, "GET "+path, &agent.fakeAgent, err)
	}
	for path, body := range map[string]any{
		"/v1/unblock": UnblockRequest{Prefixes: []string{"192.0.2.7"}},
		"/v1/watch":   struct{}{},
	} {
		err := client.Post(t.Context(), path, body, new(any))
		wantForbidden(t, "POST "+path, &agent.fakeAgent, err)
	}
}

func TestWatchWaitsForAtMost50Seconds(t *testing.T) {
	_, client := serveWatch(t)

	for _, wait := range []string{"51", "-1", "x", strings.Repeat("9", 30)} {
		err := get(t, client, "/v1/watch?wait="+wait)
		wantStatus(t, "watch with wait="+wait, err, http.StatusBadRequest)
	}
}
