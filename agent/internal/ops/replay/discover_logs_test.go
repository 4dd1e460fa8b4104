package replay

import (
	"bytes"
	"compress/gzip"
	"context"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/config"
)

// TestReplayDiscoversLogFilesAndJournal checks that replay without arguments reads the configured logs, their rotated
// files and the journal.
func TestReplayDiscoversLogFilesAndJournal(t *testing.T) {
	h := newTestHost(t)
	h.at = time.Now().UTC().Truncate(time.Second).Add(-30 * time.Hour)
	h.acceptMessage("198.18.0.1")
	h.dictionaryAttack("198.18.0.1", 12)
	var z bytes.Buffer
	w := gzip.NewWriter(&z)
	_, _ = io.WriteString(w, strings.Join(h.lines, "\n")+"\n")
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	h.writeFile("mail.log.1.gz", z.String())
	h.lines = nil
	h.dictionaryAttack("198.18.0.1", 12)
	log := h.writeFile("mail.log", strings.Join(h.lines, "\n")+"\n")
	h.lines = nil
	h.dictionaryAttack("198.18.0.2", 12)
	h.at = h.at.Add(24 * time.Hour)
	h.acceptMessage("198.18.0.3")
	h.writeFile("records", strings.Join(h.lines, "\n")+"\n")
	h.writeFile("journalctl", "#!/bin/sh\ncase \"$*\" in *--since=@*--until=@*--unit=postfix*_UID=0*) exec /bin/cat "+h.dir+"/records;; esac\nexit 1\n")
	h.appendConfig("logs: [{file: " + log + "}, {journal: postfix}]")

	var out, errs bytes.Buffer
	code := runProgram(context.Background(), []string{"mxshield-agent", "--config", filepath.Join(h.dir, "conf.yaml"), "replay", "--no-dns"}, &out, &errs)
	if want := "note: reading " + log + " (2 files) and the last 14 days of the journal\n"; code != 0 || errs.String() != want {
		t.Errorf("exit %d, stderr %q, want %q", code, errs.String(), want)
	}
	if want := "\nmxshield would have blocked 2 IP addresses in 24 hours of logs. 1 blocked client also had accepted mail or successful logins, so check whether it is legitimate: 198.18.0.1 (1 message).\n"; !strings.HasSuffix(out.String(), want) {
		t.Errorf("got\n%s\nwant suffix %s", out.String(), want)
	}
}

func TestReplayWithoutReadableLogsPrintsHint(t *testing.T) {
	h := newTestHost(t)
	log := h.writeFile("mail.log", "x\n")
	for _, c := range []struct {
		config      string
		mode        os.FileMode
		code        int
		wantMessage string
	}{
		{"logs: [{file: " + h.dir + "/none}]", 0o600, usageExitCode, "no mail server log found"},
		{"logs: [{file: " + log + "}]", 0, permissionExitCode, "cannot read " + log + ": permission denied\nhint: run `sudo mxshield-agent replay`"},
	} {
		if c.code == permissionExitCode && os.Getuid() == 0 {
			continue // root can read any file
		}
		if err := os.Chmod(log, c.mode); err != nil {
			t.Fatal(err)
		}
		var errs bytes.Buffer
		code := runProgram(context.Background(), []string{"mxshield-agent", "--config", h.writeFile("c.yaml", c.config+"\n"), "replay"}, io.Discard, &errs)
		if code != c.code || !strings.Contains(errs.String(), c.wantMessage) || !strings.Contains(errs.String(), "hint: ") {
			t.Errorf("%s: exit %d, %s", c.config, code, errs.String())
		}
	}
}

// TestReplayToleratesLogRotation checks that a log renamed during startup is read once, and that a deleted log is
// skipped.
func TestReplayToleratesLogRotation(t *testing.T) {
	h := newTestHost(t)
	h.dictionaryAttack("198.18.0.1", 3)
	log := h.writeFile("mail.log", strings.Join(h.lines, "\n")+"\n")
	if err := os.Link(log, log+".1"); err != nil {
		t.Fatal(err)
	}
	r := newReplay(config.Default(), options{files: []string{log, log + ".1", log + ".2.gz"}, filesDiscovered: true}, nil, io.Discard, io.Discard)
	if err := r.run(t.Context()); err != nil || r.lineCount != 3 {
		t.Errorf("read %d lines, want 3; error: %v", r.lineCount, err)
	}
}

// TestReplayInfersYearOfPipedLog checks that piped timestamps without a year fall in the last twelve months in any time
// zone, and that --year overrides this.
func TestReplayInfersYearOfPipedLog(t *testing.T) {
	newYear := time.Date(2027, 1, 1, 0, 30, 0, 0, time.UTC)
	for _, c := range []struct {
		start       time.Time
		year        int
		first, last string // timestamps of the two log lines
		want        string
	}{
		{newYear, 0, "Dec 30 10:00:00", "Jan  1 00:29:00", "2026-12-30 2027-01-01"},
		{newYear, 0, "Jan  3 10:00:00", "Dec 31 23:00:00", "2026-01-03 2026-12-31"},
		// In the next case, the log's clock is 14 hours ahead.
		{newYear.Add(-time.Hour), 0, "Dec 31 10:00:00", "Jan  1 13:30:00", "2026-12-31 2027-01-01"},
		{newYear.AddDate(0, 6, 0), 0, "Feb  2 10:00:00", "Jun 30 10:00:00", "2027-02-02 2027-06-30"},
		{newYear, 2024, "Dec 29 10:00:00", "Jan  1 10:00:00", "2024-12-29 2025-01-01"},
		{newYear, 2024, "Jan  1 00:00:00", "Dec 31 23:59:59", "2024-01-01 2024-12-31"},
		{newYear, 2024, "Feb 29 10:00:00", "Dec 31 23:59:59", "2024-02-29 2024-12-31"},
	} {
		text := ""
		for _, timestamp := range []string{c.first, c.last} {
			text += timestamp + " mx1 postfix/smtpd[7]: NOQUEUE: reject: RCPT from unknown[198.18.0.1]: 550 5.1.1 <x@example.org>: Recipient address rejected: User unknown in virtual mailbox table; from=<s@example.net> to=<x@example.org> proto=ESMTP helo=<h>\n"
		}
		r := newReplay(config.Default(), options{files: []string{"-"}, year: c.year, startTime: c.start}, strings.NewReader(text), io.Discard, io.Discard)
		if err := r.run(t.Context()); err != nil {
			t.Fatal(err)
		}
		if got := r.firstEventAt.Format(time.DateOnly) + " " + r.now.Format(time.DateOnly); got != c.want {
			t.Errorf("%s to %s, read at %s: %s, want %s", c.first, c.last, c.start, got, c.want)
		}
	}
}

func TestReplayReportsDiscoveredLogInUnsupportedFormat(t *testing.T) {
	h := newTestHost(t)
	h.writeFile("mail.log.1.zip", "PK\x03\x04")
	conf := h.writeFile("c.yaml", "logs: [{file: "+h.writeFile("mail.log", "")+"}]\n")
	var stderr bytes.Buffer
	code := runProgram(context.Background(), []string{"mxshield-agent", "--config", conf, "replay", "--no-dns"}, io.Discard, &stderr)
	const want = "mail.log.1.zip: zip compression is not supported"
	if code != 0 || !strings.Contains(stderr.String(), want) {
		t.Errorf("replay exited with %d and printed %q, want 0 and %q", code, stderr.String(), want)
	}
}
