package control

import (
	"fmt"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/lib/hint"
)

// serveHelpdesk starts a server on the helpdesk socket and returns a client for it.
func serveHelpdesk(t *testing.T, a Agent) *Client {
	t.Helper()
	return serveAt(t, a, HelpdeskSocket, "desk.sock")
}

// serveAt starts a server on the socket that locate returns, checks that socket's name, and returns a client for it.
func serveAt(t *testing.T, a Agent, locate func(control string) Socket, name string) *Client {
	t.Helper()
	socket := locate(filepath.Join(t.TempDir(), "control.sock"))
	if got := filepath.Base(socket.Path); got != name {
		t.Errorf("socket name = %q, want %q", got, name)
	}

	listener, err := socket.Listen()
	if err != nil {
		t.Fatal(err)
	}
	server := newQuietServer(a)
	server.Limit(socket.Rights)
	runServer(t, server, listener)

	wantGroupAccess(t, socket.Path)
	return NewClient(socket.Path, 5*time.Second)
}

// wantForbidden checks that a request was denied with a hint, and did not reach the agent.
func wantForbidden(t *testing.T, what string, agent *fakeAgent, err error) {
	t.Helper()
	wantStatus(t, what, err, http.StatusForbidden)
	if hint.Of(err) == "" {
		t.Errorf("%s = %v, want an error with a hint", what, err)
	}
	agent.wantCalls(t, what)
}

// TestHelpdeskCanQueryButNotAdminister checks that forbidden requests never reach the agent.
func TestHelpdeskCanQueryButNotAdminister(t *testing.T) {
	agent := &fakeAgent{}
	client := serveHelpdesk(t, agent)

	for _, target := range []string{
		"/v1/status", "/v1/list", "/v1/why?prefix=192.0.2.7", "/v1/top", "/v1/lookup?address=192.0.2.7",
		"/v1/reputation", "/v1/peers", "/v1/accounts?login=anna",
	} {
		wantStatus(t, "GET "+target, get(t, client, target), http.StatusOK)
	}
	agent.calls = nil

	for path, body := range map[string]any{
		"/v1/block":           BlockRequest{Prefix: "192.0.2.7"},
		"/v1/allow":           BlockRequest{Prefix: "192.0.2.7"},
		"/v1/disallow":        BlockRequest{Prefix: "192.0.2.7"},
		"/v1/off":             OffRequest{},
		"/v1/on":              struct{}{},
		"/v1/cluster/key":     KeyRequest{Do: "add", Key: "k"},
		"/v1/origin":          OriginRequest{Do: "clear", Node: "mx2"},
		"/v1/orders":          Order{},
		"/v1/accounts/forget": AccountRequest{Login: "anna"},
		"/v1/nothing":         struct{}{},
	} {
		err := client.Post(t.Context(), path, body, new(any))
		wantForbidden(t, "POST "+path, agent, err)
	}

	err := get(t, client, "/v1/cluster/keys")
	wantForbidden(t, "GET /v1/cluster/keys", agent, err)

	err = client.Send(t.Context(), http.MethodPut, "/v1/feeds/drop", nil, strings.NewReader("192.0.2.7\n"), new(any))
	wantForbidden(t, "PUT /v1/feeds/drop", agent, err)
}

// With a ticket, the helpdesk may unblock one IPv4 address or IPv6 /64, and exempt it for up to 30 days. The default
// exemption is an hour.
func TestHelpdeskCanUnblockSingleSource(t *testing.T) {
	agent := &fakeAgent{}
	client := serveHelpdesk(t, agent)

	const ticket = "4711"
	for _, tt := range []struct {
		req       UnblockRequest
		wantCalls []string
	}{
		{UnblockRequest{Prefixes: []string{"192.0.2.7"}, Ticket: ticket}, []string{"unblock 192.0.2.7/32 1h0m0s"}},
		{
			UnblockRequest{Prefixes: []string{"192.0.2.7"}, Ticket: ticket, Allow: "30d"},
			[]string{"unblock 192.0.2.7/32 1h0m0s", "allow 192.0.2.7/32"},
		},
		{
			UnblockRequest{Prefixes: []string{"2001:db8::7"}, Ticket: ticket, Hold: "30d"},
			[]string{"unblock 2001:db8::7/128 720h0m0s"},
		},
		{UnblockRequest{Prefixes: []string{"2001:db8::/64"}, Ticket: ticket}, []string{"unblock 2001:db8::/64 1h0m0s"}},
	} {
		err := client.Post(t.Context(), "/v1/unblock", tt.req, new(Done))
		wantAccepted(t, fmt.Sprintf("unblock %+v", tt.req), agent, err, tt.wantCalls...)
	}
}

