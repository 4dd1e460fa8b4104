package control

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/lib/hint"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

// fakeAgent is an Agent that records the calls it receives.
type fakeAgent struct {
	Agent // nil; the tests call only the methods that they define

	calls []string
	actor string // of the last call that records it
	err   error  // returned by every method that can fail
}

func (f *fakeAgent) Status() Status                  { return Status{Node: "mx1"} }
func (f *fakeAgent) List(q block.Query) List         { return List{Total: q.Limit} }
func (f *fakeAgent) Top(limit int) (Top, error)      { return Top{SampleEvery: limit}, f.err }
func (f *fakeAgent) Why(p netip.Prefix) (Why, error) { return Why{Prefix: p}, f.err }
func (f *fakeAgent) Peers() Peers                    { return Peers{Node: "mx1"} }
func (f *fakeAgent) Keys() ([]Key, error)            { return []Key{{ID: "01020304"}}, f.err }

// The agent has no peers.

func (f *fakeAgent) WhyInCluster(_ context.Context, p netip.Prefix) (Why, error)  { return f.Why(p) }
func (f *fakeAgent) DNSBLRejections(context.Context, []netip.Prefix) *DNSBLReport { return nil }

func (f *fakeAgent) Confirm(_ context.Context, change func() error) (*Confirmation, error) {
	return nil, change()
}

func (f *fakeAgent) Off(actor, reason string) (string, error) {
	f.actor = actor
	f.calls = append(f.calls, "off "+reason)
	return "off", f.err
}

func (f *fakeAgent) On(actor string) (string, error) {
	f.actor = actor
	f.calls = append(f.calls, "on")
	return "on", f.err
}

func (f *fakeAgent) Block(actor string, p netip.Prefix, d time.Duration, _ bool, reason string) (block.Result, error) {
	f.actor = actor
	f.calls = append(f.calls, "block "+p.String()+" "+d.String()+" "+reason)
	return block.Result{Entry: block.Entry{Prefix: p, Kind: block.Block}}, f.err
}

func (f *fakeAgent) Unblock(_ string, prefixes []netip.Prefix, hold time.Duration, _ string) ([]block.Result, error) {
	for _, p := range prefixes {
		f.calls = append(f.calls, "unblock "+p.String()+" "+hold.String())
	}
	return nil, f.err
}

func (f *fakeAgent) Allow(_ string, p netip.Prefix, _ time.Duration, _ bool, _ string) (block.Result, error) {
	f.calls = append(f.calls, "allow "+p.String())
	return block.Result{Entry: block.Entry{Prefix: p, Kind: block.Allow}}, f.err
}

func (f *fakeAgent) Disallow(_ string, p netip.Prefix) (block.Result, error) {
	f.calls = append(f.calls, "disallow "+p.String())
	return block.Result{Entry: block.Entry{Prefix: p, Kind: block.Disallow}}, f.err
}

func (f *fakeAgent) Lookup(_ context.Context, a netip.Addr) (Lookup, error) {
	f.calls = append(f.calls, "lookup "+a.String())
	return Lookup{Address: a}, f.err
}

func (f *fakeAgent) Reputation(a netip.Addr, limit int) (Reputation, error) {
	f.calls = append(f.calls, fmt.Sprintf("reputation %s %d", a, limit))
	return Reputation{}, f.err
}

func (f *fakeAgent) AboutOwn(_ context.Context, a netip.Addr) (OwnAddressDetails, error) {
	return OwnAddressDetails{Address: a}, f.err
}

func (f *fakeAgent) ChangeKey(_ string, r KeyRequest) (string, error) {
	f.calls = append(f.calls, "key "+r.Do+" "+r.Key+r.ID)
	return r.Do, f.err
}

func (f *fakeAgent) ChangeOrigin(_ string, r OriginRequest) (string, error) {
	f.calls = append(f.calls, "origin "+r.Do+" "+r.Node)
	return r.Do, f.err
}

// wantCalls checks the calls that the agent has received since the last check.
func (f *fakeAgent) wantCalls(t *testing.T, what string, want ...string) {
	t.Helper()
	if !slices.Equal(f.calls, want) {
		t.Errorf("%s: agent calls = %q, want %q", what, f.calls, want)
	}
	f.calls = nil
}

