package notify

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"mime"
	"net"
	"net/http"
	"net/http/httptest"
	"net/mail"
	"net/url"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/emersion/go-smtp"
)

// sink is a mail server that keeps what it gets. It refuses recipients that begin with "no", and defers those with "later".
type sink struct {
	mu    sync.Mutex
	mails []sunk
}

type sunk struct {
	from, to, text string
	encrypted      bool
}

func (s *sink) NewSession(c *smtp.Conn) (smtp.Session, error) {
	_, encrypted := c.TLSConnectionState()
	return &sinkSession{sink: s, encrypted: encrypted}, nil
}

type sinkSession struct {
	sink      *sink
	from, to  string
	encrypted bool
}

func (s *sinkSession) Reset()                                      {}
func (s *sinkSession) Logout() error                               { return nil }
func (s *sinkSession) Mail(from string, _ *smtp.MailOptions) error { s.from = from; return nil }
func (s *sinkSession) Rcpt(to string, _ *smtp.RcptOptions) error {
	s.to = to
	switch {
	case strings.HasPrefix(to, "no"):
		return &smtp.SMTPError{Code: 550, Message: "User unknown\r\nin \x1b[2J table"}
	case strings.HasPrefix(to, "later"):
		return &smtp.SMTPError{Code: 450, Message: "Greylisted"}
	}
	return nil
}

func (s *sinkSession) Data(r io.Reader) error {
	b, err := io.ReadAll(r)
	s.sink.mu.Lock()
	defer s.sink.mu.Unlock()
	s.sink.mails = append(s.sink.mails, sunk{s.from, s.to, string(b), s.encrypted})
	return err
}

// serveMail starts a sink on a free port of loopback.
func serveMail(t *testing.T, certificates ...tls.Certificate) (*sink, string) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := &sink{}
	srv := smtp.NewServer(s)
	if certificates != nil {
		srv.TLSConfig = &tls.Config{Certificates: certificates}
	}
	srv.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, 0)
	go srv.Serve(l)
	t.Cleanup(func() { srv.Close() })
	return s, l.Addr().String()
}

// TestMail: what arrives is a correct mail, whatever somebody managed to write into it.
func TestMail(t *testing.T) {
	s, at := serveMail(t)
	w := Mail(at, "mx1\r\nBcc: x@example.org", "shield@example.org", "postmaster@example.org")
	m := &Message{
		ID: "id2", Time: began, Event: "logs", State: Ends, Subject: "größer\r\nBcc: y@example.org\r\n\r\nbody", Follows: "id1",
		Lines: []string{".", "From here: größer " + strings.Repeat("x", 2000), "."},
	}
	if says, err := w.send(t.Context(), m); err != nil || !strings.HasPrefix(says, "250 ") {
		t.Fatal(says, err)
	}
	if err := w.Check(t.Context()); err != nil || len(s.mails) != 1 {
		t.Errorf("check: %v, %d mails", err, len(s.mails))
	}
	got := s.mails[0]
	if got.from != "shield@example.org" || got.to != "postmaster@example.org" {
		t.Errorf("the envelope: %+v", got)
	}
	for line := range strings.SplitSeq(got.text, "\r\n") {
		if len(line) > 998 || strings.ContainsAny(line, "\r\n") {
			t.Errorf("a line of %d bytes: %.100q", len(line), line)
		}
	}
	letter, err := mail.ReadMessage(strings.NewReader(got.text))
	if err != nil {
		t.Fatal(err)
	}
	subject, err := new(mime.WordDecoder).DecodeHeader(letter.Header.Get("Subject"))
	if err != nil || subject != "mx1 Bcc: x@example.org: größer Bcc: y@example.org body" {
		t.Errorf("%q %v", subject, err)
	}
	for name, want := range map[string]string{
		"Date": "Wed, 23 Dec 2026", "Message-Id": "<id2@example.org>", "References": "<id1@example.org>", "Auto-Submitted": "auto-generated",
		"To": "<postmaster@example.org>", "From": `"mxshield on mx1 Bcc: x@example.org" <shield@example.org>`, "Mime-Version": "1.0",
		"Content-Type": "text/plain; charset=utf-8",
	} {
		if got := letter.Header.Get(name); !strings.HasPrefix(got, want) {
			t.Errorf("%s: %q", name, got)
		}
	}
	if len(letter.Header) != 11 || letter.Header.Get("Bcc") != "" {
		t.Errorf("%v", letter.Header)
	}
}

