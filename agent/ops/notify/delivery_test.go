package notify

import (
	"bytes"
	"context"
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

	"github.com/mxshield/mxshield/agent/lib/retry"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

// smtpSink is an SMTP server that records messages. It rejects recipients that start with "no" and defers those that
// start with "later".
type smtpSink struct {
	mu    sync.Mutex
	mails []receivedMail
}

type receivedMail struct {
	from, to, text string
}

func (s *smtpSink) NewSession(*smtp.Conn) (smtp.Session, error) {
	return &sinkSession{sink: s}, nil
}

type sinkSession struct {
	sink     *smtpSink
	from, to string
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
	s.sink.mails = append(s.sink.mails, receivedMail{s.from, s.to, string(b)})
	return err
}

// serveMail starts an smtpSink on a free loopback port.
func serveMail(t *testing.T) (*smtpSink, string) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}

	s := &smtpSink{}
	srv := smtp.NewServer(s)
	srv.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, 0)

	go srv.Serve(l)
	t.Cleanup(func() { srv.Close() })
	return s, l.Addr().String()
}

// fixed returns a function for MailChannel that always returns the same sender address.
func fixed(from string) func() string { return func() string { return from } }

// startNotifier runs n until stop is called or the test ends.
func startNotifier(t *testing.T, n *Notifier) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { n.Run(ctx) })

	stop = func() {
		cancel()
		running.Wait()
	}
	t.Cleanup(stop)
	return stop
}

// raiseAlert makes n send a message about a DNSBL listing, unless it has sent one already.
func raiseAlert(n *Notifier) {
	n.Update(time.Now(), Snapshot{Alerts: []Alert{{Topic: testListedTopic}}})
}

func TestMailIsWellFormedDespiteHeaderInjection(t *testing.T) {
	sink, server := serveMail(t)
	channel := MailChannel(server, "mx1\r\nBcc: x@example.org", fixed("shield@example.org"), "postmaster@example.org")
	m := &Message{
		ID:        "id2",
		Time:      testStart,
		Event:     "logs",
		State:     StateEnds,
		Subject:   "größer\r\nBcc: y@example.org\r\n\r\nbody",
		InReplyTo: "id1",
		Lines:     []string{".", "From here: größer " + strings.Repeat("x", 2000), "."},
	}

	response, err := channel.send(t.Context(), m)
	if err != nil || !strings.HasPrefix(response, "250 ") {
		t.Fatalf("send = %q, %v, want a 250 reply", response, err)
	}
	if err := channel.Check(t.Context()); err != nil {
		t.Errorf("Check: %v", err)
	}
	if len(sink.mails) != 1 {
		t.Fatalf("the server received %d messages, want 1", len(sink.mails))
	}

	got := sink.mails[0]
	if got.from != "shield@example.org" || got.to != "postmaster@example.org" {
		t.Errorf("envelope = %s to %s, want shield@example.org to postmaster@example.org", got.from, got.to)
	}
	for line := range strings.SplitSeq(got.text, "\r\n") {
		if len(line) > 998 || strings.ContainsAny(line, "\r\n") { // the limit of RFC 5322
			t.Errorf("got the line %.100q of %d bytes, want at most 998 and no bare CR or LF", line, len(line))
		}
	}

	raw, err := mail.ReadMessage(strings.NewReader(got.text))
	if err != nil {
		t.Fatal(err)
	}
	subject, err := new(mime.WordDecoder).DecodeHeader(raw.Header.Get("Subject"))
	const wantSubject = "mx1 Bcc: x@example.org: größer Bcc: y@example.org body"
	if err != nil || subject != wantSubject {
		t.Errorf("Subject = %q, %v, want %q", subject, err, wantSubject)
	}

	for name, want := range map[string]string{
		"Date":           "Wed, 23 Dec 2026",
		"Message-Id":     "<id2@example.org>",
		"References":     "<id1@example.org>",
		"Auto-Submitted": "auto-generated",
		"To":             "<postmaster@example.org>",
		"From":           `"mxshield on mx1 Bcc: x@example.org" <shield@example.org>`,
		"Mime-Version":   "1.0",
		"Content-Type":   "text/plain; charset=utf-8",
	} {
		if got := raw.Header.Get(name); !strings.HasPrefix(got, want) {
			t.Errorf("%s = %q, want the prefix %q", name, got, want)
		}
	}
	if len(raw.Header) != 11 || raw.Header.Get("Bcc") != "" {
		t.Errorf("header = %v, want 11 fields and no Bcc", raw.Header)
	}
}

