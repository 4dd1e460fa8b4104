package control

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// pipeListener is an in-memory net.Listener. Its connections are unbuffered and work with the fake clock of synctest.
type pipeListener struct {
	conns chan net.Conn
	done  chan struct{}
}

func (p *pipeListener) Accept() (net.Conn, error) {
	select {
	case c := <-p.conns:
		return c, nil
	case <-p.done:
		return nil, net.ErrClosed
	}
}
func (p *pipeListener) Close() error {
	close(p.done)
	return nil
}
func (p *pipeListener) Addr() net.Addr { return &net.UnixAddr{} }

// sendRequest opens a connection, writes the request and returns the connection without reading from it.
func (p *pipeListener) sendRequest(t *testing.T, request string) net.Conn {
	t.Helper()
	here, there := net.Pipe()
	p.conns <- there
	if request != "" {
		if _, err := io.WriteString(here, request+" HTTP/1.1\r\nHost: x\r\n\r\n"); err != nil {
			t.Fatal(err)
		}
	}
	return here
}

func readResponse(c net.Conn) (status int, body []byte, err error) {
	r, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err != nil {
		return 0, nil, err
	}
	body, err = io.ReadAll(r.Body)
	return r.StatusCode, body, err
}

// runWithFakeTime runs f against a server inside a synctest bubble.
func runWithFakeTime(t *testing.T, a Agent, f func(t *testing.T, p *pipeListener)) {
	synctest.Test(t, func(t *testing.T) {
		p := &pipeListener{make(chan net.Conn), make(chan struct{})}
		ctx, cancel := context.WithCancel(context.Background())
		done := make(chan error, 1)
		go func() { done <- NewServer(a, slog.New(slog.DiscardHandler)).Run(ctx, p) }()
		defer func() {
			cancel()
			if err := <-done; err != nil {
				t.Error(err)
			}
		}()
		f(t, p)
	})
}

// largeListAgent is an agent whose List returns many rows. Like the real table, it allocates them for each call.
type largeListAgent struct{ fakeAgent }

const largeListRows = 20_000

func (*largeListAgent) List(block.Query) List {
	l := List{Entries: make([]Listed, largeListRows), Total: largeListRows}
	for i := range l.Entries {
		l.Entries[i].Kind = block.Block
		l.Entries[i].Prefix = netip.PrefixFrom(netip.AddrFrom4([4]byte{198, 18, byte(i >> 8), byte(i)}), 32)
	}
	return l
}

func TestSlowReadersDoNotExhaustMemoryOrSlots(t *testing.T) {
	runWithFakeTime(t, &largeListAgent{}, func(t *testing.T, p *pipeListener) {
		heap := func() int {
			var m runtime.MemStats
			synctest.Wait()
			runtime.GC()
			runtime.ReadMemStats(&m)
			return int(m.HeapAlloc)
		}
		before := heap()
		for range 40 {
			defer p.sendRequest(t, "GET /v1/list").Close()
		}
		const each = largeListRows * 200 // upper bound on the size of one list in bytes
		if held := heap() - before; held > 4*each {
			t.Errorf("40 slow readers hold %d kB, want the size of %d lists", held>>10, maxLargeResponses)
		}
		for _, path := range []string{"/v1/status", "/v1/why?prefix=192.0.2.7"} {
			start := time.Now()
			if status, _, err := readResponse(p.sendRequest(t, "GET "+path)); status != 200 || err != nil || time.Since(start) > 0 {
				t.Errorf("%s: %d, %v after %v", path, status, err, time.Since(start))
			}
		}
		start := time.Now()
		var l List
		status, body, err := readResponse(p.sendRequest(t, "GET /v1/list"))
		if status != 200 || errors.Join(err, json.Unmarshal(body, &l)) != nil || len(l.Entries) != largeListRows || time.Since(start) > 25*time.Second {
			t.Errorf("list: %d, %d rows, %v, %v after %v", status, len(l.Entries), err, json.Unmarshal(body, &l), time.Since(start))
		}
	})
}

// TestConnectionLimitEvictsOnlyIdleClients checks that a request being processed survives when all connection slots are
// in use.
func TestConnectionLimitEvictsOnlyIdleClients(t *testing.T) {
	a := &blockingAgent{}
	runWithFakeTime(t, a, func(t *testing.T, p *pipeListener) {
		a.started, a.finish = make(chan bool), make(chan bool) // channels must be created inside the synctest bubble
		off := p.sendRequest(t, "GET /v1/top")
		<-a.started
		for i := range 3 * maxConns {
			request := ""
			if i%2 == 0 {
				request = "GET /v1/list"
			}
			defer p.sendRequest(t, request).Close()
			// Advance the fake clock. A pipe is unbuffered, so even an unread error response stalls for a second.
			time.Sleep(100 * time.Millisecond)
		}
		if status, _, err := readResponse(p.sendRequest(t, "GET /v1/status")); status != 200 || err != nil {
			t.Errorf("status: %d, %v", status, err)
		}
		close(a.finish)
		if status, _, err := readResponse(off); status != 200 || err != nil {
			t.Errorf("in-progress request: %d, %v", status, err)
		}
	})
}

// blockingAgent is an agent whose Top method blocks until the test releases it.
type blockingAgent struct {
	largeListAgent
	started, finish chan bool
}