// TestTLS: a mail that leaves the host is encrypted if the server can do that.
func TestTLS(t *testing.T) {
	web := httptest.NewTLSServer(nil) // it has a certificate for tests
	defer web.Close()
	s, at := serveMail(t, web.TLS.Certificates...)
	l := &letters{server: at, node: "mx1", from: "a@example.org", to: "b@example.org", plain: func(net.Addr) bool { return false }}
	if says, err := l.send(t.Context(), &Message{ID: "id", Time: began}); err != nil || len(s.mails) != 1 || !s.mails[0].encrypted {
		t.Errorf("%s %v %+v", says, err, s.mails)
	}
	l.plain = isLoopback
	if _, err := l.send(t.Context(), &Message{ID: "id", Time: began}); err != nil || len(s.mails) != 2 || s.mails[1].encrypted {
		t.Errorf("%v %+v", err, s.mails)
	}
}

// TestRefused: what a server refuses for good is given up, and what it puts off is kept, also over a restart.
func TestRefused(t *testing.T) {
	_, at := serveMail(t)
	ways := []Way{Mail(at, "mx1", "a@example.org", "nobody@example.org"), Mail(at, "mx1", "a@example.org", "later@example.org"), Mail(at, "mx1", "a@example.org", "yes@example.org")}
	start := func(saved []byte) (*Notifier, func()) {
		n := New(Options{Node: "mx1", Ways: ways, Topics: []*Topic{listed}, Saved: saved, Log: slog.New(slog.DiscardHandler)})
		ctx, stop := context.WithCancel(t.Context())
		done := make(chan struct{})
		go func() { n.Run(ctx); close(done) }()
		return n, func() { stop(); <-done }
	}
	n, stop := start(nil)
	n.Look(time.Now(), View{Troubles: []Trouble{{Topic: listed}}, Attack: attack})
	await(t, func() bool {
		s := n.States()
		return s[0].Failed == 1 && s[1].Problem != "" && s[2].Sent == 1
	})
	s := n.States()
	if s[0].Waiting != 0 || s[0].Problem != "the mail server answers 550 User unknown 5.0.0 in [2J table" || s[1].Waiting != 1 || s[1].Failed != 0 || s[1].Next.IsZero() {
		t.Errorf("%+v", s)
	}
	stop()
	saved, _ := n.Save()
	n, stop = start(saved)
	defer stop()
	n.Look(time.Now(), View{Troubles: []Trouble{{Topic: listed}}, Attack: attack})
	await(t, func() bool { return n.States()[1].Problem != "" })
	if s := n.States(); s[1].Waiting != 1 || s[2].Sent != 0 {
		t.Errorf("after a restart: %+v", s)
	}
	m := n.boxes[1].waiting[0]
	n.tried(n.boxes[1], m, errors.New("no"), m.Time.Add(keepTrying))
	if s := n.States(); s[1].Waiting != 0 || s[1].Failed != 1 {
		t.Errorf("after three days: %+v", s[1])
	}
}

func await(t *testing.T, ok func() bool) {
	t.Helper()
	for end := time.Now().Add(20 * time.Second); !ok(); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatal("it does not happen")
		}
	}
}

