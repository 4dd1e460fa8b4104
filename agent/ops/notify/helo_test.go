package notify

import (
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http/httptest"
	"slices"
	"sync"
	"testing"

	"github.com/emersion/go-smtp"

	"github.com/mxshield/mxshield/agent/lib/retry"
)

// connAt is a connection that has the same IP address at both ends.
type connAt struct {
	net.Conn
	ip string
}

func (c connAt) LocalAddr() net.Addr  { return &net.TCPAddr{IP: net.ParseIP(c.ip)} }
func (c connAt) RemoteAddr() net.Addr { return c.LocalAddr() }

func TestHeloNames(t *testing.T) {
	for _, tt := range []struct {
		node, ip       string
		isReport       bool
		name, fallback string
	}{
		{"mx1.example.org", "127.0.0.1", false, "mx1.example.org", "[127.0.0.1]"},
		{"mx1.example.org", "192.0.2.25", false, "mx1.example.org", ""},
		{"mx1.example.org", "127.0.0.1", true, "[127.0.0.1]", "mx1.example.org"},
		{"mx1.example.org", "192.0.2.25", true, "[192.0.2.25]", ""},
		{"mx1", "127.0.0.1", false, "[127.0.0.1]", "example.com"},
		{"mx1", "::1", true, "[IPv6:::1]", "example.com"},
		{"mx1", "2001:db8::25", false, "[IPv6:2001:db8::25]", ""},
	} {
		s := mailSender{node: tt.node, hidesNode: tt.isReport, from: "abuse@example.com"}
		if name, fallback := s.heloNames(connAt{ip: tt.ip}); name != tt.name || fallback != tt.fallback {
			t.Errorf("%+v: got %q and %q", tt, name, fallback)
		}
	}
}

// A heloChecker is an SMTP server that rejects some EHLO names, in its reply to one command.
type heloChecker struct {
	codes    map[string]int // by name
	command  string
	needsTLS bool

	mu       sync.Mutex
	accepted []string // the EHLO name of each message
}

type heloSession struct {
	*heloChecker
	conn *smtp.Conn
}

func (h *heloChecker) NewSession(c *smtp.Conn) (smtp.Session, error) {
	s := heloSession{h, c}
	return s, s.replyTo("EHLO")
}

func (s heloSession) replyTo(command string) error {
	if _, hasTLS := s.conn.TLSConnectionState(); s.needsTLS && !hasTLS && command == "MAIL" {
		return &smtp.SMTPError{Code: 530, Message: "Must issue a STARTTLS command first"}
	}
	if code := s.codes[s.conn.Hostname()]; code != 0 && command == s.command {
		return &smtp.SMTPError{Code: code, EnhancedCode: smtp.NoEnhancedCode, Message: "Helo command rejected"}
	}
	return nil
}

func (s heloSession) Reset()                               {}
func (s heloSession) Logout() error                        { return nil }
func (s heloSession) Mail(string, *smtp.MailOptions) error { return s.replyTo("MAIL") }
func (s heloSession) Rcpt(string, *smtp.RcptOptions) error { return s.replyTo("RCPT") }

func (s heloSession) Data(io.Reader) error {
	if err := s.replyTo("DATA"); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.accepted = append(s.accepted, s.conn.Hostname())
	return nil
}

// serve starts the server on a free loopback port, and returns its address.
func (h *heloChecker) serve(t *testing.T, certificates []tls.Certificate) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server := smtp.NewServer(h)
	server.TLSConfig = &tls.Config{Certificates: certificates}
	go server.Serve(l)
	t.Cleanup(func() { server.Close() })
	return l.Addr().String()
}