// A 5xx reply discards the message. After a 4xx reply it stays queued, even across a restart.
func TestRejectedMailIsDroppedAndDeferredMailIsRetried(t *testing.T) {
	_, server := serveMail(t)
	const rejecting, deferring, accepting = 0, 1, 2 // indexes of the channels
	channels := []Channel{
		rejecting: MailChannel(server, "mx1", fixed("a@example.org"), "nobody@example.org"),
		deferring: MailChannel(server, "mx1", fixed("a@example.org"), "later@example.org"),
		accepting: MailChannel(server, "mx1", fixed("a@example.org"), "yes@example.org"),
	}
	start := func(saved []byte) (*Notifier, func()) {
		n := newTestNotifier(Options{
			Node:     "mx1",
			Channels: channels,
			Topics:   []*Topic{testListedTopic},
			Saved:    saved,
			Log:      slog.New(slog.DiscardHandler),
		})
		return n, startNotifier(t, n)
	}

	n, stop := start(nil)
	raiseAlert(n)
	await(t, "each channel has made an attempt", func() bool {
		s := n.States()
		return s[rejecting].Failed == 1 && s[deferring].Problem != "" && s[accepting].Sent == 1
	})
	const wantError = "the mail server replied: 550 User unknown 5.0.0 in [2J table"
	if s := n.States()[rejecting]; s.Waiting != 0 || s.Problem != wantError {
		t.Errorf("rejecting channel = %+v, want an empty queue and the error %q", s, wantError)
	}
	if s := n.States()[deferring]; s.Waiting != 1 || s.Failed != 0 || s.Next.IsZero() {
		t.Errorf("deferring channel = %+v, want one message that waits for a retry", s)
	}

	// After a restart, only the deferred message is sent again.
	stop()
	saved, _ := n.Save()
	n, _ = start(saved)
	raiseAlert(n)
	await(t, "the deferred message is retried", func() bool { return n.States()[deferring].Problem != "" })
	if got := n.States()[deferring].Waiting; got != 1 {
		t.Errorf("after a restart, the deferring channel has %d messages queued, want 1", got)
	}
	if got := n.States()[accepting].Sent; got != 0 {
		t.Errorf("after a restart, the accepting channel has sent %d messages, want 0", got)
	}

	// After three days, it is discarded.
	outbox := n.outboxes[deferring]
	m := outbox.queue[0]
	n.recordAttempt(outbox, m, errors.New("no"), m.Time.Add(maxMessageAge))
	if s := n.States()[deferring]; s.Waiting != 0 || s.Failed != 1 {
		t.Errorf("state after three days = %+v, want the message discarded", s)
	}
}

func await(t *testing.T, what string, ok func() bool) {
	t.Helper()
	for end := time.Now().Add(20 * time.Second); !ok(); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("timed out waiting until %s", what)
		}
	}
}

