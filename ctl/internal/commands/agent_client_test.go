package commands

import (
	"context"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"testing"

	"github.com/mxshield/mxshield/agent/control"
)

// TestClientWaitsForStartingAgent checks that a command waits for an agent that is restarting because of a reload.
func TestClientWaitsForStartingAgent(t *testing.T) {
	dir := t.TempDir()
	was := serviceSocket
	defer func() { serviceSocket = was }()
	serviceSocket = filepath.Join(dir, "control.sock")
	a := &agentClient{socket: serviceSocket}
	attempts := 0
	send := func(ctx context.Context, c *control.Client) error {
		attempts++
		if attempts == 2 { // The socket appears only for the second attempt.
			l, err := net.Listen("unix", serviceSocket)
			if err != nil {
				t.Fatal(err)
			}
			s := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
				_, _ = w.Write([]byte("{}"))
			})}
			go func() { _ = s.Serve(l) }()
			t.Cleanup(func() { s.Close() })
		}
		return c.Get(ctx, "/v1/status", nil, new(struct{}))
	}
	client := control.NewClient(serviceSocket, slowRequestTimeout)
	if err := a.sendWithRetry(t.Context(), client, send); err != nil || attempts != 2 {
		t.Errorf("%d attempts, want 2: %v", attempts, err)
	}

	// A stopped agent has no socket directory, so the client must not retry.
	if err := os.RemoveAll(dir); err != nil {
		t.Fatal(err)
	}
	attempts = 2
	if err := a.sendWithRetry(t.Context(), client, send); err == nil || attempts != 3 {
		t.Errorf("%d attempts, want 1: %v", attempts-2, err)
	}
}