// wantStatus checks the HTTP status of the request for which a Client returned err.
func wantStatus(t *testing.T, what string, err error, want int) {
	t.Helper()
	got := http.StatusOK
	if apiErr, ok := errors.AsType[*Error](err); ok {
		got = apiErr.Status
	} else if err != nil {
		t.Fatalf("%s: %v, want status %d", what, err, want)
	}

	if got != want {
		t.Errorf("%s: status %d (%v), want %d", what, got, err, want)
	}
}

// wantAccepted checks that a request has succeeded, and that it caused exactly the given agent calls.
func wantAccepted(t *testing.T, what string, agent *fakeAgent, err error, calls ...string) {
	t.Helper()
	wantStatus(t, what, err, http.StatusOK)
	agent.wantCalls(t, what, calls...)
}

// wantBadRequest checks that a request was rejected as invalid, and did not reach the agent.
func wantBadRequest(t *testing.T, what string, agent *fakeAgent, err error) {
	t.Helper()
	wantStatus(t, what, err, http.StatusBadRequest)
	agent.wantCalls(t, what)
}

// get requests target, which is a path with an optional query, and discards the response.
func get(t *testing.T, client *Client, target string) error {
	t.Helper()
	path, query, _ := strings.Cut(target, "?")
	params, err := url.ParseQuery(query)
	if err != nil {
		t.Fatal(err)
	}
	return client.Get(t.Context(), path, params, new(any))
}

func newQuietServer(a Agent) *Server { return NewServer(a, slog.New(slog.DiscardHandler)) }

// runServer runs s on l until the test ends.
func runServer(t *testing.T, s *Server, l net.Listener) {
	done := make(chan error, 1)
	go func() { done <- s.Run(t.Context(), l) }()

	t.Cleanup(func() {
		if err := <-done; err != nil {
			t.Errorf("Run: %v", err)
		}
	})
}

// startServer starts a server on a temporary socket and returns the socket's path.
func startServer(t *testing.T, a Agent) (path string) {
	t.Helper()
	path = filepath.Join(t.TempDir(), "run", "sock")
	listener, err := Listen(path)
	if err != nil {
		t.Fatal(err)
	}

	runServer(t, newQuietServer(a), listener)
	return path
}

// wantGroupAccess checks that only the owner and the group of the socket at path can connect to it.
func wantGroupAccess(t *testing.T, path string) {
	t.Helper()
	info, err := os.Stat(path)
	if err != nil {
		t.Fatal(err)
	}
	if got := info.Mode().Perm(); got != 0o660 {
		t.Errorf("mode of %s = %#o, want 0660", path, got)
	}
}

func TestClusterQueriesReturnAgentResult(t *testing.T) {
	client := NewClient(startServer(t, &fakeAgent{}), 5*time.Second)

	var peers Peers
	if err := client.Get(t.Context(), "/v1/peers", nil, &peers); err != nil {
		t.Fatalf("GET /v1/peers: %v", err)
	}
	if peers.Node != "mx1" {
		t.Errorf("GET /v1/peers: node = %q, want mx1", peers.Node)
	}

	var keys Keys
	if err := client.Get(t.Context(), "/v1/cluster/keys", nil, &keys); err != nil {
		t.Fatalf("GET /v1/cluster/keys: %v", err)
	}
	if len(keys.Keys) != 1 {
		t.Errorf("GET /v1/cluster/keys = %+v, want one key", keys)
	}
}

