package commands

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
)

// A gatedAgent completes no list until its gate is opened.
type gatedAgent struct {
	*fakeAgent
	gate    chan struct{}
	waiting atomic.Int32
}

func (a *gatedAgent) List(q block.Query) control.List {
	a.waiting.Add(1)
	<-a.gate
	return a.fakeAgent.List(q)
}

// A statusRecorder remembers the status of a response.
type statusRecorder struct {
	http.ResponseWriter
	status int
}

func (r *statusRecorder) WriteHeader(status int) {
	r.status = status
	r.ResponseWriter.WriteHeader(status)
}

// serveHandler serves HTTP on a new Unix socket.
func serveHandler(t *testing.T, handler http.HandlerFunc) (socket string) {
	socket = filepath.Join(t.TempDir(), "sock")
	l, err := control.Listen(socket)
	if err != nil {
		t.Fatal(err)
	}

	server := &httptest.Server{Listener: l, Config: &http.Server{Handler: handler, ReadHeaderTimeout: time.Minute}}
	server.Start()
	t.Cleanup(server.Close)
	return socket
}

// The commands are more than the agent queues, so that it rejects some of their requests.
func TestFiftySimultaneousListsSucceed(t *testing.T) {
	table := block.New(block.Options{Origin: "mx1"})
	agent := &gatedAgent{fakeAgent: &fakeAgent{table: table}, gate: make(chan struct{})}
	api := newControlServer(agent).Handler()
	rejected := make(chan struct{})
	reportRejection := sync.OnceFunc(func() { close(rejected) })
	socket := serveHandler(t, func(w http.ResponseWriter, r *http.Request) {
		recorder := &statusRecorder{ResponseWriter: w}
		api.ServeHTTP(recorder, r)
		if recorder.status == http.StatusServiceUnavailable {
			reportRejection()
		}
	})
	mustRunCtl(t, "--socket", socket, "block", "198.18.0.1")

	// The clients are called directly, because package cli modifies global flags while it parses a command line.
	results := make([]error, 50)
	var commands sync.WaitGroup
	for i := range results {
		client := &agentClient{term: &terminal{jsonMode: true}, socket: socket}
		options := control.ListOptions{Sort: control.ListColumns[i%len(control.ListColumns)]}
		commands.Go(func() {
			summary, err := client.fetchSelectedEntries(t.Context(), url.Values{}, noLimit, options,
				func([]control.Listed) error { return nil })
			if err == nil && summary.returnedCount != 1 {
				err = fmt.Errorf("got %d entries, want 1", summary.returnedCount)
			}
			results[i] = err
		})
	}

	// While the queue is full, other commands work, and the agent builds only two lists.
	<-rejected
	for _, line := range []string{"why 198.18.0.9", "block 198.18.0.2", "unblock 198.18.0.2"} {
		if got := runCommandLine(t, socket, line); got.code != exitOK {
			t.Errorf("%s: exit %d with %q, want success", line, got.code, got.stderr)
		}
	}
	if n := agent.waiting.Load(); n > 2 {
		t.Errorf("the agent builds %d lists at once, want at most 2", n)
	}

	close(agent.gate)
	commands.Wait()
	if err := errors.Join(results...); err != nil {
		t.Error(err)
	}
}

// An agent of release 0.13.5 ignores the parameters for sorting, and responds in JSON.
func TestListWithAgentThatCannotSort(t *testing.T) {
	api := newControlServer(newReviewedAgent(t)).Handler()
	socket := serveHandler(t, func(w http.ResponseWriter, r *http.Request) {
		r.Header.Del("Accept")
		params := r.URL.Query()
		params.Del("sort")
		params.Del("known")
		r.URL.RawQuery = params.Encode()
		api.ServeHTTP(w, r)
	})

	for _, command := range []string{"list", "export"} {
		wantContains(t, command, mustRunCtl(t, "--socket", socket, command), "192.0.2.1", "192.0.2.2")
	}
	for _, line := range []string{"list --sort drops", "list --known"} {
		got := runCommandLine(t, socket, line)
		if got.code == exitOK || got.stdout != "" {
			t.Errorf("%s: exit %d with the output %q, want only an error", line, got.code, got.stdout)
		}
		wantContains(t, line, got.stderr, "same version")
	}
}

// A response in JSON has a maximum number of entries, which is 1 here.
func TestListFailsIfAgentCutsItShort(t *testing.T) {
	api := newControlServer(newReviewedAgent(t)).Handler()
	socket := serveHandler(t, func(w http.ResponseWriter, r *http.Request) {
		r.Header.Del("Accept")
		params := r.URL.Query()
		params.Set("limit", "1")
		r.URL.RawQuery = params.Encode()
		api.ServeHTTP(w, r)
	})

	wantContains(t, "list --limit 1", mustRunCtl(t, "--socket", socket, "list", "--limit", "1"), "more not shown")
	for _, line := range []string{"export", "list --limit 0", "list --limit 2"} {
		got := runCommandLine(t, socket, line)
		if got.code == exitOK {
			t.Errorf("%s succeeded with the output %q, want an error", line, got.stdout)
		}
		wantContains(t, line, got.stderr, "same version")
	}
}
