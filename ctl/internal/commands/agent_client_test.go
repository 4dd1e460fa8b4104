package commands

import (
	"context"
	"net"
	"net/http"
	"path/filepath"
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