func TestMailIsSentIfServerAcceptsEitherHeloName(t *testing.T) {
	web := httptest.NewTLSServer(nil) // started only for its test certificate
	defer web.Close()

	const literal, domain, node = "[127.0.0.1]", "example.org", "mx1.example.org"
	for _, tt := range []struct {
		node       string
		codes      map[string]int
		want       []string
		isDeferred bool
	}{
		{"mx1", nil, []string{literal}, false},
		{"mx1", map[string]int{domain: 554}, []string{literal}, false},
		{"mx1", map[string]int{literal: 550}, []string{domain}, false},
		{"mx1", map[string]int{literal: 450}, []string{domain}, false},
		{node, map[string]int{node: 554}, []string{literal}, false},
		{node, map[string]int{literal: 550}, []string{node}, false},
		{"mx1", map[string]int{literal: 550, domain: 554}, nil, false},
		{"mx1", map[string]int{literal: 450, domain: 554}, nil, true},
		{"mx1", map[string]int{literal: 550, domain: 450}, nil, true},
	} {
		for _, command := range []string{"EHLO", "MAIL", "RCPT", "DATA"} {
			for _, needsTLS := range []bool{false, true} {
				t.Run(fmt.Sprint(tt.node, tt.codes, command, needsTLS), func(t *testing.T) {
					h := &heloChecker{codes: tt.codes, command: command, needsTLS: needsTLS}
					server := h.serve(t, web.TLS.Certificates)

					_, err := Deliver(t.Context(), server, tt.node, "a@"+domain, "b@example.net", []byte("text\r\n"))

					if (err == nil) != (tt.want != nil) || IsDeferred(err) != tt.isDeferred {
						t.Errorf("Deliver = %v, want success: %t, a deferral: %t", err, tt.want != nil, tt.isDeferred)
					}
					h.mu.Lock()
					defer h.mu.Unlock()
					if !slices.Equal(h.accepted, tt.want) {
						t.Errorf("messages were accepted after EHLO %q, want %q", h.accepted, tt.want)
					}
				})
			}
		}
	}
}

// By default, a domain in an access table of Postfix also matches its subdomains, and so the name of the node.
func TestNotificationIsSentIfServerAcceptsEitherHeloName(t *testing.T) {
	const literal, node = "[127.0.0.1]", "mx1.example.org"
	for rejected, want := range map[string]string{"other.example": node, literal: node, node: literal} {
		h := &heloChecker{codes: map[string]int{rejected: 554}, command: "RCPT"}
		channel := MailChannel(h.serve(t, nil), node, func() string { return "a@example.org" }, "b@example.org")

		if _, err := channel.send(t.Context(), &Message{}); err != nil {
			t.Errorf("with %s rejected, send = %v, want success", rejected, err)
		}

		h.mu.Lock()
		if !slices.Equal(h.accepted, []string{want}) {
			t.Errorf("with %s rejected, messages were accepted after EHLO %q, want %q", rejected, h.accepted, want)
		}
		h.mu.Unlock()
	}
}

// One reply may be about the HELO name, and the other about the recipient. The operator needs the latter.
func TestErrorQuotesBothRepliesIfTheyDiffer(t *testing.T) {
	const both = "the mail server replied: %d Helo command rejected; " +
		"with another HELO name: the mail server replied: %d Helo command rejected"
	for _, tt := range []struct {
		first, second int
		want          string
		isPermanent   bool
	}{
		{550, 550, "the mail server replied: 550 Helo command rejected", true},
		{550, 554, fmt.Sprintf(both, 550, 554), true},
		{450, 554, fmt.Sprintf(both, 450, 554), false},
		{550, 450, fmt.Sprintf(both, 550, 450), false},
	} {
		h := &heloChecker{codes: map[string]int{"[127.0.0.1]": tt.first, "example.org": tt.second}, command: "RCPT"}

		_, err := Deliver(t.Context(), h.serve(t, nil), "mx1", "a@example.org", "b@example.net", []byte("text\r\n"))

		if fmt.Sprint(err) != tt.want || retry.IsPermanent(err) != tt.isPermanent {
			t.Errorf("Deliver = %q, permanent: %t; want %q, %t", err, retry.IsPermanent(err), tt.want, tt.isPermanent)
		}
	}
}
