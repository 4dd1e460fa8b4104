package control

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"io"
	"net"
	"net/http"
	"net/netip"
	"runtime"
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

// sendRequest opens a connection, writes the request unless it is empty, and returns the connection without reading.
func (p *pipeListener) sendRequest(t *testing.T, request string) net.Conn {
	t.Helper()
	client, server := net.Pipe()
	p.conns <- server
	if request != "" {
		if _, err := io.WriteString(client, request+" HTTP/1.1\r\nHost: x\r\n\r\n"); err != nil {
			t.Fatal(err)
		}
	}
	return client
}

// wantOK reads a response from conn, checks that its status is 200, and returns its body.
func wantOK(t *testing.T, what string, conn net.Conn) []byte {
	t.Helper()
	resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err != nil {
		t.Fatalf("%s: cannot read the response: %v", what, err)
	}
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatalf("%s: cannot read the response: %v", what, err)
	}

	if resp.StatusCode != http.StatusOK {
		t.Errorf("%s: status %d, want 200", what, resp.StatusCode)
	}
	return body
}

// runWithFakeTime runs f against a server inside a synctest bubble.
func runWithFakeTime(t *testing.T, a Agent, f func(t *testing.T, p *pipeListener)) {
	synctest.Test(t, func(t *testing.T) {
		p := &pipeListener{make(chan net.Conn), make(chan struct{})}
		runServer(t, newQuietServer(a), p)
		f(t, p)
	})
}

// largeListAgent is an agent whose List returns many rows. Like the real table, it allocates them for each call.
type largeListAgent struct{ fakeAgent }

const largeListRows = 20_000

func (*largeListAgent) List(block.Query) List {
	list := List{Entries: make([]Listed, largeListRows), Total: largeListRows}
	addr := netip.MustParseAddr("198.18.0.0")
	for i := range list.Entries {
		list.Entries[i].Kind = block.Block
		list.Entries[i].Prefix = netip.PrefixFrom(addr, 32)
		addr = addr.Next()
	}
	return list
}

// liveHeapBytes returns the size of the heap once all goroutines of the synctest bubble are blocked.
func liveHeapBytes() int {
	synctest.Wait()
	runtime.GC()

	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int(m.HeapAlloc)
}

// Clients request a large list and never read it. The server builds only maxLargeResponses lists at a time, and closes
// the connection of a reader that stalls for a second.
func TestSlowReadersDoNotExhaustMemoryOrSlots(t *testing.T) {
	const (
		slowReaders  = 40
		listBytes    = largeListRows * 200               // a row takes less than 200 bytes
		maxHeldBytes = 2 * maxLargeResponses * listBytes // the factor leaves room for buffers
	)

	runWithFakeTime(t, &largeListAgent{}, func(t *testing.T, p *pipeListener) {
		before := liveHeapBytes()
		for range slowReaders {
			conn := p.sendRequest(t, "GET /v1/list")
			defer conn.Close()
		}
		if held := liveHeapBytes() - before; held > maxHeldBytes {
			t.Errorf("%d slow readers hold %d bytes, want at most %d", slowReaders, held, maxHeldBytes)
		}

		// Small responses need no slot, so they do not wait.
		for _, request := range []string{"GET /v1/status", "GET /v1/why?prefix=192.0.2.7"} {
			start := time.Now()
			wantOK(t, request, p.sendRequest(t, request))
			if elapsed := time.Since(start); elapsed > 0 {
				t.Errorf("%s took %v, want no delay", request, elapsed)
			}
		}

		// A client that does read gets its list once the slow readers have been closed, two a second: after about 20s.
		start := time.Now()
		body := wantOK(t, "GET /v1/list", p.sendRequest(t, "GET /v1/list"))
		if elapsed := time.Since(start); elapsed > 25*time.Second {
			t.Errorf("GET /v1/list took %v, want at most 25s", elapsed)
		}

		var list List
		if err := json.Unmarshal(body, &list); err != nil {
			t.Fatalf("decoding the list: %v", err)
		}
		if len(list.Entries) != largeListRows {
			t.Errorf("GET /v1/list returned %d entries, want %d", len(list.Entries), largeListRows)
		}
	})
}