// TestWorksAgain: after a successful test nothing waits for the next try.
func TestWorksAgain(t *testing.T) {
	mark := filepath.Join(t.TempDir(), "works")
	n := New(Options{Node: "mx1", Topics: []*Topic{listed}, Log: slog.New(slog.DiscardHandler), Ways: []Way{Command(script(t, "test -e "+mark), "mx1")}})
	ctx, stop := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() { n.Run(ctx); close(done) }()
	defer func() { stop(); <-done }()
	n.Look(time.Now(), View{Troubles: []Trouble{{Topic: listed}}, Attack: attack})
	await(t, func() bool { return n.States()[0].Problem != "" })
	if err := os.WriteFile(mark, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if a := n.Test(t.Context(), time.Now()); a[0].Err != nil {
		t.Fatal(a[0].Err)
	}
	await(t, func() bool { s := n.States()[0]; return s.Sent == 1 && s.Waiting == 0 && s.Problem == "" })
}

// TestWebhook: the chat gets a text, and nobody else the secret.
func TestWebhook(t *testing.T) {
	var got map[string]any
	status := 200
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if err := json.NewDecoder(r.Body).Decode(&got); err != nil || r.Method != http.MethodPost || r.Header.Get("Content-Type") != "application/json" {
			t.Errorf("%s %v", r.Method, err)
		}
		w.Header().Set("Location", "/elsewhere")
		w.WriteHeader(status)
		_, _ = io.WriteString(w, "you asked for "+r.URL.String())
	}))
	defer srv.Close()
	u, err := url.Parse(strings.Replace(srv.URL, "http://", "http://user:secret@", 1) + "/hooks/secret?key=secret")
	if err != nil {
		t.Fatal(err)
	}
	w := Webhook(u, "mx1")
	m := &Message{ID: "id", Time: began, Event: "attack", State: Begins, Subject: "under attack", Lines: []string{"<!channel> @all [a](http://x)", "see"}}
	if says, err := w.send(t.Context(), m); err != nil || says != "200 OK" {
		t.Fatal(says, err)
	}
	if got["text"] != "mx1: under attack  \n‹!channel› @\u200ball [a] (http://x)  \nsee" || got["event"] != "attack" || got["host"] != "mx1" {
		t.Errorf("%q", got)
	}
	fail := func(again bool, words string) {
		t.Helper()
		_, err := w.send(t.Context(), m)
		var last final
		if err == nil || errors.As(err, &last) == again || !strings.Contains(err.Error(), words) || strings.Contains(err.Error()+w.To, "secret") {
			t.Errorf("%v", err)
		}
	}
	for status = range map[int]bool{302: true, 404: true, 403: true} {
		fail(false, "it answers ")
	}
	for status = range map[int]bool{429: true, 500: true, 503: true} {
		fail(true, "it answers ")
	}
	if err := w.Check(t.Context()); err != nil {
		t.Error(err)
	}
	srv.Close()
	fail(true, "connection refused")
	if err := w.Check(t.Context()); err == nil || strings.Contains(err.Error(), "secret") {
		t.Errorf("%v", err)
	}
}

