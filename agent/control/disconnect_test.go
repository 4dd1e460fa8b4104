package control

import (
	"context"
	"fmt"
	"io"
	"net"
	"path/filepath"
	"strings"
	"testing"
)

// sendBlockRequest connects to the socket at path, and writes a request without waiting for the response.
func sendBlockRequest(t *testing.T, path, prefix string) *net.UnixConn {
	t.Helper()
	conn, err := net.Dial("unix", path)
	if err != nil {
		t.Fatal(err)
	}

	body := fmt.Sprintf(`{"prefix":%q}`, prefix)
	fmt.Fprintf(conn, "POST /v1/block HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n%s", len(body), body)
	return conn.(*net.UnixConn)
}

// TestRequestOfDisconnectedClientIsSkipped queues two requests before the server starts, as if the agent had hung. The
// one whose client has disconnected must be skipped. The one whose client has only shut down writing must be executed.
func TestRequestOfDisconnectedClientIsSkipped(t *testing.T) {
	path := filepath.Join(t.TempDir(), "sock")
	listener, err := Listen(path)
	if err != nil {
		t.Fatal(err)
	}

	disconnected := sendBlockRequest(t, path, "198.18.0.1")
	disconnected.Close()
	waiting := sendBlockRequest(t, path, "198.18.0.2")
	defer waiting.Close()
	if err := waiting.CloseWrite(); err != nil {
		t.Fatal(err)
	}

	// Run the server until it has responded to the waiting client.
	ctx, stop := context.WithCancel(t.Context())
	agent := new(fakeAgent)
	done := make(chan error, 1)
	go func() { done <- newQuietServer(agent).Run(ctx, listener) }()
	response, err := io.ReadAll(waiting)
	stop()
	<-done

	if err != nil {
		t.Fatalf("reading the response: %v", err)
	}
	if !strings.HasPrefix(string(response), "HTTP/1.1 200 ") {
		t.Errorf("response to the waiting client = %q, want status 200", response)
	}
	agent.wantCalls(t, "two queued requests", "block 198.18.0.2/32 0s ")
}
