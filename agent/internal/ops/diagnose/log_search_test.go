package diagnose

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/logs/logsearch"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// fakePeers maps the name of a peer to its response. The responses "old" and "hang" simulate failures.
type fakePeers map[string]string

func (f fakePeers) PeerNames() []string { return slices.Sorted(maps.Keys(f)) }

func (f fakePeers) Query(ctx context.Context, peer string, request []byte) ([]byte, error) {
	switch {
	case strings.Contains(string(request), "joe"):
		return nil, errors.New("the local part was sent")
	case f[peer] == "old":
		return nil, errors.New("the peer runs an older release")
	case f[peer] == "hang":
		<-ctx.Done()
		return nil, ctx.Err()
	}
	return []byte(f[peer]), nil
}

func TestDiagnoseSearchesPeerLogs(t *testing.T) {
	const (
		blocked  = `{"events": [{"source": "192.0.2.20", "time": "2026-12-23T08:00:00Z", "kind": "unknown_recipient"}], "whole": true}`
		accepted = `{"events": [{"source": "198.51.100.7", "time": "2026-12-23T08:00:00Z", "kind": "delivered", "accepted": true}], "whole": true}`
		rejected = `{"events": [{"source": "198.51.100.7", "time": "2026-12-23T08:00:00Z", "kind": "greylisted"},
			{"source": "192.0.2.99", "time": "2026-12-23T08:05:00Z", "kind": "spam_reject"}], "whole": true}`
	)
	for _, c := range []struct {
		text   string
		peers  fakePeers
		result control.AskResult
		words  string
		note   string
	}{
		{"joe@nospf.example", fakePeers{"mx2": blocked, "mx3": "{}"}, control.ResultBlocked, "192.0.2.20", ""},
		{"joe@friend.example", fakePeers{"mx2": accepted}, control.ResultFree, "the most recent message from friend.example was accepted", ""},
		// A forger's later event must not hide the greylisting.
		{"friend.example", fakePeers{"mx2": rejected}, control.ResultRefused, "greylisting", ""},
		{"friend.example", fakePeers{"mx2": blocked}, control.ResultFree, "is not blocked", "probably forged"},
		{"friend.example", fakePeers{"mx2": "old", "mx3": "old"}, control.ResultFree, "The logs on mx2, mx3 were not searched", "older release"},
		{"nospf.example", fakePeers{"mx2": "hang"}, control.ResultUnclear, "The logs on mx2 were not searched", "request timed out"},
		{"nospf.example", fakePeers{"mx2": `{"events": 1}`}, control.ResultUnclear, "The logs on mx2 were not searched", "malformed"},
		{"nospf.example", fakePeers{"mx2": `{"events": [{"source": ""}]}`}, control.ResultUnclear, "No mail servers were found", ""},
	} {
		synctest.Test(t, func(t *testing.T) {
			d := newTestService(t, logsearch.Result{Complete: true})
			start := time.Now()
			d.Peers = c.peers
			got := d.Diagnose(t.Context(), c.text)
			notes := strings.Join(got.Notes, "\n")
			if got.Result != c.result || !strings.Contains(got.Words, c.words) || !strings.Contains(notes, c.note) || c.note == "" && notes != "" {
				t.Errorf("%s with %v: %s: %s\n%s", c.text, c.peers, got.Result, got.Words, notes)
			}
			if waited := time.Since(start); waited > 10*time.Second {
				t.Errorf("%s with %v: waited %s of simulated time", c.text, c.peers, waited)
			}
		})
	}
}

func TestDiagnoseReportsLaterRejectionOnPeer(t *testing.T) {
	d := newTestService(t, logsearch.Result{Accepted: &logsearch.Match{Time: now.AddDate(0, 0, -7), Kind: maillog.Delivered}})
	d.Peers = fakePeers{"mx2": `{"events": [{"source": "198.51.100.7", "time": "2026-12-22T08:00:00Z", "kind": "greylisted"}]}`}
	if got := d.Diagnose(t.Context(), "joe@friend.example"); !strings.Contains(strings.Join(got.Notes, ""), "mx2 deferred mail from this domain sent by 198.51.100.7") {
		t.Errorf("%s\n%q", got.Words, got.Notes)
	}
}
