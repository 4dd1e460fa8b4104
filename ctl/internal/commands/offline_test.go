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

// TestAgentThatStarts: a command that comes while a reload starts the agent anew waits for it.
func TestAgentThatStarts(t *testing.T) {
	dir := t.TempDir()
	was := serviceSocket
	defer func() { serviceSocket = was }()
	serviceSocket = filepath.Join(dir, "control.sock")
	a := &agentClient{socket: serviceSocket}
	asked := 0
	answer := func(ctx context.Context, c *control.Client) error {
		if asked++; asked == 2 { // nobody was there at the first time
			l, err := net.Listen("unix", serviceSocket)
			if err != nil {
				t.Fatal(err)
			}
			s := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write([]byte("{}")) })}
			go func() { _ = s.Serve(l) }()
			t.Cleanup(func() { s.Close() })
		}
		return c.Get(ctx, "/v1/status", nil, new(struct{}))
	}
	client := control.NewClient(serviceSocket, patience)
	if err := a.reach(t.Context(), client, answer); err != nil || asked != 2 {
		t.Errorf("asked %d times: %v", asked, err)
	}

	// The folder of an agent that was stopped is gone: nobody waits for that one.
	if err := os.RemoveAll(dir); err != nil {
		t.Fatal(err)
	}
	asked = 2
	if err := a.reach(t.Context(), client, answer); err == nil || asked != 3 {
		t.Errorf("asked %d times: %v", asked-2, err)
	}
}
