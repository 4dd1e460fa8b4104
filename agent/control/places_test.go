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

// pipes is a listener without a kernel behind it: nothing is buffered, and time is the bubble's.
type pipes struct {
	conns chan net.Conn
	done  chan struct{}
}

func (p *pipes) Accept() (net.Conn, error) {
	select {
	case c := <-p.conns:
		return c, nil
	case <-p.done:
		return nil, net.ErrClosed
	}
}
func (p *pipes) Close() error   { close(p.done); return nil }
func (p *pipes) Addr() net.Addr { return &net.UnixAddr{} }

// ask sends a request and returns the connection, of which nothing is read.
func (p *pipes) ask(t *testing.T, request string) net.Conn {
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

func answer(c net.Conn) (status int, body []byte, err error) {
	r, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err != nil {
		return 0, nil, err
	}
	body, err = io.ReadAll(r.Body)
	return r.StatusCode, body, err
}

// inBubble runs f against a server in fake time.
func inBubble(t *testing.T, a Agent, f func(t *testing.T, p *pipes)) {
	synctest.Test(t, func(t *testing.T) {
		p := &pipes{make(chan net.Conn), make(chan struct{})}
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

// long is an agent with a long list: each answer has rows of its own, as the table's has.
type long struct{ fake }

const longRows = 20_000

func (*long) List(block.Query) List {
	l := List{Entries: make([]Listed, longRows), Total: longRows}
	for i := range l.Entries {
		l.Entries[i].Kind = block.Block
		l.Entries[i].Prefix = netip.PrefixFrom(netip.AddrFrom4([4]byte{198, 18, byte(i >> 8), byte(i)}), 32)
	}
	return l
}

// TestSlowReaders: who asks for long lists and reads none holds neither much memory nor a place that somebody else needs.
func TestSlowReaders(t *testing.T) {
	inBubble(t, &long{}, func(t *testing.T, p *pipes) {
		heap := func() int {
			var m runtime.MemStats
			synctest.Wait()
			runtime.GC()
			runtime.ReadMemStats(&m)
			return int(m.HeapAlloc)
		}
		before := heap()
		for range 40 {
			defer p.ask(t, "GET /v1/list").Close()
		}
		const each = longRows * 200 // bytes of the rows of one list, and more
		if held := heap() - before; held > 4*each {
			t.Errorf("40 slow readers hold %d kB, want that of %d lists", held>>10, maxLong)
		}
		for _, path := range []string{"/v1/status", "/v1/why?prefix=192.0.2.7"} {
			began := time.Now()
			if status, _, err := answer(p.ask(t, "GET "+path)); status != 200 || err != nil || time.Since(began) > 0 {
				t.Errorf("%s: %d, %v after %v", path, status, err, time.Since(began))
			}
		}
		began := time.Now()
		var l List
		status, body, err := answer(p.ask(t, "GET /v1/list"))
		if status != 200 || errors.Join(err, json.Unmarshal(body, &l)) != nil || len(l.Entries) != longRows || time.Since(began) > 25*time.Second {
			t.Errorf("list: %d, %d rows, %v, %v after %v", status, len(l.Entries), err, json.Unmarshal(body, &l), time.Since(began))
		}
	})
}

// TestPlaces: when all places are taken, those who only sit there make room, and nobody whose request is being worked at.
func TestPlaces(t *testing.T) {
	a := &working{}
	inBubble(t, a, func(t *testing.T, p *pipes) {
		a.begun, a.end = make(chan bool), make(chan bool) // of the bubble
		off := p.ask(t, "GET /v1/top")
		<-a.begun
		for i := range 3 * maxConns {
			request := ""
			if i%2 == 0 {
				request = "GET /v1/list"
			}
			defer p.ask(t, request).Close()
			time.Sleep(100 * time.Millisecond) // of the bubble: a pipe keeps nothing, so even a refusal that nobody reads goes unread for a second
		}
		if status, _, err := answer(p.ask(t, "GET /v1/status")); status != 200 || err != nil {
			t.Errorf("status: %d, %v", status, err)
		}
		close(a.end)
		if status, _, err := answer(off); status != 200 || err != nil {
			t.Errorf("the request that was worked at: %d, %v", status, err)
		}
	})
}

// working is an agent that takes its time.
type working struct {
	long
	begun, end chan bool
}

func (w *working) Top(int) (Top, error) {
	w.begun <- true
	<-w.end
	return Top{}, nil
}

// TestPieces: answers that go out in pieces are what json.Encoder writes.
func TestPieces(t *testing.T) {
	for _, v := range []any{
		List{}, List{Entries: []Listed{}}, (&long{}).List(block.Query{}), Status{Node: "<a&b>"}, &Error{Text: "x"}, nil,
		Reputation{}, Reputation{Own: []OwnAddress{{}, {}}, Events: []ReputationEvent{{TXT: "<\x1b>"}}, Listings: []OwnListing{{}, {}}, About: &AboutOwn{Words: "x"}},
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

// broken is an agent that panics.
type broken struct{ fake }

func (*broken) Why(netip.Prefix) (Why, error) { panic("no such thing") }

// TestMishap: a request that makes the agent panic is answered and told of, and the agent lives on.
func TestMishap(t *testing.T) {
	var log bytes.Buffer
	told := ""
	s := NewServer(&broken{}, slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelError})))
	s.OnMishap(func(what string, value any, stack []byte) {
		if strings.Contains(string(stack), "broken") {
			told = what + ": " + value.(string)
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
	if told != "control request GET /v1/why: no such thing" || !strings.Contains(log.String(), "no such thing") || !strings.Contains(log.String(), "places_test.go") {
		t.Errorf("told %q, logged %s", told, log.String())
	}
}

// TestKeysAreRoots: a member of the group may ask for the keys and not change them, whatever he is called.
func TestKeysAreRoots(t *testing.T) {
	for _, c := range []struct {
		p    peer
		want int
	}{{peer{known: true}, 200}, {peer{known: true, uid: 1_000_001}, 403}, {peer{}, 403}} {
		f := &fake{}
		for _, body := range []string{`{"do":"add","key":"k"}`, `{"do":"use","id":"i"}`, `{"do":"remove","id":"i","force":true}`} {
			r, err := http.NewRequestWithContext(context.WithValue(t.Context(), peerKey{}, c.p), "POST", "/v1/cluster/key", strings.NewReader(body))
			if err != nil {
				t.Fatal(err)
			}
			w := &recorder{header: http.Header{}}
			NewServer(f, slog.New(slog.DiscardHandler)).Handler().ServeHTTP(w, r)
			if w.status != c.want || c.want == 403 && !strings.Contains(w.body.String(), "sudo") {
				t.Errorf("%v %s: %d %s", c.p, body, w.status, w.body.String())
			}
		}
		if want := map[int]int{200: 3, 403: 0}[c.want]; len(f.asked) != want {
			t.Errorf("%v: %q", c.p, f.asked)
		}
	}
}

func TestUserWords(t *testing.T) {
	const passwd = "root:x:0:0::/root:/bin/sh\nroot (uid 0):x:7:7::/:\nanna:x:1000:1000::/home/anna:/bin/sh\nbroken\n\x1b[31m:x:8:8::/:\n"
	t.Setenv("USER", "root")
	for uid, want := range map[uint32]string{0: "root (uid 0)", 7: "uid 7", 8: "uid 8", 1000: "anna (uid 1000)", 9: "uid 9"} {
		if got := userWords(uid, passwd); got != want {
			t.Errorf("%d: %q, want %q", uid, got, want)
		}
	}
}

// TestHalfRequests: on a real socket, crowds that never finish their requests keep nobody out.
func TestHalfRequests(t *testing.T) {
	path := filepath.Join(t.TempDir(), "control.sock")
	l, err := Listen(path)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- NewServer(&fake{}, slog.New(slog.DiscardHandler)).Run(ctx, l) }()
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
		_, _ = io.WriteString(c, half) // fails for those who have lost their place
	}
	var d Done
	if err := NewClient(path, 10*time.Second).Post(t.Context(), "/v1/off", OffRequest{}, &d); err != nil {
		t.Error(err)
	}
}
