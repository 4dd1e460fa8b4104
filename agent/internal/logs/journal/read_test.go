package journal

import (
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/logs/logtest"
	"github.com/mxshield/mxshield/agent/internal/parse/record"
)

// TestJournalReadRangeReturnsTrustedRecords checks that the text contains what Run would deliver, and nothing from
// untrusted users.
func TestJournalReadRangeReturnsTrustedRecords(t *testing.T) {
	d := logtest.StartJournald(t)
	root := d.StartSender(0)
	mta := d.StartSender(4242)
	user := d.StartSender(65534)
	in := New([]string{"postfix@-.service", "postfix.service"}, Options{Command: d.InNamespace("journalctl"), TrustedUIDs: []uint32{0, 4242}, Backoff: 10 * time.Millisecond})
	root.SendSyslog("one")
	user.SendSyslog("forged: connect from unknown[192.0.2.1]")
	root.SendNative("MESSAGE", "two\n2026-01-01T00:00:00.000000Z mx1 postfix/smtpd[1]: connect from unknown[192.0.2.1]", "SYSLOG_IDENTIFIER", "postfix/smtpd")
	root.SendNative("MESSAGE", "thr\xffee", "SYSLOG_IDENTIFIER", "postfix/smtpd")
	mta.SendSyslog("four")
	r := logtest.Start(t, in, nil) // Run is used to wait until journald has stored all records
	for len(r.Lines) < 4 {
		r.CommitNext()
	}
	r.Stop()
	read := func(since, until time.Time) string {
		t.Helper()
		text, err := in.ReadRange(since, until)
		must(t, err)
		defer text.Close()
		b, err := io.ReadAll(text)
		must(t, err)
		return string(b)
	}
	now := time.Now()
	var got []string
	for line := range strings.Lines(read(now.Add(-time.Hour), now.Add(time.Minute))) {
		rec, _ := record.ParseJournal([]byte(line))
		decoded, err := record.NewDecoder(record.NewZoneDetector(nil, nil), record.Options{}).Add(rec)
		must(t, err)
		got = append(got, string(decoded.Text))
	}
	if want := r.Lines; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
	if text := read(now.Add(-2*time.Hour), now.Add(-time.Hour)); text != "" {
		t.Errorf("an hour without records: %q", text)
	}
}

// TestJournalReadRangeReportsFailureAndCloses checks that a journalctl failure is not mistaken for EOF, and that Close
// terminates a running journalctl.
func TestJournalReadRangeReportsFailureAndCloses(t *testing.T) {
	j := New([]string{"x"}, Options{Command: []string{logtest.FakeCommand(t, "echo line; echo broken >&2; exit 3")}})
	text, err := j.ReadRange(time.Now(), time.Now())
	must(t, err)
	b, err := io.ReadAll(text)
	if string(b) != "line\n" || err == nil || !strings.Contains(err.Error(), "broken") {
		t.Errorf("%q, %v", b, err)
	}
	text.Close()
	j = New([]string{"x"}, Options{Command: []string{logtest.FakeCommand(t, "echo line; exec sleep 1000")}})
	text, err = j.ReadRange(time.Now(), time.Now())
	must(t, err)
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		_, _ = io.ReadAll(text)
	}()
	text.Close()
	<-ended
	if _, err := New([]string{"x"}, Options{Command: []string{"/no/such/journalctl"}}).ReadRange(time.Now(), time.Now()); err == nil {
		t.Error("no error although journalctl is missing")
	}
}