// TestConnectionLimitEvictsOnlyIdleClients checks that a request being processed survives when all connection slots are
// in use.
func TestConnectionLimitEvictsOnlyIdleClients(t *testing.T) {
	agent := &blockingAgent{}
	runWithFakeTime(t, agent, func(t *testing.T, p *pipeListener) {
		// Channels must be created inside the synctest bubble.
		agent.started = make(chan bool)
		agent.finish = make(chan bool)
		inProgress := p.sendRequest(t, "GET /v1/top")
		<-agent.started

		// Further clients connect. Half of them request a list and never read it, and the others send nothing.
		for i := range 3 * maxConns {
			request := ""
			if i%2 == 0 {
				request = "GET /v1/list"
			}
			conn := p.sendRequest(t, request)
			defer conn.Close()

			// Advance the fake clock. A pipe is unbuffered, so even an unread error response stalls for a second.
			time.Sleep(100 * time.Millisecond)
		}

		wantOK(t, "new request", p.sendRequest(t, "GET /v1/status"))
		close(agent.finish)
		wantOK(t, "request in progress", inProgress)
	})
}

// blockingAgent is an agent whose Top method blocks until the test releases it.
type blockingAgent struct {
	largeListAgent
	started, finish chan bool
}

func (a *blockingAgent) Top(int) (Top, error) {
	a.started <- true
	<-a.finish
	return Top{}, nil
}

func TestWriteJSONMatchesEncoder(t *testing.T) {
	for _, v := range []any{
		nil,
		Status{Node: "<a&b>"},
		&Error{Text: "x"},
		List{},
		List{Entries: []Listed{}},
		(&largeListAgent{}).List(block.Query{}),
		AuditTrail{},
		AuditTrail{Records: []Audit{{Who: "<a>"}, {}}, LeftOut: 1, CompleteSince: time.Unix(1, 0)},
		Reputation{},
		Reputation{
			Own:      []OwnAddress{{}, {}},
			Events:   []ReputationEvent{{TXT: "<\x1b>"}},
			Listings: []OwnListing{{}, {}},
			About:    &OwnAddressDetails{Words: "x"},
		},
	} {
		var got, want bytes.Buffer
		if err := writeJSON(&got, v); err != nil {
			t.Fatalf("writeJSON(%T): %v", v, err)
		}
		if err := json.NewEncoder(&want).Encode(withoutNulls(v)); err != nil {
			t.Fatal(err)
		}

		if got.String() != want.String() {
			t.Errorf("writeJSON(%T) = %.200s, want %.200s", v, got.String(), want.String())
		}
	}
}

// TestIncompleteRequestsDoNotBlockOtherClients opens three times maxConns stalled connections on a real socket.
func TestIncompleteRequestsDoNotBlockOtherClients(t *testing.T) {
	path := startServer(t, &fakeAgent{})
	incomplete := []string{"", "GET /v1/sta", "POST /v1/off HTTP/1.1\r\nHost: x\r\nContent-Length: 20\r\n\r\n{"}
	for i := range 3 * maxConns {
		conn, err := net.Dial("unix", path)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		_, _ = io.WriteString(conn, incomplete[i%len(incomplete)]) // fails for connections that have been evicted
	}

	err := NewClient(path, 10*time.Second).Post(t.Context(), "/v1/off", OffRequest{}, new(Done))
	wantStatus(t, "POST /v1/off", err, http.StatusOK)
}

// slowUnblockAgent is an agent whose bulk unblock takes an hour.
type slowUnblockAgent struct{ fakeAgent }

func (*slowUnblockAgent) UnblockAll(string, block.Query, time.Duration, string, bool) (int, error) {
	time.Sleep(time.Hour)
	return 7, nil
}

func (*slowUnblockAgent) AddRemaining(context.Context, *Confirmation, block.Query) *Confirmation {
	return nil
}

func TestSlowChangeIsAnswered(t *testing.T) {
	runWithFakeTime(t, &slowUnblockAgent{}, func(t *testing.T, p *pipeListener) {
		conn := p.sendRequest(t, "")
		defer conn.Close()
		const request = "POST /v1/unblock HTTP/1.1\r\nHost: x\r\nContent-Length: 12\r\n\r\n" + `{"all":true}`
		if _, err := io.WriteString(conn, request); err != nil {
			t.Fatal(err)
		}

		var done Done
		if err := json.Unmarshal(wantOK(t, "unblock", conn), &done); err != nil || done.Total != 7 {
			t.Errorf("unblock: total %d and error %v, want 7 and none", done.Total, err)
		}
	})
}