func (w *blockingAgent) Top(int) (Top, error) {
	w.started <- true
	<-w.finish
	return Top{}, nil
}

func TestWriteJSONMatchesEncoder(t *testing.T) {
	for _, v := range []any{
		List{}, List{Entries: []Listed{}}, (&largeListAgent{}).List(block.Query{}), Status{Node: "<a&b>"}, &Error{Text: "x"}, nil,
		Reputation{}, Reputation{Own: []OwnAddress{{}, {}}, Events: []ReputationEvent{{TXT: "<\x1b>"}}, Listings: []OwnListing{{}, {}}, About: &OwnAddressDetails{Words: "x"}},
	} {
		var got, want bytes.Buffer
		if err := errors.Join(writeJSON(&got, v), json.NewEncoder(&want).Encode(v)); err != nil {
			t.Fatal(err)
		}
		if got.String() != want.String() {
			t.Errorf("%T: %.200s, want %.200s", v, got.String(), want.String())
		}
	}
}

// brokenAgent is an agent whose Why method panics.
type brokenAgent struct{ fakeAgent }

func (*brokenAgent) Why(netip.Prefix) (Why, error) { panic("no such thing") }

// TestPanicIsRecoveredAndReported checks that a panicking request gets a 500 response, is logged and reported, and does
// not stop the server.
func TestPanicIsRecoveredAndReported(t *testing.T) {
	var log bytes.Buffer
	reported := ""
	s := NewServer(&brokenAgent{}, slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelError})))
	s.OnPanic(func(what string, value any, stack []byte) {
		if strings.Contains(string(stack), "brokenAgent") {
			reported = what + ": " + value.(string)
		}
	})
	for path, want := range map[string]int{"/v1/why?prefix=192.0.2.7": 500, "/v1/status": 200} {
		r, err := http.NewRequest("GET", path, nil)
		if err != nil {
			t.Fatal(err)
		}
		w := &recorder{header: http.Header{}}
		s.Handler().ServeHTTP(w, r)
		var e Error
		if err := json.Unmarshal(w.body.Bytes(), &e); err != nil || w.status != want || want == 500 && (e.Text == "" || e.Hint == "") {
			t.Errorf("%s: %d %s, %v", path, w.status, w.body.String(), err)
		}
	}
	if reported != "control request GET /v1/why: no such thing" || !strings.Contains(log.String(), "no such thing") || !strings.Contains(log.String(), "server_limits_test.go") {
		t.Errorf("reported %q, logged %s", reported, log.String())
	}
}

func TestOnlyRootMayChangeClusterKeys(t *testing.T) {
	for _, c := range []struct {
		p    clientCreds
		want int
	}{{clientCreds{valid: true}, 200}, {clientCreds{valid: true, uid: 1_000_001}, 403}, {clientCreds{}, 403}} {
		f := &fakeAgent{}
		for _, body := range []string{`{"do":"add","key":"k"}`, `{"do":"use","id":"i"}`, `{"do":"remove","id":"i","force":true}`} {
			r, err := http.NewRequestWithContext(context.WithValue(t.Context(), credsKey{}, c.p), "POST", "/v1/cluster/key", strings.NewReader(body))
			if err != nil {
				t.Fatal(err)
			}
			w := &recorder{header: http.Header{}}
			NewServer(f, slog.New(slog.DiscardHandler)).Handler().ServeHTTP(w, r)
			if w.status != c.want || c.want == 403 && !strings.Contains(w.body.String(), "sudo") {
				t.Errorf("%v %s: %d %s", c.p, body, w.status, w.body.String())
			}
		}
		if want := map[int]int{200: 3, 403: 0}[c.want]; len(f.calls) != want {
			t.Errorf("%v: %q", c.p, f.calls)
		}
	}
}

func TestDescribeUserIgnoresUnsafeNames(t *testing.T) {
	const passwd = "root:x:0:0::/root:/bin/sh\nroot (uid 0):x:7:7::/:\nanna:x:1000:1000::/home/anna:/bin/sh\nbroken\n\x1b[31m:x:8:8::/:\n"
	t.Setenv("USER", "root")
	for uid, want := range map[uint32]string{0: "root (uid 0)", 7: "uid 7", 8: "uid 8", 1000: "anna (uid 1000)", 9: "uid 9"} {
		if got := describeUser(uid, passwd); got != want {
			t.Errorf("%d: %q, want %q", uid, got, want)
		}
	}
}

// TestIncompleteRequestsDoNotBlockOtherClients opens three times maxConns stalled connections on a real socket.
func TestIncompleteRequestsDoNotBlockOtherClients(t *testing.T) {
	path := filepath.Join(t.TempDir(), "control.sock")
	l, err := Listen(path)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- NewServer(&fakeAgent{}, slog.New(slog.DiscardHandler)).Run(ctx, l) }()
	defer func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	}()
	for i := range 3 * maxConns {
		c, err := net.Dial("unix", path)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		half := []string{"", "GET /v1/sta", "POST /v1/off HTTP/1.1\r\nHost: x\r\nContent-Length: 20\r\n\r\n{"}[i%3]
		_, _ = io.WriteString(c, half) // fails for connections that have been evicted
	}
	var d Done
	if err := NewClient(path, 10*time.Second).Post(t.Context(), "/v1/off", OffRequest{}, &d); err != nil {
		t.Error(err)
	}
}
