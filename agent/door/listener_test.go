package door

import (
	"errors"
	"io"
	"net"
	"net/http"
	"testing"
	"time"
)

// startServer starts an HTTP server with n slots. It responds to "/" at once. For "/wait" it signals on requested and
// responds after a receive from respond.
func startServer(t *testing.T, n int, identify func(net.Conn) (Client, bool)) (at string, requested chan struct{}, respond chan struct{}) {
	t.Helper()
	inner, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	requested = make(chan struct{})
	respond = make(chan struct{})
	srv := &http.Server{
		ReadHeaderTimeout: time.Minute,
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/wait" {
				requested <- struct{}{}
				<-respond
			}
			_, _ = io.WriteString(w, "here")
		}),
	}
	done := make(chan error, 1)
	go func() { done <- Serve(srv, Listen(inner, New(n), identify)) }()
	t.Cleanup(func() {
		srv.Close()
		if err := <-done; !errors.Is(err, http.ErrServerClosed) {
			t.Error(err)
		}
	})
	return inner.Addr().String(), requested, respond
}

func dial(t *testing.T, at string) net.Conn {
	t.Helper()
	c, err := net.Dial("tcp", at)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	_ = c.SetDeadline(time.Now().Add(30 * time.Second))
	return c
}

func send(t *testing.T, c net.Conn, text string) {
	t.Helper()
	if _, err := io.WriteString(c, text); err != nil {
		t.Fatal(err)
	}
}

// expectClosed waits until the server closes c, and discards any data.
func expectClosed(t *testing.T, what string, c net.Conn) {
	t.Helper()
	var timeout net.Error
	if _, err := io.Copy(io.Discard, c); errors.As(err, &timeout) && timeout.Timeout() {
		t.Errorf("%s: still open", what)
	}
}

// The server has two slots. The connection that awaits a response keeps its slot however many others arrive, and the
// other slot goes to the newest connection.
func TestServeKeepsConnectionAwaitingResponse(t *testing.T) {
	at, requested, respond := startServer(t, 2, nil)
	waitingClient := dial(t, at)
	send(t, waitingClient, "GET /wait HTTP/1.0\r\n\r\n")
	<-requested
	slowClient := dial(t, at)
	for _, b := range []string{"G", "E", "T"} {
		send(t, slowClient, b)
	}
	for range 20 {
		next := dial(t, at)
		expectClosed(t, "slow client", slowClient)
		slowClient = next
		send(t, slowClient, "G")
	}
	c := dial(t, at)
	send(t, c, "GET / HTTP/1.0\r\n\r\n")
	if b, err := io.ReadAll(c); err != nil || string(b[max(0, len(b)-4):]) != "here" {
		t.Errorf("the new client got %q, %v", b, err)
	}
	close(respond)
	if b, err := io.ReadAll(waitingClient); err != nil || string(b[max(0, len(b)-4):]) != "here" {
		t.Errorf("the waiting client got %q, %v", b, err)
	}
}

func TestDisallowedConnectionUsesNoSlot(t *testing.T) {
	first := true
	at, _, _ := startServer(t, 1, func(net.Conn) (Client, bool) {
		defer func() { first = false }()
		return Client{}, first
	})
	c := dial(t, at)
	for range 10 {
		expectClosed(t, "disallowed client", dial(t, at))
	}
	send(t, c, "GET / HTTP/1.0\r\n\r\n")
	if b, err := io.ReadAll(c); err != nil || len(b) == 0 {
		t.Errorf("the allowed client got %q, %v", b, err)
	}
}
