package responder

import (
	"bufio"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/netip"
	"net/smtp"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// serve starts a server on loopback and returns where.
func serve(t *testing.T, o ServerOptions) (*Server, string) {
	t.Helper()
	o.Name = "mx.example.org"
	if o.Most == 0 {
		o.Most = 10
	}
	if o.Patience.Total == 0 {
		o.Patience = Patience{time.Minute, time.Minute}
	}
	if o.Greet == nil {
		o.Greet = func(netip.AddrPort) bool { return true }
	}
	if o.Refuse == nil {
		o.Refuse = func(netip.AddrPort) Refusal { return blocked() }
	}
	if o.Mishap == nil {
		o.Mishap = func(any, []byte) {}
	}
	if o.Over == nil {
		o.Over = func(netip.AddrPort, bool) {}
	}
	s, err := NewServer(o)
	must(t, err)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- s.Serve(ctx, l) }()
	t.Cleanup(func() { cancel(); must(t, <-done) })
	return s, l.Addr().String()
}

// A sender that encrypts hears the same.
func TestSTARTTLS(t *testing.T) {
	over := make(chan bool, 2)
	_, at := serve(t, ServerOptions{Over: func(_ netip.AddrPort, told bool) { over <- told }})
	c, err := smtp.Dial(at)
	must(t, err)
	must(t, c.StartTLS(&tls.Config{InsecureSkipVerify: true}))
	if ok, _ := c.Extension("STARTTLS"); ok {
		t.Error("STARTTLS is offered twice")
	}
	must(t, c.Mail("a@example.net"))
	if err := c.Rcpt("b@example.org"); err == nil || err.Error() != `450 "4.7.1 you are blocked"` && err.Error() != "450 4.7.1 you are blocked" {
		t.Errorf("RCPT: %v", err)
	}
	must(t, c.Quit())
	if !<-over {
		t.Error("the server does not know that it was heard")
	}
}

// Whoever is silent, or reads nothing, is cut off.
func TestSlow(t *testing.T) {
	for _, says := range []string{"", "EHLO a\r\nMA"} {
		_, at := serve(t, ServerOptions{Patience: Patience{50 * time.Millisecond, time.Minute}})
		c, err := net.Dial("tcp", at)
		must(t, err)
		defer c.Close()
		_, err = c.Write([]byte(says))
		must(t, err)
		must(t, c.SetReadDeadline(time.Now().Add(30*time.Second)))
		for b := make([]byte, 512); err == nil; {
			_, err = c.Read(b)
		}
		if os.IsTimeout(err) {
			t.Errorf("after %q it goes on", says)
		}
	}
}

// However many come, the places are bounded, and all others are closed.
func TestCrowd(t *testing.T) {
	const most, come = 5, 50
	s, at := serve(t, ServerOptions{Most: most})
	closed := make(chan bool, come)
	for range come {
		c, err := net.Dial("tcp", at)
		must(t, err)
		defer c.Close()
		go func() {
			_, _ = io.Copy(io.Discard, c)
			closed <- true
		}()
		if n := s.Talking(); n > most {
			t.Errorf("%d talk at once", n)
		}
	}
	for range come - most {
		<-closed
	}
	if n := s.Talking(); n != most {
		t.Errorf("%d of %d are left", n, most)
	}
}

// A panic ends one conversation. Who is not to be answered hears nothing.
func TestGreet(t *testing.T) {
	var mishaps, asked atomic.Int32
	_, at := serve(t, ServerOptions{
		Greet: func(netip.AddrPort) bool {
			n := asked.Add(1)
			if n == 1 {
				panic("for the test")
			}
			return n > 2
		},
		Mishap: func(any, []byte) { mishaps.Add(1) },
	})
	for i, want := range []string{"", "", "220 mx.example.org ESMTP"} {
		c, err := net.Dial("tcp", at)
		must(t, err)
		defer c.Close()
		line, _ := bufio.NewReader(c).ReadString('\n')
		if got := strings.TrimSpace(line); got != want {
			t.Errorf("%s: %q, want %q", fmt.Sprint("client ", i+1), got, want)
		}
	}
	if mishaps.Load() != 1 {
		t.Errorf("%d mishaps", mishaps.Load())
	}
}

// However a conversation ends, the server says that it is over: until then the packets of its client pass.
func TestOver(t *testing.T) {
	over := make(chan bool, 1)
	_, at := serve(t, ServerOptions{
		Refuse: func(netip.AddrPort) Refusal { panic("for the test") },
		Over:   func(_ netip.AddrPort, told bool) { over <- told },
	})
	for _, says := range []string{"", "EHLO a\r\nMAIL FROM:<a@example.net>\r\nRCPT TO:<b@example.org>\r\n"} {
		c, err := net.Dial("tcp", at)
		must(t, err)
		_, err = c.Write([]byte(says))
		must(t, err)
		if says == "" {
			must(t, c.Close())
		} else {
			defer c.Close()
		}
		select {
		case told := <-over:
			if told {
				t.Errorf("after %q the server believes that it was heard", says)
			}
		case <-time.After(30 * time.Second):
			t.Fatalf("after %q it does not end", says)
		}
	}
}
