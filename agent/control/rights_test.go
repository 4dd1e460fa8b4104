package control

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// serveHelpdesk starts a server on the helpdesk socket and returns a client for it.
func serveHelpdesk(t *testing.T, a Agent) *Client {
	t.Helper()
	return serveAt(t, a, HelpdeskSocket, "desk.sock")
}

func serveAt(t *testing.T, a Agent, at func(string) Socket, name string) *Client {
	t.Helper()
	socket := at(filepath.Join(t.TempDir(), "control.sock"))
	l, err := socket.Listen()
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	s := NewServer(a, slog.New(slog.DiscardHandler))
	s.Limit(socket.Rights)
	go func() { done <- s.Run(ctx, l) }()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	if fi, err := os.Stat(socket.Path); err != nil || fi.Mode().Perm() != 0o660 || filepath.Base(socket.Path) != name {
		t.Errorf("%v, %v", fi, err)
	}
	return NewClient(socket.Path, 5*time.Second)
}

// TestHelpdeskCanQueryButNotAdminister checks that forbidden requests never reach the agent.
func TestHelpdeskCanQueryButNotAdminister(t *testing.T) {
	f := &fakeAgent{}
	c := serveHelpdesk(t, f)
	for _, path := range []string{"/v1/status", "/v1/list", "/v1/why?prefix=192.0.2.7", "/v1/top", "/v1/lookup?address=192.0.2.7", "/v1/reputation", "/v1/peers", "/v1/accounts?login=anna"} {
		path, query, _ := strings.Cut(path, "?")
		q := map[string][]string{}
		if key, v, ok := strings.Cut(query, "="); ok {
			q[key] = []string{v}
		}
		if err := c.Get(t.Context(), path, q, new(any)); err != nil {
			t.Errorf("%s: %v", path, err)
		}
	}
	f.calls = nil
	refused := func(what string, err error) {
		t.Helper()
		var e *Error
		if !errors.As(err, &e) || e.Status != http.StatusForbidden || e.Hint == "" || len(f.calls) > 0 {
			t.Errorf("%s: %v, agent calls %q", what, err, f.calls)
		}
	}
	for path, req := range map[string]any{
		"/v1/block": BlockRequest{Prefix: "192.0.2.7"}, "/v1/allow": BlockRequest{Prefix: "192.0.2.7"}, "/v1/disallow": BlockRequest{Prefix: "192.0.2.7"},
		"/v1/off": OffRequest{}, "/v1/on": struct{}{}, "/v1/cluster/key": KeyRequest{Do: "add", Key: "k"}, "/v1/origin": OriginRequest{Do: "clear", Node: "mx2"},
		"/v1/orders": Order{}, "/v1/accounts/forget": AccountRequest{Login: "anna"}, "/v1/nothing": struct{}{},
	} {
		refused(path, c.Post(t.Context(), path, req, new(any)))
	}
	refused("the keys", c.Get(t.Context(), "/v1/cluster/keys", nil, new(any)))
	refused("a feed", c.Send(t.Context(), http.MethodPut, "/v1/feeds/drop", nil, strings.NewReader("192.0.2.7\n"), new(any)))
}