func TestValidClusterRequestsReachAgent(t *testing.T) {
	agent := &fakeAgent{}
	client := NewClient(startServer(t, agent), 5*time.Second)

	for _, tt := range []struct {
		path     string
		req      any
		wantCall string
	}{
		{"/v1/cluster/key", KeyRequest{Do: "add", Key: "k"}, "key add k"},
		{"/v1/cluster/key", KeyRequest{Do: "use", ID: "i"}, "key use i"},
		{"/v1/cluster/key", KeyRequest{Do: "remove", ID: "i", Force: true}, "key remove i"},
		{"/v1/origin", OriginRequest{Do: "suspend", Node: "mx2"}, "origin suspend mx2"},
		{"/v1/origin", OriginRequest{Do: "resume", Node: "mx2"}, "origin resume mx2"},
		{"/v1/origin", OriginRequest{Do: "clear", Node: "mx2"}, "origin clear mx2"},
		{"/v1/origin", OriginRequest{Do: "forget", Node: "mx2"}, "origin forget mx2"},
	} {
		err := client.Post(t.Context(), tt.path, tt.req, new(Done))
		wantAccepted(t, fmt.Sprintf("POST %s %+v", tt.path, tt.req), agent, err, tt.wantCall)
	}
}

func TestInvalidClusterRequestsAreRejected(t *testing.T) {
	agent := &fakeAgent{}
	client := NewClient(startServer(t, agent), 5*time.Second)

	for _, tt := range []struct {
		name, path string
		req        any
	}{
		{"add without a key", "/v1/cluster/key", KeyRequest{Do: "add", ID: "i"}},
		{"add with an ID", "/v1/cluster/key", KeyRequest{Do: "add", Key: "k", ID: "i"}},
		{"use without an ID", "/v1/cluster/key", KeyRequest{Do: "use", Key: "k"}},
		{"unknown key action", "/v1/cluster/key", KeyRequest{Do: "new"}},
		{"no node", "/v1/origin", OriginRequest{Do: "clear"}},
		{"long node name", "/v1/origin", OriginRequest{Do: "clear", Node: strings.Repeat("x", 256)}},
		{"unknown origin action", "/v1/origin", OriginRequest{Do: "erase", Node: "mx2"}},
	} {
		err := client.Post(t.Context(), tt.path, tt.req, new(Done))
		wantBadRequest(t, tt.name, agent, err)
	}
}

func TestQueryParametersReachAgent(t *testing.T) {
	agent := &fakeAgent{}
	client := NewClient(startServer(t, agent), 5*time.Second)

	for target, wantCall := range map[string]string{
		"lookup?address=192.0.2.7":               "lookup 192.0.2.7",
		"lookup?address=::ffff:192.0.2.7":        "lookup 192.0.2.7",
		"reputation?address=2001:db8::7&limit=5": "reputation 2001:db8::7 5",
		"reputation":                             "reputation invalid IP 100", // no address, and the default limit
	} {
		err := get(t, client, "/v1/"+target)
		wantAccepted(t, "GET "+target, agent, err, wantCall)
	}
}

func TestInvalidQueryParametersAreRejected(t *testing.T) {
	agent := &fakeAgent{}
	client := NewClient(startServer(t, agent), 5*time.Second)

	for _, target := range []string{
		"lookup?address=192.0.2.0/24",
		"lookup?address=x",
		"lookup",

		"reputation?limit=-1",
		"reputation?limit=1000000",
		"reputation?address=192.0.2.0/24",
		"reputation?address=x",

		"list?limit=-1",
		"list?cause=x",
		"list?kind=x",
		"list?within=x",
		"list?after=x",
		"list?after=1,x,block,,mx1",
		"list?after=x,192.0.2.7/32,block,,mx1",
	} {
		err := get(t, client, "/v1/"+target)
		wantBadRequest(t, "GET "+target, agent, err)
	}
}

func TestClientServerRoundTrip(t *testing.T) {
	agent := &fakeAgent{}
	path := startServer(t, agent)
	wantGroupAccess(t, path)
	client := NewClient(path, 5*time.Second)

	// A request reaches the agent in canonical form, with the caller's identity.
	req := BlockRequest{Prefix: "::ffff:192.0.2.7", For: "3d", Reason: "x"}
	err := client.Post(t.Context(), "/v1/block", req, new(Done))
	wantAccepted(t, "POST /v1/block", agent, err, "block 192.0.2.7/32 72h0m0s x")
	if !strings.Contains(agent.actor, "uid ") {
		t.Errorf("POST /v1/block: actor = %q, want a UID", agent.actor)
	}

	// The agent's result reaches the client. fakeAgent returns the limit as the total.
	var list List
	if err := client.Get(t.Context(), "/v1/list", url.Values{"limit": {"7"}}, &list); err != nil {
		t.Fatalf("GET /v1/list: %v", err)
	}
	if list.Total != 7 {
		t.Errorf("GET /v1/list: total = %d, want 7", list.Total)
	}
}

