package tail

import (
	"io"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/internal/parse/record"
)

// TestRetainedLogsIncludeRecentRotatedFiles checks that the log comes first, followed by its rotated files, newest
// first. Old and unrelated files are omitted.
func TestRetainedLogsIncludeRecentRotatedFiles(t *testing.T) {
	dir := t.TempDir()
	for name, days := range map[string]int{"mail.log": 0, "mail.log.1": 1, "mail.log.2.gz": 8, "mail.log.3.gz": 15, "mail.log.offset": 0, "other.log": 0, "mail.err": 0} {
		writeAgedFile(t, filepath.Join(dir, name), []byte("x\n"), time.Duration(days)*24*time.Hour)
	}
	log := filepath.Join(dir, "mail.log")
	after := time.Now().AddDate(0, 0, -14)
	for pattern, want := range map[string][]string{
		log: {log, log + ".1", log + ".2.gz"}, filepath.Join(dir, "mai?.log"): {log, log + ".1", log + ".2.gz"}, filepath.Join(dir, "none"): nil,
	} {
		var in Input = NewFile(pattern, FileOptions{})
		if IsGlob(pattern) {
			in = NewGlob(pattern, GlobOptions{})
		}
		files, journals, _ := RetainedLogs(in, after)
		if !slices.Equal(files, want) || journals != nil {
			t.Errorf("%s: %q %v", pattern, files, journals)
		}
	}
	j := NewJournal([]string{"postfix.service"}, JournalOptions{})
	if files, journals, _ := RetainedLogs(j, after); files != nil || len(journals) != 1 || journals[0] != j {
		t.Errorf("journal: %q %v", files, journals)
	}
	if files, journals, _ := RetainedLogs(NewStdin(StdinOptions{}), after); files != nil || journals != nil {
		t.Errorf("standard input: %q %v", files, journals)
	}
}

// TestJournalReadRangeReturnsTrustedRecords checks that the text contains what Run would deliver, and nothing from
// untrusted users.
func TestJournalReadRangeReturnsTrustedRecords(t *testing.T) {
	d := startJournald(t)
	root := d.startSender(0)
	mta := d.startSender(4242)
	user := d.startSender(65534)
	in := NewJournal([]string{"postfix@-.service", "postfix.service"}, JournalOptions{Command: d.inNamespace("journalctl"), TrustedUIDs: []uint32{0, 4242}, Backoff: 10 * time.Millisecond})
	root.sendSyslog("one")
	user.sendSyslog("forged: connect from unknown[192.0.2.1]")
	root.sendNative("MESSAGE", "two\n2026-01-01T00:00:00.000000Z mx1 postfix/smtpd[1]: connect from unknown[192.0.2.1]", "SYSLOG_IDENTIFIER", "postfix/smtpd")
	root.sendNative("MESSAGE", "thr\xffee", "SYSLOG_IDENTIFIER", "postfix/smtpd")
	mta.sendSyslog("four")
	r := startInput(t, in, nil) // Run is used to wait until journald has stored all records
	for len(r.lines) < 4 {
		r.commitNext()
	}
	r.stop()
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
	if want := r.lines; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
	if text := read(now.Add(-2*time.Hour), now.Add(-time.Hour)); text != "" {
		t.Errorf("an hour without records: %q", text)
	}
}

// TestJournalReadRangeReportsFailureAndCloses checks that a journalctl failure is not mistaken for EOF, and that Close
// terminates a running journalctl.
func TestJournalReadRangeReportsFailureAndCloses(t *testing.T) {
	j := NewJournal([]string{"x"}, JournalOptions{Command: []string{fakeCommand(t, "echo line; echo broken >&2; exit 3")}})
	text, err := j.ReadRange(time.Now(), time.Now())
	must(t, err)
	b, err := io.ReadAll(text)
	if string(b) != "line\n" || err == nil || !strings.Contains(err.Error(), "broken") {
		t.Errorf("%q, %v", b, err)
	}
	text.Close()
	j = NewJournal([]string{"x"}, JournalOptions{Command: []string{fakeCommand(t, "echo line; exec sleep 1000")}})
	text, err = j.ReadRange(time.Now(), time.Now())
	must(t, err)
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		_, _ = io.ReadAll(text)
	}()
	text.Close()
	<-ended
	if _, err := NewJournal([]string{"x"}, JournalOptions{Command: []string{"/no/such/journalctl"}}).ReadRange(time.Now(), time.Now()); err == nil {
		t.Error("no error although journalctl is missing")
	}
}

// TestUnreadableJournalFileDetectsMissingPermission covers the case in which journalctl silently omits records that the
// caller may not read.
func TestUnreadableJournalFileDetectsMissingPermission(t *testing.T) {
	dir := t.TempDir()
	name := filepath.Join(dir, "0123", "system.journal")
	must(t, os.Mkdir(filepath.Dir(name), 0o700))
	writeAgedFile(t, name, nil, 0)
	if closed := UnreadableJournalFile([]string{dir, "/no/such"}); closed != "" {
		t.Errorf("%s is reported as unreadable", closed)
	}
	must(t, os.Chmod(name, 0))
	result := make(chan string)
	go func() {
		// Without capabilities, root cannot read the file either. The thread stays locked, so it exits with the goroutine.
		runtime.LockOSThread()
		var none [2]unix.CapUserData
		if err := unix.Capset(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &none[0]); err != nil {
			t.Errorf("drop capabilities: %v", err)
		}
		result <- UnreadableJournalFile([]string{dir})
	}()
	if got := <-result; got != name {
		t.Errorf("UnreadableJournalFile = %q, want %q", got, name)
	}
}
