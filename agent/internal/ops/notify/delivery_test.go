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

// smtpSink is an SMTP server that records messages. It rejects recipients that start with "no" and defers those that
// start with "later".
type smtpSink struct {
	mu    sync.Mutex
	mails []receivedMail
}

type receivedMail struct {
	from, to, text string
	encrypted      bool
}

func (s *smtpSink) NewSession(c *smtp.Conn) (smtp.Session, error) {
	_, encrypted := c.TLSConnectionState()
	return &sinkSession{sink: s, encrypted: encrypted}, nil
}

type sinkSession struct {
	sink      *smtpSink
	from, to  string
	encrypted bool
}

func (s *sinkSession) Reset()        {}
func (s *sinkSession) Logout() error { return nil }
func (s *sinkSession) Mail(from string, _ *smtp.MailOptions) error {
	s.from = from
	return nil
}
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
	s.sink.mails = append(s.sink.mails, receivedMail{s.from, s.to, string(b), s.encrypted})
	return err
}

// serveMail starts an smtpSink on a free loopback port.
func serveMail(t *testing.T, certificates ...tls.Certificate) (*smtpSink, string) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := &smtpSink{}
	srv := smtp.NewServer(s)
	if certificates != nil {
		srv.TLSConfig = &tls.Config{Certificates: certificates}
	}
	srv.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, 0)
	go srv.Serve(l)
	t.Cleanup(func() { srv.Close() })
	return s, l.Addr().String()
}

func TestMailIsWellFormedDespiteHeaderInjection(t *testing.T) {
	s, at := serveMail(t)
	w := MailChannel(at, "mx1\r\nBcc: x@example.org", "shield@example.org", "postmaster@example.org")
	m := &Message{
		ID:        "id2",
		Time:      testStart,
		Event:     "logs",
		State:     StateEnds,
		Subject:   "größer\r\nBcc: y@example.org\r\n\r\nbody",
		InReplyTo: "id1",
		Lines:     []string{".", "From here: größer " + strings.Repeat("x", 2000), "."},
	}
	if response, err := w.send(t.Context(), m); err != nil || !strings.HasPrefix(response, "250 ") {
		t.Fatal(response, err)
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
	raw, err := mail.ReadMessage(strings.NewReader(got.text))
	if err != nil {
		t.Fatal(err)
	}
	subject, err := new(mime.WordDecoder).DecodeHeader(raw.Header.Get("Subject"))
	if err != nil || subject != "mx1 Bcc: x@example.org: größer Bcc: y@example.org body" {
		t.Errorf("%q %v", subject, err)
	}
	for name, want := range map[string]string{
		"Date": "Wed, 23 Dec 2026", "Message-Id": "<id2@example.org>", "References": "<id1@example.org>", "Auto-Submitted": "auto-generated",
		"To": "<postmaster@example.org>", "From": `"mxshield on mx1 Bcc: x@example.org" <shield@example.org>`, "Mime-Version": "1.0",
		"Content-Type": "text/plain; charset=utf-8",
	} {
		if got := raw.Header.Get(name); !strings.HasPrefix(got, want) {
			t.Errorf("%s: %q", name, got)
		}
	}
	if len(raw.Header) != 11 || raw.Header.Get("Bcc") != "" {
		t.Errorf("%v", raw.Header)
	}
}

func TestMailUsesSTARTTLSExceptOnLoopback(t *testing.T) {
	web := httptest.NewTLSServer(nil) // started only for its test certificate
	defer web.Close()
	s, at := serveMail(t, web.TLS.Certificates...)
	l := &mailSender{
		server:         at,
		node:           "mx1",
		from:           "a@example.org",
		to:             "b@example.org",
		allowPlaintext: func(net.Addr) bool { return false },
	}
	if response, err := l.send(t.Context(), &Message{ID: "id", Time: testStart}); err != nil || len(s.mails) != 1 || !s.mails[0].encrypted {
		t.Errorf("%s %v %+v", response, err, s.mails)
	}
	l.allowPlaintext = isLoopback
	if _, err := l.send(t.Context(), &Message{ID: "id", Time: testStart}); err != nil || len(s.mails) != 2 || s.mails[1].encrypted {
		t.Errorf("%v %+v", err, s.mails)
	}
}

// A 5xx reply discards the message. After a 4xx reply it stays queued, even across a restart.
func TestRejectedMailIsDroppedAndDeferredMailIsRetried(t *testing.T) {
	_, at := serveMail(t)
	channels := []Channel{MailChannel(at, "mx1", "a@example.org", "nobody@example.org"), MailChannel(at, "mx1", "a@example.org", "later@example.org"), MailChannel(at, "mx1", "a@example.org", "yes@example.org")}
	start := func(saved []byte) (*Notifier, func()) {
		n := New(Options{
			Node:     "mx1",
			Channels: channels,
			Topics:   []*Topic{testListedTopic},
			Saved:    saved,
			Log:      slog.New(slog.DiscardHandler),
		})
		ctx, stop := context.WithCancel(t.Context())
		done := make(chan struct{})
		go func() {
			n.Run(ctx)
			close(done)
		}()
		return n, func() {
			stop()
			<-done
		}
	}
	n, stop := start(nil)
	n.Update(time.Now(), Snapshot{Alerts: []Alert{{Topic: testListedTopic}}, AttackTopic: testAttackTopic})
	await(t, func() bool {
		s := n.States()
		return s[0].Failed == 1 && s[1].LastError != "" && s[2].Sent == 1
	})
	s := n.States()
	if s[0].Waiting != 0 || s[0].LastError != "the mail server replied: 550 User unknown 5.0.0 in [2J table" || s[1].Waiting != 1 || s[1].Failed != 0 || s[1].NextAttempt.IsZero() {
		t.Errorf("%+v", s)
	}
	stop()
	saved, _ := n.Save()
	n, stop = start(saved)
	defer stop()
	n.Update(time.Now(), Snapshot{Alerts: []Alert{{Topic: testListedTopic}}, AttackTopic: testAttackTopic})
	await(t, func() bool { return n.States()[1].LastError != "" })
	if s := n.States(); s[1].Waiting != 1 || s[2].Sent != 0 {
		t.Errorf("after a restart: %+v", s)
	}
	m := n.outboxes[1].queue[0]
	n.recordAttempt(n.outboxes[1], m, errors.New("no"), m.Time.Add(maxMessageAge))
	if s := n.States(); s[1].Waiting != 0 || s[1].Failed != 1 {
		t.Errorf("after three days: %+v", s[1])
	}
}

func await(t *testing.T, ok func() bool) {
	t.Helper()
	for end := time.Now().Add(20 * time.Second); !ok(); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatal("timed out waiting for the condition")
		}
	}
}

