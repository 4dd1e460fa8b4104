package journal

import (
	"io"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/mxshield/mxshield/agent/internal/logs/logtest"
	"github.com/mxshield/mxshield/agent/internal/parse/record"
)

// TestJournalReadRangeReturnsTrustedRecords checks that the text contains what Run would deliver, and nothing from
// untrusted users.
func TestJournalReadRangeReturnsTrustedRecords(t *testing.T) {
	journald := logtest.StartJournald(t)
	root := journald.StartSender(0)
	mta := journald.StartSender(4242)
	user := journald.StartSender(65534)
	in := New([]string{"postfix@-.service", "postfix.service"}, Options{
		Command:     journald.InNamespace("journalctl"),
		TrustedUIDs: []uint32{0, 4242},
		Backoff:     10 * time.Millisecond,
	})

	root.SendSyslog("one")
	user.SendSyslog("forged: connect from unknown[192.0.2.1]")
	root.SendNative("MESSAGE", "two\n"+forgedLine, "SYSLOG_IDENTIFIER", "postfix/smtpd")
	root.SendNative("MESSAGE", "thr\xffee", "SYSLOG_IDENTIFIER", "postfix/smtpd")
	mta.SendSyslog("four")
	r := logtest.Start(t, in, nil) // Run is used to wait until journald has stored all records
	r.CommitUntil(4)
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
	if diff := cmp.Diff(r.Lines, got); diff != "" {
		t.Errorf("ReadRange differs from Run (-want +got):\n%s", diff)
	}

	if text := read(now.Add(-2*time.Hour), now.Add(-time.Hour)); text != "" {
		t.Errorf("ReadRange for an hour without records = %q, want nothing", text)
	}
}

// TestJournalReadRangeReportsFailureAndCloses checks that a journalctl failure is not mistaken for EOF, and that Close
// terminates a running journalctl.
func TestJournalReadRangeReportsFailureAndCloses(t *testing.T) {
	j := New([]string{"x"}, Options{Command: []string{logtest.FakeCommand(t, "echo line; echo broken >&2; exit 3")}})
	text, err := j.ReadRange(time.Now(), time.Now())
	must(t, err)
	b, err := io.ReadAll(text)
	if string(b) != "line\n" {
		t.Errorf("read %q from a failing journalctl, want %q", b, "line\n")
	}
	if err == nil || !strings.Contains(err.Error(), "broken") {
		t.Errorf("reading from a failing journalctl returned %v, want an error with its message", err)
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

	j = New([]string{"x"}, Options{Command: []string{"/no/such/journalctl"}})
	if _, err := j.ReadRange(time.Now(), time.Now()); err == nil {
		t.Error("ReadRange without journalctl succeeded, want an error")
	}
}
