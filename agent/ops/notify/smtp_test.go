package notify

import (
	"cmp"
	"crypto/tls"
	"net"
	"net/http/httptest"
	"net/textproto"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/mxshield/mxshield/agent/lib/retry"
)

// hangUp is the reply of a scriptedServer that closes the connection instead.
const hangUp = "hang up"

// These describe how a message has arrived.
const encrypted, plaintext = "encrypted", "plaintext"

// A scriptedServer is an SMTP server that accepts everything, except for the commands in replies.
type scriptedServer struct {
	tlsConfig *tls.Config       // nil if the server does not offer STARTTLS
	replies   map[string]string // by command line; "." is the end of a message

	mu       sync.Mutex
	messages []string // encrypted or plaintext, for each message
}

// start runs the server on loopback until the test ends, and returns its address.
func (s *scriptedServer) start(t *testing.T) string {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { listener.Close() })

	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			go s.serve(conn)
		}
	}()
	return listener.Addr().String()
}

// serve runs a session. It ignores write errors, because the next read fails too.
func (s *scriptedServer) serve(conn net.Conn) {
	defer conn.Close()
	text := textproto.NewConn(conn)
	transport := plaintext
	_ = text.PrintfLine("220 relay.example.org")

	for {
		line, err := text.ReadLine()
		reply := s.replies[line]
		if err != nil || reply == hangUp {
			return
		}

		switch {
		case reply != "":
			_ = text.PrintfLine("%s", reply)
		case strings.HasPrefix(line, "EHLO ") && s.tlsConfig != nil && transport == plaintext:
			_ = text.PrintfLine("250-relay.example.org\r\n250 StartTLS")
		case line == "STARTTLS":
			_ = text.PrintfLine("220 ready")
			text = textproto.NewConn(tls.Server(conn, s.tlsConfig))
			transport = encrypted
		case line == "DATA":
			_ = text.PrintfLine("354 continue")
			_, _ = text.ReadDotBytes()
			s.record(transport)
			if s.replies["."] == hangUp {
				return
			}
			_ = text.PrintfLine("%s", cmp.Or(s.replies["."], "250 queued"))
		default:
			_ = text.PrintfLine("250 ok")
		}
	}
}

func (s *scriptedServer) record(transport string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.messages = append(s.messages, transport)
}

func (s *scriptedServer) received() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.messages)
}

func TestMailUsesTLSIfOfferedAndArrivesOnce(t *testing.T) {
	web := httptest.NewTLSServer(nil) // started only for its self-signed certificate
	defer web.Close()
	certificates := web.TLS.Certificates
	working := &tls.Config{Certificates: certificates}
	outdated := &tls.Config{Certificates: certificates, MinVersion: tls.VersionTLS10, MaxVersion: tls.VersionTLS10}
	rsaKeyExchange := &tls.Config{
		Certificates: certificates,
		MaxVersion:   tls.VersionTLS12,
		CipherSuites: []uint16{tls.TLS_RSA_WITH_AES_256_GCM_SHA384},
	}
	needsClientCert := &tls.Config{Certificates: certificates, ClientAuth: tls.RequireAnyClientCert}
	noCertificate := new(tls.Config)

	const ehlo = "EHLO mx1.example.org"
	tests := []struct {
		name           string
		tlsConfig      *tls.Config
		command, reply string
		want           string // how the message arrives, if it does
		wantError      string
	}{
		{name: "working TLS", tlsConfig: working, want: encrypted},
		{name: "without TLS", want: plaintext},
		{name: "with TLS 1.0", tlsConfig: outdated, want: encrypted},
		{name: "with RSA key exchange", tlsConfig: rsaKeyExchange, want: encrypted},
		{name: "without ESMTP", command: ehlo, reply: "502 unknown command", want: plaintext},
		{name: "rejects localhost", tlsConfig: working,
			command: "EHLO localhost", reply: "504 need a fully qualified name", want: encrypted},
		{name: "defers EHLO", tlsConfig: working,
			command: ehlo, reply: "451 try again", want: encrypted},

		{name: "fails the handshake", tlsConfig: noCertificate, want: plaintext},
		{name: "needs a client certificate", tlsConfig: needsClientCert, want: plaintext},
		{name: "defers STARTTLS", tlsConfig: working,
			command: "STARTTLS", reply: "454 TLS not available", want: plaintext},
		{name: "hangs up on the name", command: ehlo, reply: hangUp, want: plaintext},
		{name: "accepts with 251", command: ".", reply: "251 will forward", want: plaintext},
		{name: "hangs up after the message", command: ".", reply: hangUp,
			want: plaintext, wantError: "closed the connection"},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			server := &scriptedServer{tlsConfig: tt.tlsConfig, replies: map[string]string{tt.command: tt.reply}}
			sender := &mailSender{
				server: server.start(t),
				node:   "mx1.example.org",
				from:   "a@example.org",
				to:     "b@example.org",
			}

			_, err := sender.deliver(t.Context(), []byte("text\r\n"))

			if got := strings.Join(server.received(), ", "); got != tt.want {
				t.Errorf("the server received %q, want %q", got, tt.want)
			}
			switch {
			case tt.wantError == "" && err != nil:
				t.Errorf("deliver = %v, want success", err)
			case tt.wantError != "" && (err == nil || !strings.Contains(err.Error(), tt.wantError)):
				t.Errorf("deliver = %v, want an error with %q", err, tt.wantError)
			case retry.IsPermanent(err):
				t.Errorf("the error %q is permanent, want the message to stay queued", err)
			}
		})
	}
}

// A relay that follows the client's order must not get a weak suite because such suites are offered.
func TestMailOffersStrongCipherSuitesFirst(t *testing.T) {
	offers := make(chan []uint16, 1)
	recordOffer := func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		offers <- slices.Clone(hello.CipherSuites)
		return nil, nil
	}
	server := &scriptedServer{tlsConfig: &tls.Config{GetConfigForClient: recordOffer}}

	_, err := Deliver(t.Context(), server.start(t), "mx1", "a@example.org", "b@example.org", []byte("text\r\n"))
	if err != nil {
		t.Fatalf("Deliver: %v", err)
	}

	offered := <-offers
	strong := slices.Index(offered, tls.TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384)
	for _, suite := range tls.InsecureCipherSuites() {
		if i := slices.Index(offered, suite.ID); i <= strong {
			t.Errorf("%s has the index %d in the offer, want more than %d", suite.Name, i, strong)
		}
	}
}

func TestAddressCannotInjectSMTPCommand(t *testing.T) {
	server := new(scriptedServer)
	const to = "b@example.org>\r\nNOOP <"

	_, err := Deliver(t.Context(), server.start(t), "mx1", "a@example.org", to, []byte("text\r\n"))

	if err == nil || len(server.received()) > 0 {
		t.Errorf("Deliver = %v with %d messages, want an error and no message", err, len(server.received()))
	}
}
