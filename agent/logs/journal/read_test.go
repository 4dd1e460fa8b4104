package journal

import (
	"io"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/mxshield/mxshield/agent/logs/logtest"
	"github.com/mxshield/mxshield/agent/parse/record"
)

// TestJournalReadRangeReturnsTrustedRecords checks that the text contains what Run would deliver, and nothing from
// untrusted users.
func TestJournalReadRangeReturnsTrustedRecords(t *testing.T) {
	journald := logtest.StartJournald(t)
	root := journald.StartSender(0)
	mta := journald.StartSender(mtaUID)
	user := journald.StartSender(nobodyUID)
	in := New([]string{"postfix@-.service", "postfix.service"}, Options{
		Command:     journald.InNamespace("journalctl"),
		TrustedUIDs: []uint32{0, mtaUID},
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
	lastHour := read(now.Add(-time.Hour), now.Add(time.Minute))
	for line := range strings.Lines(lastHour) {
		rec, _ := record.ParseJournal([]byte(line))
		decoder := record.NewDecoder(record.NewZoneDetector(nil, nil), record.Options{})
		decoded, err := decoder.Add(rec)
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

// readRangeFrom calls ReadRange with command in place of journalctl.
func readRangeFrom(command string) (io.ReadCloser, error) {
	in := New([]string{"x"}, Options{Command: []string{command}})
	return in.ReadRange(time.Now(), time.Now())
}

func TestJournalReadRangeReportsFailureAndCloses(t *testing.T) {
	t.Run("a failure is not mistaken for EOF", func(t *testing.T) {
		text, err := readRangeFrom(logtest.FakeCommand(t, "echo line; echo broken >&2; exit 3"))
		must(t, err)
		defer text.Close()

		got, err := io.ReadAll(text)
		if string(got) != "line\n" {
			t.Errorf("read %q from a failing journalctl, want %q", got, "line\n")
		}
		if err == nil || !strings.Contains(err.Error(), "broken") {
			t.Errorf("reading from a failing journalctl returned %v, want an error with its message", err)
		}
	})

	t.Run("Close terminates journalctl", func(t *testing.T) {
		text, err := readRangeFrom(logtest.FakeCommand(t, "echo line; exec sleep 1000"))
		must(t, err)
		ended := make(chan struct{})
		go func() {
			defer close(ended)
			_, _ = io.ReadAll(text)
		}()

		text.Close()
		<-ended // blocks if journalctl is still running
	})

	t.Run("journalctl is missing", func(t *testing.T) {
		if _, err := readRangeFrom("/no/such/journalctl"); err == nil {
			t.Error("ReadRange without journalctl succeeded, want an error")
		}
	})
}
