package responder

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/netip"
	"net/smtp"
	"net/textproto"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/enforce/sessions"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// startServer starts a Server on loopback and returns it with its address. Options that are not set get defaults.
func startServer(t *testing.T, o ServerOptions) (*Server, string) {
	t.Helper()
	o.Name = "mx.example.org"
	if o.MaxSessions == 0 {
		o.MaxSessions = 10
	}
	if o.Timeouts.Session == 0 {
		o.Timeouts = Timeouts{Command: time.Minute, Session: time.Minute}
	}
	if o.Accept == nil {
		o.Accept = func(netip.AddrPort) bool { return true }
	}
	if o.Reject == nil {
		o.Reject = func(netip.AddrPort) Rejection { return blockedRejection() }
	}
	if o.OnPanic == nil {
		o.OnPanic = func(any, []byte) {}
	}
	if o.OnClose == nil {
		o.OnClose = func(netip.AddrPort, bool) {}
	}
	o.Sessions = new(sessions.Redirected)

	s, err := NewServer(o)
	must(t, err)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)

	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- s.Serve(ctx, l) }()
	t.Cleanup(func() {
		cancel()
		must(t, <-done)
	})
	return s, l.Addr().String()
}

// dialAndSend connects to addr and writes input. The connection is closed when the test ends.
func dialAndSend(t *testing.T, addr, input string) net.Conn {
	t.Helper()
	conn, err := net.Dial("tcp", addr)
	must(t, err)
	t.Cleanup(func() { conn.Close() })

	if input != "" {
		_, err = io.WriteString(conn, input)
		must(t, err)
	}
	return conn
}

func TestRejectionIsSentAfterSTARTTLS(t *testing.T) {
	closed := make(chan bool, 2)
	_, addr := startServer(t, ServerOptions{OnClose: func(_ netip.AddrPort, rejected bool) { closed <- rejected }})

	client, err := smtp.Dial(addr)
	must(t, err)
	must(t, client.StartTLS(&tls.Config{InsecureSkipVerify: true}))
	if ok, _ := client.Extension("STARTTLS"); ok {
		t.Error("STARTTLS is offered twice")
	}

	must(t, client.Mail("a@example.net"))
	err = client.Rcpt("b@example.org")
	reply, _ := errors.AsType[*textproto.Error](err)
	if reply == nil || reply.Code != 450 || reply.Msg != "4.7.1 you are blocked" {
		t.Errorf("RCPT returned %v, want 450 4.7.1 you are blocked", err)
	}

	must(t, client.Quit())
	if !<-closed {
		t.Error("OnClose reports that no rejection was sent")
	}
}

func TestIdleClientIsDisconnected(t *testing.T) {
	for _, input := range []string{"", "EHLO a\r\nMA"} {
		timeouts := Timeouts{Command: 50 * time.Millisecond, Session: time.Minute}
		_, addr := startServer(t, ServerOptions{Timeouts: timeouts})
		conn := dialAndSend(t, addr, input)

		must(t, conn.SetReadDeadline(time.Now().Add(30*time.Second)))
		_, err := io.Copy(io.Discard, conn) // returns when the server closes the connection
		if os.IsTimeout(err) {
			t.Errorf("the connection stays open after %q", input)
		}
	}
}

func TestConcurrentSessionsAreLimited(t *testing.T) {
	const limit, clients = 5, 50
	s, addr := startServer(t, ServerOptions{MaxSessions: limit})
	closed := make(chan bool, clients)

	for range clients {
		conn := dialAndSend(t, addr, "")
		go func() {
			_, _ = io.Copy(io.Discard, conn)
			closed <- true
		}()
		if n := s.slots.InUse(); n > limit {
			t.Errorf("%d sessions are open, want at most %d", n, limit)
		}
	}

	// The server disconnects all other clients.
	for range clients - limit {
		<-closed
	}
	if n := s.slots.InUse(); n != limit {
		t.Errorf("%d sessions remain, want %d", n, limit)
	}
}

// A panic ends only its own session. A client that Accept declines gets no greeting.
func TestServerSurvivesPanicAndClosesUnacceptedClient(t *testing.T) {
	var panics, calls atomic.Int32
	_, addr := startServer(t, ServerOptions{
		Accept: func(netip.AddrPort) bool {
			switch calls.Add(1) {
			case 1:
				panic("for the test")
			case 2:
				return false
			}
			return true
		},
		OnPanic: func(any, []byte) { panics.Add(1) },
	})

	for i, want := range []string{"", "", "220 mx.example.org ESMTP"} {
		conn := dialAndSend(t, addr, "")
		line, _ := bufio.NewReader(conn).ReadString('\n')
		if got := strings.TrimSpace(line); got != want {
			t.Errorf("client %d got the greeting %q, want %q", i+1, got, want)
		}
	}

	if panics.Load() != 1 {
		t.Errorf("got %d panics, want 1", panics.Load())
	}
}

// OnClose must run however a session ends, because the client's packets pass the filter until then.
func TestOnCloseRunsAfterDisconnectAndPanic(t *testing.T) {
	closed := make(chan bool, 1)
	_, addr := startServer(t, ServerOptions{
		Reject:  func(netip.AddrPort) Rejection { panic("for the test") },
		OnClose: func(_ netip.AddrPort, rejected bool) { closed <- rejected },
	})

	conn := dialAndSend(t, addr, "")
	must(t, conn.Close())
	wantCloseWithoutRejection(t, "after a disconnect", closed)

	// The recipient makes the server call Reject.
	dialAndSend(t, addr, "EHLO a\r\nMAIL FROM:<a@example.net>\r\nRCPT TO:<b@example.org>\r\n")
	wantCloseWithoutRejection(t, "after a panic", closed)
}

// wantCloseWithoutRejection waits for the next call of OnClose, whose argument rejected is sent on closed.
func wantCloseWithoutRejection(t *testing.T, when string, closed <-chan bool) {
	t.Helper()
	select {
	case rejected := <-closed:
		if rejected {
			t.Errorf("%s, OnClose reports a rejection, want none", when)
		}
	case <-time.After(30 * time.Second):
		t.Fatalf("%s, OnClose was not called", when)
	}
}