func TestBlockOfProtectedAddressIsConflict(t *testing.T) {
	loopback := netip.MustParsePrefix("127.0.0.1/32")
	agent := &fakeAgent{err: &block.NeverError{Prefix: loopback, By: block.Never{Rule: "loopback"}}}
	client := NewClient(startServer(t, agent), 5*time.Second)

	err := client.Post(t.Context(), "/v1/block", BlockRequest{Prefix: "127.0.0.1"}, new(Done))

	wantStatus(t, "block 127.0.0.1", err, http.StatusConflict)
	if hint.Of(err) == "" {
		t.Errorf("block 127.0.0.1 = %v, want an error with a hint", err)
	}
}

func TestAgentErrorReachesClient(t *testing.T) {
	agent := &fakeAgent{err: errors.New("the disk is full")}
	client := NewClient(startServer(t, agent), 5*time.Second)

	err := client.Post(t.Context(), "/v1/on", struct{}{}, new(Done))

	wantStatus(t, "POST /v1/on", err, http.StatusInternalServerError)
	if err == nil || err.Error() != "the disk is full" {
		t.Errorf("POST /v1/on = %v, want the agent's error", err)
	}
}

func TestMissingSocketIsUnreachable(t *testing.T) {
	client := NewClient(filepath.Join(t.TempDir(), "missing"), time.Second)

	err := get(t, client, "/v1/status")

	if !errors.Is(err, ErrUnreachable) {
		t.Errorf("request to a missing socket = %v, want ErrUnreachable", err)
	}
}

// TestMalformedRequestsReturnClientErrors checks that each malformed request gets a short 4xx error and never reaches
// the agent.
func TestMalformedRequestsReturnClientErrors(t *testing.T) {
	agent := &fakeAgent{}
	handler := newQuietServer(agent).Handler()
	long := strings.Repeat("x", 100_000)
	longReason := strings.Repeat("x", maxReasonLen+1)
	tooManyPrefixes := strings.Repeat(`"192.0.2.7",`, maxPrefixes) + `"192.0.2.7"`

	for _, tt := range []struct{ method, path, body string }{
		{"POST", "/v1/block", ""},
		{"POST", "/v1/block", "{"},
		{"POST", "/v1/block", "null"},
		{"POST", "/v1/block", "[]"},
		{"POST", "/v1/block", "{}"},
		{"POST", "/v1/block", `{"prefix":"x"}`},
		{"POST", "/v1/block", `{"prefix":5}`},
		{"POST", "/v1/block", `{"prefix":"192.0.2.7","for":"never"}`},
		{"POST", "/v1/block", `{"prefix":"192.0.2.7","for":"0s"}`},
		{"POST", "/v1/block", `{"prefix":"192.0.2.7","for":"99999d"}`},
		{"POST", "/v1/block", `{"prefix":"192.0.2.7","more":1}`},
		{"POST", "/v1/block", `{"prefix":"192.0.2.7","scope":"none"}`},
		{"POST", "/v1/block", `{"prefix":"192.0.2.7","scope":"submission"}`},
		{"POST", "/v1/allow", `{"prefix":"192.0.2.7","scope":"mx"}`},
		{"POST", "/v1/disallow", `{"prefix":"192.0.2.7","scope":"mx"}`},
		{"POST", "/v1/block", `{"prefix":"192.0.2.7"}{"prefix":"192.0.2.8"}`},
		{"POST", "/v1/block", `{"prefix":"` + long + `"}`},
		{"POST", "/v1/block", `{"prefix":"192.0.2.7","reason":"` + longReason + `"}`},
		{"POST", "/v1/block", "\x00\xff\xfe"},

		{"POST", "/v1/unblock", `{"prefixes":[]}`},
		{"POST", "/v1/unblock", `{"prefixes":["192.0.2.7","x"]}`},
		{"POST", "/v1/unblock", `{"prefixes":["192.0.2.7"],"hold":"31d"}`},
		{"POST", "/v1/unblock", `{"prefixes":["192.0.2.7"],"hold":"x"}`},
		{"POST", "/v1/unblock", `{"prefixes":[` + tooManyPrefixes + `]}`},
		{"POST", "/v1/disallow", `{"prefix":"::1%eth0"}`},

		{"GET", "/v1/why", ""},
		{"GET", "/v1/why?prefix=%00", ""},
		{"GET", "/v1/top?limit=0", ""},
		{"GET", "/v1/top?limit=1001", ""},
		{"GET", "/v1/top?limit=x", ""},
		{"GET", "/v1/top?newest=101", ""},
		{"GET", "/v1/top?newest=", ""},
		{"GET", "/v1/list?limit=-1", ""},
		{"GET", "/v1/list?cause=x", ""},
		{"GET", "/v1/list?kind=x", ""},
		{"GET", "/v1/list?within=" + long, ""},

		{"GET", "/v1/nothing", ""},
		{"DELETE", "/v1/block", ""},
		{"GET", "/", ""},
	} {
		w := httptest.NewRecorder()
		handler.ServeHTTP(w, httptest.NewRequest(tt.method, tt.path, strings.NewReader(tt.body)))

		what := fmt.Sprintf("%s %.60s %.60q", tt.method, tt.path, tt.body)
		if w.Code < 400 || w.Code >= 500 {
			t.Errorf("%s: status %d, want 4xx", what, w.Code)
		}
		var apiErr Error
		if err := json.Unmarshal(w.Body.Bytes(), &apiErr); err != nil || apiErr.Text == "" {
			t.Errorf("%s: response %.300q, want an error in JSON", what, w.Body)
		}
		if w.Body.Len() > 1000 {
			t.Errorf("%s: response has %d bytes, want at most 1000", what, w.Body.Len())
		}
		agent.wantCalls(t, what)
	}
}

