package control

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"path/filepath"
	"strings"
	"testing"
)

// TestRequestOfDisconnectedClientIsSkipped queues two requests before the server starts, as if the agent had hung. The
// one whose client has disconnected must be skipped. The one whose client has only shut down writing must be executed.
func TestRequestOfDisconnectedClientIsSkipped(t *testing.T) {
	path := filepath.Join(t.TempDir(), "sock")
	l, err := Listen(path)
	if err != nil {
		t.Fatal(err)
	}
	send := func(prefix string) *net.UnixConn {
		c, err := net.Dial("unix", path)
		if err != nil {
			t.Fatal(err)
		}
		body := fmt.Sprintf(`{"prefix":%q}`, prefix)
		fmt.Fprintf(c, "POST /v1/block HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n%s", len(body), body)
		return c.(*net.UnixConn)
	}
	send("198.18.0.1").Close()
	waits := send("198.18.0.2")
	defer waits.Close()
	if err := waits.CloseWrite(); err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(t.Context())
	agent := new(fakeAgent)
	done := make(chan error, 1)
	go func() { done <- NewServer(agent, slog.New(slog.DiscardHandler)).Run(ctx, l) }()
	answer, err := io.ReadAll(waits)
	stop()
	<-done
	if err != nil || !strings.HasPrefix(string(answer), "HTTP/1.1 200 ") {
		t.Errorf("%v, %s", err, answer)
	}
	if calls := strings.Join(agent.calls, "; "); strings.Contains(calls, "198.18.0.1") || !strings.Contains(calls, "198.18.0.2") {
		t.Errorf("agent calls: %s", calls)
	}
}