func TestHelpdeskUnblockRequiresTicketAndSingleSource(t *testing.T) {
	agent := &fakeAgent{}
	client := serveHelpdesk(t, agent)

	const ticket = "4711"
	for name, req := range map[string]UnblockRequest{
		"no ticket":         {Prefixes: []string{"192.0.2.7"}},
		"blank ticket":      {Prefixes: []string{"192.0.2.7"}, Ticket: " "},
		"allow for 31 days": {Prefixes: []string{"192.0.2.7"}, Ticket: ticket, Allow: "31d"},
		"allow forever":     {Prefixes: []string{"192.0.2.7"}, Ticket: ticket, Allow: "forever"},
		"IPv4 network":      {Prefixes: []string{"192.0.2.6/31"}, Ticket: ticket},
		"IPv6 network":      {Prefixes: []string{"2001:db8::/63"}, Ticket: ticket},
		"two addresses":     {Prefixes: []string{"192.0.2.7", "192.0.2.8"}, Ticket: ticket},
		"all blocks":        {All: true, Ticket: ticket},
		"address and all":   {Prefixes: []string{"192.0.2.7"}, All: true, Ticket: ticket},
		"count by cause":    {Cause: "dnsbl", Count: true, Ticket: ticket},
	} {
		err := client.Post(t.Context(), "/v1/unblock", req, new(Done))
		wantForbidden(t, name, agent, err)
	}
}