func TestServerSurvivesNonHTTPAndIdleConnections(t *testing.T) {
	path := startServer(t, &fakeAgent{})
	garbage := strings.Repeat("\x00\xff garbage\r\n", 50)

	// Twenty clients send garbage and twenty send nothing. All of them stay connected.
	for i := range 40 {
		conn, err := net.Dial("unix", path)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()

		if i%2 == 0 {
			_, _ = io.WriteString(conn, garbage) // the server may already have closed the connection
		}
	}

	client := NewClient(path, 5*time.Second)
	var status Status
	if err := client.Get(t.Context(), "/v1/status", nil, &status); err != nil {
		t.Fatalf("GET /v1/status: %v", err)
	}
	if status.Node != "mx1" {
		t.Errorf("GET /v1/status: node = %q, want mx1", status.Node)
	}
}

func TestListenFailsWhileAgentIsRunning(t *testing.T) {
	path := startServer(t, &fakeAgent{})
	if _, err := Listen(path); !errors.Is(err, ErrRunning) {
		t.Errorf("Listen on the socket of a running agent = %v, want ErrRunning", err)
	}
}

func TestListenReplacesOnlyStaleSocket(t *testing.T) {
	// A killed agent leaves its socket behind.
	stale := filepath.Join(t.TempDir(), "sock")
	killed, err := net.ListenUnix("unix", &net.UnixAddr{Name: stale})
	if err != nil {
		t.Fatal(err)
	}
	killed.SetUnlinkOnClose(false)
	killed.Close()

	listener, err := Listen(stale)
	if err != nil {
		t.Fatalf("Listen on a stale socket: %v", err)
	}
	listener.Close()

	// Any other file must be left alone.
	file := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(file, []byte("keep"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := Listen(file); err == nil {
		t.Error("Listen on a regular file succeeded, want an error")
	}
	if content, _ := os.ReadFile(file); string(content) != "keep" {
		t.Errorf("after Listen, the file contains %q, want keep", content)
	}
}
