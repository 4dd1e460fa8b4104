package door

import (
	"errors"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"
)

// A testServer is an HTTP server that responds to "/" at once. For "/wait" it signals on requested, and responds after
// a receive from respond.
type testServer struct {
	addr               string
	requested, respond chan struct{}
}

const responseBody = "here"

func startServer(t *testing.T, slots int, identify func(net.Conn) (Client, bool)) *testServer {
	t.Helper()

	inner, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}

	s := &testServer{addr: inner.Addr().String(), requested: make(chan struct{}), respond: make(chan struct{})}
	srv := &http.Server{
		ReadHeaderTimeout: time.Minute,
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/wait" {
				s.requested <- struct{}{}
				<-s.respond
			}
			_, _ = io.WriteString(w, responseBody)
		}),
	}

	done := make(chan error, 1)
	go func() { done <- Serve(srv, Listen(inner, New(slots), identify)) }()
	t.Cleanup(func() {
		srv.Close()
		if err := <-done; !errors.Is(err, http.ErrServerClosed) {
			t.Errorf("Serve returned %v, want %v", err, http.ErrServerClosed)
		}
	})
	return s
}

func dial(t *testing.T, addr string) net.Conn {
	t.Helper()

	c, err := net.Dial("tcp", addr)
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
		t.Errorf("the connection of the %s is still open, want it closed", what)
	}
}

// expectResponse reads from c until the server closes it, and checks the end of the response.
func expectResponse(t *testing.T, what string, c net.Conn) {
	t.Helper()
	response, err := io.ReadAll(c)
	if err != nil {
		t.Fatalf("reading the response to the %s: %v", what, err)
	}
	if !strings.HasSuffix(string(response), responseBody) {
		t.Errorf("response to the %s = %q, want the body %q", what, response, responseBody)
	}
}

// The server has two slots. The connection that awaits a response keeps its slot however many others arrive, and the
// other slot goes to the newest connection.
func TestServeKeepsConnectionAwaitingResponse(t *testing.T) {
	const slots = 2
	server := startServer(t, slots, nil)
	waitingClient := dial(t, server.addr)
	send(t, waitingClient, "GET /wait HTTP/1.0\r\n\r\n")
	<-server.requested

	// Clients that never complete a request evict each other.
	slowClient := dial(t, server.addr)
	for _, b := range []string{"G", "E", "T"} {
		send(t, slowClient, b)
	}
	for range 20 {
		next := dial(t, server.addr)
		expectClosed(t, "slow client", slowClient)
		slowClient = next
		send(t, slowClient, "G")
	}

	// A client with a complete request takes the second slot, and both are served.
	newClient := dial(t, server.addr)
	send(t, newClient, "GET / HTTP/1.0\r\n\r\n")
	expectResponse(t, "new client", newClient)

	close(server.respond)
	expectResponse(t, "waiting client", waitingClient)
}

func TestDisallowedConnectionUsesNoSlot(t *testing.T) {
	accepted := 0
	allowOnlyFirst := func(net.Conn) (Client, bool) {
		accepted++
		return Client{}, accepted == 1
	}
	const slots = 1
	server := startServer(t, slots, allowOnlyFirst)

	allowedClient := dial(t, server.addr)
	for range 10 {
		expectClosed(t, "disallowed client", dial(t, server.addr))
	}

	send(t, allowedClient, "GET / HTTP/1.0\r\n\r\n")
	expectResponse(t, "allowed client", allowedClient)
}