func TestSuccessfulTestMessageFlushesQueue(t *testing.T) {
	flagFile := filepath.Join(t.TempDir(), "works")
	n := New(Options{
		Node:     "mx1",
		Topics:   []*Topic{testListedTopic},
		Log:      slog.New(slog.DiscardHandler),
		Channels: []Channel{CommandChannel(writeScript(t, "test -e "+flagFile), "mx1")},
	})
	ctx, stop := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() {
		n.Run(ctx)
		close(done)
	}()
	defer func() {
		stop()
		<-done
	}()
	n.Update(time.Now(), Snapshot{Alerts: []Alert{{Topic: testListedTopic}}, AttackTopic: testAttackTopic})
	await(t, func() bool { return n.States()[0].LastError != "" })
	if err := os.WriteFile(flagFile, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if a := n.SendTest(t.Context(), time.Now()); a[0].Err != nil {
		t.Fatal(a[0].Err)
	}
	await(t, func() bool {
		s := n.States()[0]
		return s.Sent == 1 && s.Waiting == 0 && s.LastError == ""
	})
}

func TestWebhookPostsTextAndHidesURLSecrets(t *testing.T) {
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
	w := WebhookChannel(u, "mx1")
	m := &Message{
		ID:      "id",
		Time:    testStart,
		Event:   "attack",
		State:   StateBegins,
		Subject: "under attack",
		Lines:   []string{"<!channel> @all [a](http://x)", "see"},
	}
	if response, err := w.send(t.Context(), m); err != nil || response != "200 OK" {
		t.Fatal(response, err)
	}
	if got["text"] != "mx1: under attack  \n‹!channel› @\u200ball [a] (http://x)  \nsee" || got["event"] != "attack" || got["host"] != "mx1" {
		t.Errorf("%q", got)
	}
	fail := func(again bool, words string) {
		t.Helper()
		_, err := w.send(t.Context(), m)
		var last permanentError
		if err == nil || errors.As(err, &last) == again || !strings.Contains(err.Error(), words) || strings.Contains(err.Error()+w.To, "secret") {
			t.Errorf("%v", err)
		}
	}
	for status = range map[int]bool{302: true, 404: true, 403: true} {
		fail(false, "the webhook returned ")
	}
	for status = range map[int]bool{429: true, 500: true, 503: true} {
		fail(true, "the webhook returned ")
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

// writeScript writes a shell script and returns its path.
func writeScript(t *testing.T, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "hook")
	if err := os.WriteFile(path, []byte("#!/bin/sh\n"+text+"\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	return path
}

func TestCommandAndHookReceiveTheirOwnArguments(t *testing.T) {
	output := filepath.Join(t.TempDir(), "told")
	write := `printf '%s|' "$MXSHIELD_NODE" "$@" >>` + output
	n := New(Options{
		Node:   "mx1",
		Topics: []*Topic{testListedTopic},
		Log:    slog.New(slog.DiscardHandler),
		Channels: []Channel{
			CommandChannel(writeScript(t, write), "mx1"), HookChannel("own_hook", writeScript(t, write+"; exit 3"), "mx1"),
		},
	})
	ctx, stop := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() {
		n.Run(ctx)
		close(done)
	}()
	defer func() {
		stop()
		<-done
	}()
	n.Update(time.Now(), Snapshot{Alerts: []Alert{{Topic: testListedTopic, Text: "$(touch x); \"listed\""}}, AttackTopic: testAttackTopic})
	await(t, func() bool { return n.States()[0].Sent == 1 })
	n.CallHook("own_hook", time.Now(), "delisted", "192.0.2.1", "")
	await(t, func() bool { return n.States()[1].Failed == 1 })
	b, err := os.ReadFile(output)
	if !strings.HasPrefix(string(b), "mx1|listed|begins|mx1: action required: own IP address listed on a DNSBL|$(touch x); \"listed\"\nStarted: ") || !strings.HasSuffix(string(b), "\n|mx1|delisted|192.0.2.1||") {
		t.Errorf("%v %q", err, b)
	}
	if s := n.States(); s[1].LastError != "exit status 3" || s[1].Waiting != 0 {
		t.Errorf("%+v", s[1])
	}
	if a := n.SendTest(t.Context(), time.Now()); len(a) != 1 || a[0].Err != nil || a[0].Response != "exit status 0" {
		t.Errorf("%+v", a)
	}
}

// If a thousand accounts are compromised at once, no hook call is discarded.
func TestHookQueueHoldsThousandCalls(t *testing.T) {
	n := New(Options{Log: slog.New(slog.DiscardHandler), ScheduleSave: func() {}, Channels: []Channel{HookChannel("own_hook", "/nowhere", "mx1")}})
	for i := range 1000 {
		n.CallHook("own_hook", time.Now(), "user"+strconv.Itoa(i)+"@example.org", "why")
	}
	if s := n.States()[0]; s.Waiting != 1000 || s.Failed != 0 {
		t.Errorf("%+v", s)
	}
}

// A redacted name appears nowhere in the saved state. A message that is being sent is unchanged and is sent only once.
func TestRedactRemovesNameFromSavedState(t *testing.T) {
	n := New(Options{
		Node:         "mx1",
		Topics:       []*Topic{testListedTopic},
		Log:          slog.New(slog.DiscardHandler),
		ScheduleSave: func() {},
		OnSent:       func() {},
		Channels: []Channel{
			CommandChannel("/bin/true", "mx1"), HookChannel("account_hook", "/bin/true", "mx1"),
		},
	})
	now := time.Now()
	n.Update(now, Snapshot{Alerts: []Alert{{Topic: testListedTopic, Key: "anna", Text: "anna is under attack", Hint: "ask anna", Subject: "anna"}}, AttackTopic: testAttackTopic})
	n.CallHook("account_hook", now, "anna", "reason")
	n.CallHook("account_hook", now, "berta", "reason")
	sent, _ := n.nextMessage(n.outboxes[0], now)
	n.Redact(func(s string) string { return strings.ReplaceAll(s, "anna", "(forgotten)") })
	if b, _ := n.Save(); bytes.Contains(b, []byte("anna")) || !bytes.Contains(b, []byte("berta")) {
		t.Errorf("%s", b)
	}
	if !strings.Contains(sent.Text(), "anna") {
		t.Errorf("the message changed while it was being sent: %q", sent.Text())
	}
	n.recordAttempt(n.outboxes[0], sent, nil, now)
	if n.States()[0].Waiting != 0 {
		t.Error("the delivered message is still queued")
	}
}

func TestGreylistingCountsAsDeferral(t *testing.T) {
	_, at := serveMail(t)
	for to, want := range map[string]bool{"later@example.org": true, "nobody@example.org": false, "yes@example.org": false} {
		w := MailChannel(at, "mx1", "a@example.org", to)
		if err := w.Check(t.Context()); IsDeferred(err) != want {
			t.Errorf("%s: %v", to, err)
		}
	}
}

// A client that disconnects before the final reply causes duplicate deliveries (RFC 5321, section 4.5.3.2.6).
func TestMailTimeoutIsAtLeastTenMinutes(t *testing.T) {
	w := MailChannel("127.0.0.1:25", "mx1", "a@example.org", "b@example.org")
	left := make(chan time.Duration, 1)
	w.send = func(ctx context.Context, _ *Message) (string, error) {
		end, _ := ctx.Deadline()
		left <- time.Until(end)
		return "", nil
	}
	n := New(Options{Node: "mx1", Channels: []Channel{w}, Topics: []*Topic{testListedTopic}, Log: slog.New(slog.DiscardHandler)})
	ctx, stop := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() {
		n.Run(ctx)
		close(done)
	}()
	defer func() {
		stop()
		<-done
	}()
	n.Update(time.Now(), Snapshot{Alerts: []Alert{{Topic: testListedTopic}}, AttackTopic: testAttackTopic})
	if got := <-left; got < 10*time.Minute {
		t.Errorf("the timeout is only %s", got)
	}
}

func TestSilentMailServerCausesTimeoutError(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	w := MailChannel(l.Addr().String(), "mx1", "a@example.org", "b@example.org")
	if err := w.check(ctx); err == nil || err.Error() != "timed out waiting for the mail server" {
		t.Error(err)
	}
}

// tlsOnlySink rejects mail without TLS, as Postfix with "smtpd_tls_security_level = encrypt" does even on loopback.
type tlsOnlySink struct{ *smtpSink }

func (s tlsOnlySink) NewSession(c *smtp.Conn) (smtp.Session, error) {
	in, err := s.smtpSink.NewSession(c)
	return tlsOnlySession{in.(*sinkSession)}, err
}

type tlsOnlySession struct{ *sinkSession }

func (s tlsOnlySession) Mail(from string, o *smtp.MailOptions) error {
	if !s.encrypted {
		return &smtp.SMTPError{
			Code:         530,
			EnhancedCode: smtp.EnhancedCode{5, 7, 0},
			Message:      "Must issue a STARTTLS command first",
		}
	}
	return s.sinkSession.Mail(from, o)
}

func TestMailHandlesMandatoryAndBrokenTLS(t *testing.T) {
	web := httptest.NewTLSServer(nil)
	defer web.Close()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := &smtpSink{}
	srv := smtp.NewServer(tlsOnlySink{s})
	srv.TLSConfig, srv.ErrorLog = &tls.Config{Certificates: web.TLS.Certificates}, slog.NewLogLogger(slog.DiscardHandler, 0)
	go srv.Serve(l)
	defer srv.Close()
	w := MailChannel(l.Addr().String(), "mx1", "a@example.org", "b@example.org")
	if _, err := w.send(t.Context(), &Message{ID: "id", Time: testStart}); err != nil || len(s.mails) != 1 || !s.mails[0].encrypted {
		t.Errorf("server that requires TLS: %v %+v", err, s.mails)
	}

	s, at := serveMail(t, tls.Certificate{}) // an empty certificate makes every handshake fail
	odd := &mailSender{
		server:         at,
		node:           "mx1",
		from:           "a@example.org",
		to:             "b@example.org",
		allowPlaintext: func(net.Addr) bool { return false },
	}
	if _, err := odd.send(t.Context(), &Message{ID: "id", Time: testStart}); err != nil || len(s.mails) != 1 {
		t.Errorf("server with broken TLS: %v %+v", err, s.mails)
	}
}