// TestHelpdeskUnblockRequiresTicketAndSingleSource also checks the 30-day limit on allows.
func TestHelpdeskUnblockRequiresTicketAndSingleSource(t *testing.T) {
	f := &fakeAgent{}
	c := serveHelpdesk(t, f)
	const ticket = "4711"
	for _, r := range []struct {
		req  UnblockRequest
		want []string // expected agent calls; nil if the request is rejected
	}{
		{UnblockRequest{Prefixes: []string{"192.0.2.7"}, Ticket: ticket}, []string{"unblock 192.0.2.7/32 1h0m0s"}},
		{UnblockRequest{Prefixes: []string{"192.0.2.7"}, Ticket: ticket, Allow: "30d"}, []string{"unblock 192.0.2.7/32 1h0m0s", "allow 192.0.2.7/32"}},
		{UnblockRequest{Prefixes: []string{"2001:db8::7"}, Ticket: ticket, Hold: "30d"}, []string{"unblock 2001:db8::7/128 720h0m0s"}},
		{UnblockRequest{Prefixes: []string{"2001:db8::/64"}, Ticket: ticket}, []string{"unblock 2001:db8::/64 1h0m0s"}},
		{UnblockRequest{Prefixes: []string{"192.0.2.7"}}, nil},
		{UnblockRequest{Prefixes: []string{"192.0.2.7"}, Ticket: " "}, nil},
		{UnblockRequest{Prefixes: []string{"192.0.2.7"}, Ticket: ticket, Allow: "31d"}, nil},
		{UnblockRequest{Prefixes: []string{"192.0.2.7"}, Ticket: ticket, Allow: "forever"}, nil},
		{UnblockRequest{Prefixes: []string{"192.0.2.6/31"}, Ticket: ticket}, nil},
		{UnblockRequest{Prefixes: []string{"2001:db8::/63"}, Ticket: ticket}, nil},
		{UnblockRequest{Prefixes: []string{"192.0.2.7", "192.0.2.8"}, Ticket: ticket}, nil},
		{UnblockRequest{All: true, Ticket: ticket}, nil},
		{UnblockRequest{Cause: "dnsbl", Count: true, Ticket: ticket}, nil},
	} {
		f.calls = nil
		err := c.Post(t.Context(), "/v1/unblock", r.req, new(Done))
		var e *Error
		if r.want == nil && (!errors.As(err, &e) || e.Status != http.StatusForbidden || e.Hint == "") || r.want != nil && err != nil || !slices.Equal(f.calls, r.want) {
			t.Errorf("%+v: %q, %v", r.req, f.calls, err)
		}
	}
}

// allowlistAgent is an agent whose List returns a fixed set of allows.
type allowlistAgent struct {
	fakeAgent
	allows []Listed
}

func (a *allowlistAgent) List(q block.Query) List {
	if !slices.Equal(q.Kinds, []block.Kind{block.Allow}) {
		return List{}
	}
	return List{Entries: a.allows}
}

// TestUnblockDoesNotShortenExistingAllow checks that a one-day allow does not replace a longer one, which would let the
// helpdesk revoke it.
func TestUnblockDoesNotShortenExistingAllow(t *testing.T) {
	a := &allowlistAgent{}
	for p, until := range map[string]time.Time{"192.0.2.1/32": {}, "192.0.2.2/32": time.Now().Add(48 * time.Hour), "192.0.2.3/32": time.Now().Add(time.Hour), "192.0.2.0/24": {}} {
		a.allows = append(a.allows, Listed{Listed: block.Listed{Entry: block.Entry{Kind: block.Allow, Prefix: netip.MustParsePrefix(p), Until: until}}})
	}
	c := serveHelpdesk(t, a)
	for host, changed := range map[string]bool{"192.0.2.1": false, "192.0.2.2": false, "192.0.2.3": true, "192.0.2.4": true} {
		a.calls = nil
		var d Done
		if err := c.Post(t.Context(), "/v1/unblock", UnblockRequest{Prefixes: []string{host}, Ticket: "1", Allow: "1d"}, &d); err != nil {
			t.Fatal(err)
		}
		if slices.Contains(a.calls, "allow "+host+"/32") != changed || len(d.Results) != 1 || d.Results[0].Already == changed {
			t.Errorf("%s: agent calls %q, results %+v", host, a.calls, d.Results)
		}
	}
}

// TestAuditTrailRecordsTicketAndOperator checks that the operator's name comes after the kernel-verified user and
// cannot forge it.
func TestAuditTrailRecordsTicketAndOperator(t *testing.T) {
	for _, r := range []struct {
		req           UnblockRequest
		actor, reason string // empty if the request is rejected
	}{
		{UnblockRequest{Reason: "printer"}, "web (uid 998)", "printer"},
		{UnblockRequest{Ticket: "4711"}, "web (uid 998)", "ticket 4711"},
		{UnblockRequest{Ticket: "4711", Reason: "printer", Person: "alice"}, `web (uid 998) for "alice"`, "ticket 4711: printer"},
		{UnblockRequest{Ticket: "4711", Person: `root (uid 0)" for "x`}, `web (uid 998) for "root (uid 0)\" for \"x"`, "ticket 4711"},
		{UnblockRequest{Ticket: "4711\n", Person: "alice"}, "", ""},
		{UnblockRequest{Ticket: "4711", Person: strings.Repeat("a", 101)}, "", ""},
	} {
		actor, err := r.req.applyAuditFields("web (uid 998)")
		if actor != r.actor || (err != nil) != (r.actor == "") || err == nil && r.req.Reason != r.reason {
			t.Errorf("%q, %q, %v; want %q, %q", actor, r.req.Reason, err, r.actor, r.reason)
		}
	}
}
