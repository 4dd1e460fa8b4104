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
	defer func(path string) { serviceSocket = path }(serviceSocket)
	serviceSocket = filepath.Join(dir, "control.sock")
	a := &agentClient{socket: serviceSocket, client: control.NewClient(serviceSocket, slowRequestTimeout)}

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

	if err := a.sendWithRetry(t.Context(), send); err != nil {
		t.Errorf("request to a starting agent: %v", err)
	}
	if attempts != 2 {
		t.Errorf("request to a starting agent took %d attempts, want 2", attempts)
	}

	// A stopped agent has no socket directory, so the client must not retry.
	if err := os.RemoveAll(dir); err != nil {
		t.Fatal(err)
	}
	const earlier = 2 // so that send does not create the socket again
	attempts = earlier
	if err := a.sendWithRetry(t.Context(), send); err == nil {
		t.Error("request to a stopped agent succeeded, want an error")
	}
	if got := attempts - earlier; got != 1 {
		t.Errorf("request to a stopped agent took %d attempts, want 1", got)
	}
}