// A command fails until a file exists. Once a test message gets through, the queued one is sent without delay.
func TestSuccessfulTestMessageFlushesQueue(t *testing.T) {
	flagFile := filepath.Join(t.TempDir(), "works")
	n := newTestNotifier(Options{
		Node:     "mx1",
		Topics:   []*Topic{testListedTopic},
		Log:      slog.New(slog.DiscardHandler),
		Channels: []Channel{CommandChannel(writeScript(t, "test -e "+flagFile), "mx1")},
	})
	startNotifier(t, n)

	raiseAlert(n)
	await(t, "the command has failed", func() bool { return n.States()[0].Problem != "" })

	if err := os.WriteFile(flagFile, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if results := n.SendTest(t.Context(), time.Now()); results[0].Error != "" {
		t.Fatalf("SendTest: %v", results[0].Error)
	}
	await(t, "the queued message is sent", func() bool {
		s := n.States()[0]
		return s.Sent == 1 && s.Waiting == 0 && s.Problem == ""
	})
}

func TestWebhookPostsTextAndHidesURLSecrets(t *testing.T) {
	var got map[string]any
	status := 200
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if err := json.NewDecoder(r.Body).Decode(&got); err != nil {
			t.Errorf("decode the request: %v", err)
		}
		contentType := r.Header.Get("Content-Type")
		if r.Method != http.MethodPost || contentType != "application/json" {
			t.Errorf("got a %s request with %q, want a POST with JSON", r.Method, contentType)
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
	channel := WebhookChannel(u, "mx1")
	m := &Message{
		ID:      "id",
		Time:    testStart,
		Event:   "attack",
		State:   StateBegins,
		Subject: "under attack",
		Lines:   []string{"<!channel> @all [a](http://x)", "see"},
	}

	// The text is posted with its mentions and links disabled.
	if response, err := channel.send(t.Context(), m); err != nil || response != "200 OK" {
		t.Fatalf("send = %q, %v, want 200 OK", response, err)
	}
	for key, want := range map[string]string{
		"text":  "mx1: under attack  \n‹!channel› @\u200ball [a] (http://x)  \nsee",
		"event": "attack",
		"host":  "mx1",
	} {
		if got[key] != want {
			t.Errorf("payload field %s = %q, want %q", key, got[key], want)
		}
	}

	// No error reveals the URL, although the server echoes it.
	wantFailure := func(wantPermanent bool, words string) {
		t.Helper()
		_, err := channel.send(t.Context(), m)
		if err == nil || !strings.Contains(err.Error(), words) {
			t.Fatalf("send = %v, want an error that contains %q", err, words)
		}
		if isPermanent := retry.IsPermanent(err); isPermanent != wantPermanent {
			t.Errorf("the error %q is permanent: %t, want %t", err, isPermanent, wantPermanent)
		}
		if strings.Contains(err.Error()+channel.To, "secret") {
			t.Errorf("got the error %q and the destination %q, want no secret in either", err, channel.To)
		}
	}
	const permanent, temporary = true, false
	for _, status = range []int{302, 403, 404} {
		wantFailure(permanent, "the webhook returned ")
	}
	for _, status = range []int{429, 500, 503} {
		wantFailure(temporary, "the webhook returned ")
	}

	if err := channel.Check(t.Context()); err != nil {
		t.Errorf("Check: %v", err)
	}

	srv.Close()
	wantFailure(temporary, "connection refused")
	if err := channel.Check(t.Context()); err == nil || strings.Contains(err.Error(), "secret") {
		t.Errorf("Check of a closed server = %v, want an error without the secret", err)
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
	n := newTestNotifier(Options{
		Node:   "mx1",
		Topics: []*Topic{testListedTopic},
		Log:    slog.New(slog.DiscardHandler),
		Channels: []Channel{
			CommandChannel(writeScript(t, write), "mx1"),
			HookChannel("own_hook", writeScript(t, write+"; exit 3"), "mx1"),
		},
	})
	startNotifier(t, n)

	alert := Alert{Topic: testListedTopic, Text: "$(touch x); \"listed\""}
	n.Update(time.Now(), Snapshot{Alerts: []Alert{alert}})
	await(t, "the command has run", func() bool { return n.States()[0].Sent == 1 })
	n.CallHook("own_hook", time.Now(), "delisted", "192.0.2.1", "")
	await(t, "the hook has failed", func() bool { return n.States()[1].Failed == 1 })

	args, err := os.ReadFile(output)
	if err != nil {
		t.Fatal(err)
	}
	const (
		wantStart = "mx1|listed|begins|mx1: action required: own IP address listed on a DNSBL|" +
			"$(touch x); \"listed\"\nStarted: "
		wantEnd = "\n|mx1|delisted|192.0.2.1||"
	)
	if !strings.HasPrefix(string(args), wantStart) || !strings.HasSuffix(string(args), wantEnd) {
		t.Errorf("arguments = %q, want %q ... %q", args, wantStart, wantEnd)
	}
	if s := n.States(); s[1].Problem != "exit status 3" || s[1].Waiting != 0 {
		t.Errorf("state of the hook = %+v, want exit status 3 and no retry", s[1])
	}

	results := n.SendTest(t.Context(), time.Now())
	if len(results) != 1 || results[0].Error != "" || results[0].Says != "exit status 0" {
		t.Errorf("SendTest = %+v, want only the command's exit status 0", results)
	}
}

// If a thousand accounts are compromised at once, no hook call is discarded.
func TestHookQueueHoldsThousandCalls(t *testing.T) {
	n := newTestNotifier(Options{
		Log:      slog.New(slog.DiscardHandler),
		Channels: []Channel{HookChannel("own_hook", "/nowhere", "mx1")},
	})
	for i := range 1000 {
		n.CallHook("own_hook", time.Now(), "user"+strconv.Itoa(i)+"@example.org", "why")
	}
	if s := n.States()[0]; s.Waiting != 1000 || s.Failed != 0 {
		t.Errorf("state = %+v, want 1000 calls waiting and none discarded", s)
	}
}

// A redacted name appears nowhere in the saved state. A message that is being sent is unchanged and is sent only once.
func TestRedactRemovesNameFromSavedState(t *testing.T) {
	n := newTestNotifier(Options{
		Node:   "mx1",
		Topics: []*Topic{testListedTopic},
		Log:    slog.New(slog.DiscardHandler),
		Channels: []Channel{
			CommandChannel("/bin/true", "mx1"), HookChannel("account_hook", "/bin/true", "mx1"),
		},
	})

	now := time.Now()
	alert := Alert{Topic: testListedTopic, Key: "anna", Text: "anna is under attack", Hint: "ask anna", Subject: "anna"}
	n.Update(now, Snapshot{Alerts: []Alert{alert}})
	n.CallHook("account_hook", now, "anna", "reason")
	n.CallHook("account_hook", now, "berta", "reason")

	sent, _ := n.nextMessage(n.outboxes[0], now)
	n.Redact(func(s string) string { return strings.ReplaceAll(s, "anna", "(forgotten)") })

	saved, _ := n.Save()
	if bytes.Contains(saved, []byte("anna")) {
		t.Errorf("saved state = %s, want it without anna", saved)
	}
	if !bytes.Contains(saved, []byte("berta")) {
		t.Errorf("saved state = %s, want berta in it", saved)
	}
	if !strings.Contains(sent.Text(), "anna") {
		t.Errorf("the message changed while it was being sent: %q", sent.Text())
	}

	n.recordAttempt(n.outboxes[0], sent, nil, now)
	if got := n.States()[0].Waiting; got != 0 {
		t.Errorf("%d messages are queued after the delivery, want none", got)
	}
}

func TestGreylistingCountsAsDeferral(t *testing.T) {
	_, server := serveMail(t)
	for to, want := range map[string]bool{
		"later@example.org":  true,
		"nobody@example.org": false,
		"yes@example.org":    false,
	} {
		channel := MailChannel(server, "mx1", fixed("a@example.org"), to)
		if err := channel.Check(t.Context()); IsDeferred(err) != want {
			t.Errorf("Check for %s = %v, want a deferral: %t", to, err, want)
		}
	}
}

// A client that disconnects before the final reply causes duplicate deliveries (RFC 5321, section 4.5.3.2.6).
func TestMailTimeoutIsAtLeastTenMinutes(t *testing.T) {
	channel := MailChannel("127.0.0.1:25", "mx1", fixed("a@example.org"), "b@example.org")
	left := make(chan time.Duration, 1)
	channel.send = func(ctx context.Context, _ *Message) (string, error) {
		end, _ := ctx.Deadline()
		left <- time.Until(end)
		return "", nil
	}

	n := newTestNotifier(Options{
		Node:     "mx1",
		Channels: []Channel{channel},
		Topics:   []*Topic{testListedTopic},
		Log:      slog.New(slog.DiscardHandler),
	})
	startNotifier(t, n)

	raiseAlert(n)
	if got := <-left; got < 10*time.Minute {
		t.Errorf("timeout = %s, want at least 10 minutes", got)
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
	channel := MailChannel(l.Addr().String(), "mx1", fixed("a@example.org"), "b@example.org")
	const want = "timed out waiting for the mail server"
	if err := channel.check(ctx); err == nil || err.Error() != want {
		t.Errorf("check = %v, want %q", err, want)
	}
}
