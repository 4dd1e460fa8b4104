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

	"github.com/mxshield/mxshield/agent/internal/enforce/sessions"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// startServer starts a Server on loopback and returns it with its address.
func startServer(t *testing.T, o ServerOptions) (*Server, string) {
	t.Helper()
	o.Name = "mx.example.org"
	if o.MaxSessions == 0 {
		o.MaxSessions = 10
	}
	if o.Timeouts.Session == 0 {
		o.Timeouts = Timeouts{time.Minute, time.Minute}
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
		_, addr := startServer(t, ServerOptions{Timeouts: Timeouts{50 * time.Millisecond, time.Minute}})
		conn, err := net.Dial("tcp", addr)
		must(t, err)
		defer conn.Close()
		_, err = conn.Write([]byte(input))
		must(t, err)

		must(t, conn.SetReadDeadline(time.Now().Add(30*time.Second)))
		for b := make([]byte, 512); err == nil; {
			_, err = conn.Read(b)
		}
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
		conn, err := net.Dial("tcp", addr)
		must(t, err)
		defer conn.Close()
		go func() {
			_, _ = io.Copy(io.Discard, conn)
			closed <- true
		}()
		if n := s.slots.InUse(); n > limit {
			t.Errorf("%d sessions are open, want at most %d", n, limit)
		}
	}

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
			n := calls.Add(1)
			if n == 1 {
				panic("for the test")
			}
			return n > 2
		},
		OnPanic: func(any, []byte) { panics.Add(1) },
	})

	for i, want := range []string{"", "", "220 mx.example.org ESMTP"} {
		conn, err := net.Dial("tcp", addr)
		must(t, err)
		defer conn.Close()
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

	for _, input := range []string{"", "EHLO a\r\nMAIL FROM:<a@example.net>\r\nRCPT TO:<b@example.org>\r\n"} {
		conn, err := net.Dial("tcp", addr)
		must(t, err)
		_, err = conn.Write([]byte(input))
		must(t, err)
		if input == "" {
			must(t, conn.Close())
		} else {
			defer conn.Close()
		}

		select {
		case rejected := <-closed:
			if rejected {
				t.Errorf("after %q, OnClose reports a rejection", input)
			}
		case <-time.After(30 * time.Second):
			t.Fatalf("after %q, OnClose was not called", input)
		}
	}
}
