package commands

import (
	"context"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/control"
)

// newServiceClient returns a client for a socket in dir, which counts as that of the systemd service during the test.
func newServiceClient(t *testing.T, dir string) *agentClient {
	original := serviceSocket
	t.Cleanup(func() { serviceSocket = original })

	serviceSocket = filepath.Join(dir, "control.sock")
	return &agentClient{socket: serviceSocket, client: control.NewClient(serviceSocket, time.Minute)}
}

// serveEmptyResponses answers every request on a new socket with an empty JSON object, until the test ends.
func serveEmptyResponses(t *testing.T, socket string) {
	t.Helper()
	l, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}

	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = w.Write([]byte("{}"))
	})}
	go func() { _ = server.Serve(l) }()
	t.Cleanup(func() { server.Close() })
}

// While the agent restarts because of a reload, its directory exists but its socket does not. A command must wait.
func TestClientWaitsForStartingAgent(t *testing.T) {
	client := newServiceClient(t, t.TempDir())

	attempts := 0
	err := client.sendWithRetry(t.Context(), func(ctx context.Context, c *control.Client) error {
		attempts++
		if attempts == 2 {
			serveEmptyResponses(t, client.socket)
		}
		return c.Get(ctx, "/v1/status", nil, new(struct{}))
	})

	if err != nil {
		t.Errorf("request to a starting agent: %v", err)
	}
	if attempts != 2 {
		t.Errorf("request to a starting agent took %d attempts, want 2", attempts)
	}
}

// A stopped agent has no socket directory, so a command must fail at once.
func TestClientDoesNotWaitForStoppedAgent(t *testing.T) {
	client := newServiceClient(t, filepath.Join(t.TempDir(), "missing"))

	attempts := 0
	err := client.sendWithRetry(t.Context(), func(ctx context.Context, c *control.Client) error {
		attempts++
		return c.Get(ctx, "/v1/status", nil, new(struct{}))
	})

	if err == nil {
		t.Error("request to a stopped agent succeeded, want an error")
	}
	if attempts != 1 {
		t.Errorf("request to a stopped agent took %d attempts, want 1", attempts)
	}
}

// An agent that answers the probe will carry out the slow request, so the command must not queue it too.
func TestSlowRequestIsNotRepeatedWithoutAgent(t *testing.T) {
	dir := t.TempDir()
	l, err := net.Listen("unix", filepath.Join(dir, "control.sock"))
	if err != nil {
		t.Fatal(err)
	}
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/v1/alive" {
			<-t.Context().Done()
		}
		http.NotFound(w, r)
	})}
	go func() { _ = server.Serve(l) }()
	t.Cleanup(func() { server.Close() })

	for _, command := range []string{"unblock 198.18.0.1", "block 198.18.0.1 198.18.0.2", "list", "status", "on"} {
		got := runCtl(t, append([]string{"--dir", dir, "--timeout", "50ms"}, strings.Fields(command)...)...)
		if got.code != exitNoAgent || got.stdout != "" || strings.Contains(got.stderr, "note:") {
			t.Errorf("%s: got %+v, want exit code %d and only an error", command, got, exitNoAgent)
		}
		wantContains(t, command, got.stderr, "the agent is running, but has not answered")
	}

	if files, _ := os.ReadDir(dir); len(files) != 1 {
		t.Errorf("the state directory has %v, want only the socket", files)
	}
}