// script writes a program to a file.
func script(t *testing.T, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "hook")
	if err := os.WriteFile(path, []byte("#!/bin/sh\n"+text+"\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	return path
}

// TestCommand: a program gets the message as arguments, and a hook only what is meant for it.
func TestCommand(t *testing.T) {
	told := filepath.Join(t.TempDir(), "told")
	write := `printf '%s|' "$MXSHIELD_NODE" "$@" >>` + told
	n := New(Options{Node: "mx1", Topics: []*Topic{listed}, Log: slog.New(slog.DiscardHandler), Ways: []Way{
		Command(script(t, write), "mx1"), Hook("own_hook", script(t, write+"; exit 3"), "mx1"),
	}})
	ctx, stop := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() { n.Run(ctx); close(done) }()
	defer func() { stop(); <-done }()
	n.Look(time.Now(), View{Troubles: []Trouble{{Topic: listed, Text: "$(touch x); \"listed\""}}, Attack: attack})
	await(t, func() bool { return n.States()[0].Sent == 1 })
	n.Call("own_hook", time.Now(), "delisted", "192.0.2.1", "")
	await(t, func() bool { return n.States()[1].Failed == 1 })
	b, err := os.ReadFile(told)
	if !strings.HasPrefix(string(b), "mx1|listed|begins|mx1: needs you: own address on a DNS list|$(touch x); \"listed\"\nSince ") || !strings.HasSuffix(string(b), "\n|mx1|delisted|192.0.2.1||") {
		t.Errorf("%v %q", err, b)
	}
	if s := n.States(); s[1].Problem != "exit status 3" || s[1].Waiting != 0 {
		t.Errorf("%+v", s[1])
	}
	if a := n.Test(t.Context(), time.Now()); len(a) != 1 || a[0].Err != nil || a[0].Says != "exit status 0" {
		t.Errorf("%+v", a)
	}
}

// TestManyCalls: a thousand accounts are hacked at once, and the hook hears of each.
func TestManyCalls(t *testing.T) {
	n := New(Options{Log: slog.New(slog.DiscardHandler), Stored: func() {}, Ways: []Way{Hook("own_hook", "/nowhere", "mx1")}})
	for i := range 1000 {
		n.Call("own_hook", time.Now(), "user"+strconv.Itoa(i)+"@example.org", "why")
	}
	if s := n.States()[0]; s.Waiting != 1000 || s.Failed != 0 {
		t.Errorf("%+v", s)
	}
}

// TestEdit: a name that must go is in nothing that is stored. What is on its way meanwhile stays as it is, and is sent once.
func TestEdit(t *testing.T) {
	n := New(Options{Node: "mx1", Topics: []*Topic{listed}, Log: slog.New(slog.DiscardHandler), Stored: func() {}, Sent: func() {}, Ways: []Way{
		Command("/bin/true", "mx1"), Hook("account_hook", "/bin/true", "mx1"),
	}})
	now := time.Now()
	n.Look(now, View{Troubles: []Trouble{{Topic: listed, Key: "anna", Text: "anna is guessed", Cure: "ask anna", Subject: "anna"}}, Attack: attack})
	n.Call("account_hook", now, "anna", "reason")
	n.Call("account_hook", now, "berta", "reason")
	sent, _ := n.first(n.boxes[0], now)
	n.Edit(func(s string) string { return strings.ReplaceAll(s, "anna", "(forgotten)") })
	if b, _ := n.Save(); bytes.Contains(b, []byte("anna")) || !bytes.Contains(b, []byte("berta")) {
		t.Errorf("%s", b)
	}
	if !strings.Contains(sent.Text(), "anna") {
		t.Errorf("it changed while it was sent: %q", sent.Text())
	}
	if n.tried(n.boxes[0], sent, nil, now); n.States()[0].Waiting != 0 {
		t.Error("it is sent again")
	}
}

// TestPutOff: a greylist is no fault of the config.
func TestPutOff(t *testing.T) {
	_, at := serveMail(t)
	for to, want := range map[string]bool{"later@example.org": true, "nobody@example.org": false, "yes@example.org": false} {
		w := Mail(at, "mx1", "a@example.org", to)
		if err := w.Check(t.Context()); PutOff(err) != want {
			t.Errorf("%s: %v", to, err)
		}
	}
}

// TestPatience: who ends a session before the server has taken the message gets it delivered again and again (RFC 5321, section 4.5.3.2.6).
func TestPatience(t *testing.T) {
	w := Mail("127.0.0.1:25", "mx1", "a@example.org", "b@example.org")
	left := make(chan time.Duration, 1)
	w.send = func(ctx context.Context, _ *Message) (string, error) {
		end, _ := ctx.Deadline()
		left <- time.Until(end)
		return "", nil
	}
	n := New(Options{Node: "mx1", Ways: []Way{w}, Topics: []*Topic{listed}, Log: slog.New(slog.DiscardHandler)})
	ctx, stop := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() { n.Run(ctx); close(done) }()
	defer func() { stop(); <-done }()
	n.Look(time.Now(), View{Troubles: []Trouble{{Topic: listed}}, Attack: attack})
	if got := <-left; got < 10*time.Minute {
		t.Errorf("the server has %s", got)
	}
}

// TestHang: a server that says nothing is named as such.
func TestHang(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	w := Mail(l.Addr().String(), "mx1", "a@example.org", "b@example.org")
	if err := w.check(ctx); err == nil || err.Error() != "the mail server does not answer in time" {
		t.Error(err)
	}
}

// strict refuses mail without TLS, as a server with "smtpd_tls_security_level = encrypt" does on loopback too.
type strict struct{ *sink }

func (s strict) NewSession(c *smtp.Conn) (smtp.Session, error) {
	in, err := s.sink.NewSession(c)
	return strictSession{in.(*sinkSession)}, err
}

type strictSession struct{ *sinkSession }

func (s strictSession) Mail(from string, o *smtp.MailOptions) error {
	if !s.encrypted {
		return &smtp.SMTPError{Code: 530, EnhancedCode: smtp.EnhancedCode{5, 7, 0}, Message: "Must issue a STARTTLS command first"}
	}
	return s.sinkSession.Mail(from, o)
}

// TestOddTLS: a server may demand TLS on loopback, and another may offer TLS that does not work.
func TestOddTLS(t *testing.T) {
	web := httptest.NewTLSServer(nil)
	defer web.Close()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := &sink{}
	srv := smtp.NewServer(strict{s})
	srv.TLSConfig, srv.ErrorLog = &tls.Config{Certificates: web.TLS.Certificates}, slog.NewLogLogger(slog.DiscardHandler, 0)
	go srv.Serve(l)
	defer srv.Close()
	w := Mail(l.Addr().String(), "mx1", "a@example.org", "b@example.org")
	if _, err := w.send(t.Context(), &Message{ID: "id", Time: began}); err != nil || len(s.mails) != 1 || !s.mails[0].encrypted {
		t.Errorf("it demands TLS: %v %+v", err, s.mails)
	}

	s, at := serveMail(t, tls.Certificate{}) // no handshake works
	odd := &letters{server: at, node: "mx1", from: "a@example.org", to: "b@example.org", plain: func(net.Addr) bool { return false }}
	if _, err := odd.send(t.Context(), &Message{ID: "id", Time: began}); err != nil || len(s.mails) != 1 {
		t.Errorf("its TLS does not work: %v %+v", err, s.mails)
	}
}