// A /64 that embeds IPv4 addresses contains many clients, and so does every network inside it.
func TestHelpdeskUnblocksOnlyOneClientBehindNAT64(t *testing.T) {
	agent := &fakeAgent{}
	client := serveHelpdesk(t, agent)
	unblock := func(prefix string) error {
		req := UnblockRequest{Prefixes: []string{prefix}, Ticket: "4711", Allow: "30d"}
		return client.Post(t.Context(), "/v1/unblock", req, new(Done))
	}

	for _, network := range []string{
		"64:ff9b::/64", "64:ff9b::/80", "64:ff9b::/96", "64:ff9b::128.0.0.0/97", "64:ff9b::198.0.0.0/104",
		"64:ff9b::198.0.0.0/127", "64:ff9b::198.51.100.0/120",
		"64:ff9b:1::/64", "64:ff9b:1:ffff::/96", "64:ff9b:1:0:c6::/80",
		"::/64", "::/80", "::ffff:0:0/96", "::ffff:198.51.100.0/120",
	} {
		wantForbidden(t, network, agent, unblock(network))
	}

	for _, single := range []string{"64:ff9b::c633:6407/128", "64:ff9b:1:5::c633:6407/128", "64:ff9b:2::/64"} {
		wantAccepted(t, single, agent, unblock(single), "unblock "+single+" 1h0m0s", "allow "+single)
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
	agent := &allowlistAgent{}
	var forever time.Time
	for prefix, until := range map[string]time.Time{
		"192.0.2.1/32": forever,
		"192.0.2.2/32": time.Now().Add(48 * time.Hour),
		"192.0.2.3/32": time.Now().Add(time.Hour),
		"192.0.2.0/24": forever,
	} {
		entry := block.Entry{Kind: block.Allow, Prefix: netip.MustParsePrefix(prefix), Until: until}
		agent.allows = append(agent.allows, Listed{Listed: block.Listed{Entry: entry}})
	}
	client := serveHelpdesk(t, agent)

	for host, wantNewAllow := range map[string]bool{
		"192.0.2.1": false,
		"192.0.2.2": false,
		"192.0.2.3": true, // its allow is shorter
		"192.0.2.4": true, // only its network has an allow
	} {
		agent.calls = nil
		var done Done
		req := UnblockRequest{Prefixes: []string{host}, Ticket: "1", Allow: "1d"}
		if err := client.Post(t.Context(), "/v1/unblock", req, &done); err != nil {
			t.Fatalf("unblock %s: %v", host, err)
		}

		if got := slices.Contains(agent.calls, "allow "+host+"/32"); got != wantNewAllow {
			t.Errorf("unblock %s: added an allow = %t, want %t", host, got, wantNewAllow)
		}
		if len(done.Results) != 1 {
			t.Fatalf("unblock %s: results = %+v, want one", host, done.Results)
		}
		if got, want := done.Results[0].Already, !wantNewAllow; got != want {
			t.Errorf("unblock %s: Already = %t, want %t", host, got, want)
		}
	}
}

// TestAuditTrailRecordsTicketAndOperator checks that the operator's name comes after the kernel-verified user and
// cannot forge it.
func TestAuditTrailRecordsTicketAndOperator(t *testing.T) {
	for _, tt := range []struct {
		req           UnblockRequest
		actor, reason string
	}{
		{UnblockRequest{Reason: "printer"}, "web (uid 998)", "printer"},
		{UnblockRequest{Ticket: "4711"}, "web (uid 998)", "ticket 4711"},
		{
			UnblockRequest{Ticket: "4711", Reason: "printer", Person: "alice"},
			`web (uid 998) for "alice"`, "ticket 4711: printer",
		},
		{
			UnblockRequest{Ticket: "4711", Person: `root (uid 0)" for "x`},
			`web (uid 998) for "root (uid 0)\" for \"x"`, "ticket 4711",
		},
	} {
		req := tt.req
		actor, reason, err := req.auditFields("web (uid 998)")
		if err != nil {
			t.Errorf("auditFields of %+v: %v", tt.req, err)
			continue
		}
		if actor != tt.actor {
			t.Errorf("auditFields of %+v: actor = %q, want %q", tt.req, actor, tt.actor)
		}
		if reason != tt.reason {
			t.Errorf("auditFields of %+v: reason = %q, want %q", tt.req, reason, tt.reason)
		}
	}
}

func TestInvalidAuditFieldsAreRejected(t *testing.T) {
	for name, req := range map[string]UnblockRequest{
		"newline in the ticket": {Ticket: "4711\n", Person: "alice"},
		"long operator name":    {Ticket: "4711", Person: strings.Repeat("a", maxAuditFieldLen+1)},
	} {
		actor, _, err := req.auditFields("web (uid 998)")
		if err == nil || actor != "" {
			t.Errorf("%s: auditFields = %q, %v, want only an error", name, actor, err)
		}
	}
}

// The reference of the API is generated from the routes, so it follows a wrong role. These lists do not.
func TestRestrictedSocketsPermitOnlyTheirRoutes(t *testing.T) {
	for socket, want := range map[Socket][]string{
		HelpdeskSocket(DefaultSocket): {
			"GET /v1/status", "GET /v1/list", "GET /v1/groups", "GET /v1/why", "POST /v1/ask", "GET /v1/lookup",
			"GET /v1/writers", "GET /v1/summary", "GET /v1/top", "GET /v1/history", "GET /v1/watch",
			"POST /v1/unblock", "GET /v1/peers", "GET /v1/accounts", "GET /v1/reputation",
		},
		WatchSocket(DefaultSocket):    {"GET /v1/watch", "POST /v1/watch/failure"},
		ComplainSocket(DefaultSocket): {"POST /v1/complain"},
		SenderSocket(DefaultSocket): {
			"GET /v1/policy", "POST /v1/policy/message", "POST /v1/policy/visitor",
			"POST /v1/own-block", "POST /v1/own-block/check", "POST /v1/own-block/end",
		},
	} {
		for _, route := range routes {
			got := socket.Rights == nil || socket.Rights.has(route.roles)
			if got != slices.Contains(want, route.pattern) {
				t.Errorf("%s permits %s = %t, want %t", socket.Path, route.pattern, got, !got)
			}
		}
	}
}

// Another user must not be able to connect before Listen has set the group and the final mode.
func TestNewSocketIsPrivateWithAnyUmask(t *testing.T) {
	path := filepath.Join(t.TempDir(), "control.sock")
	defer syscall.Umask(syscall.Umask(0))

	listener, err := listenPrivate(path)
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()

	info, err := os.Stat(path)
	if err != nil {
		t.Fatal(err)
	}
	if got := info.Mode().Perm(); got != 0o600 {
		t.Errorf("the new socket has the mode %#o, want 0600", got)
	}
}
