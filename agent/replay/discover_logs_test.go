package replay

import (
	"context"
	"io"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/config"
)

// TestReplayDiscoversLogFilesAndJournal checks that replay without arguments reads the configured logs, their rotated
// files and the journal.
func TestReplayDiscoversLogFilesAndJournal(t *testing.T) {
	h := newTestHost(t)
	h.at = time.Now().UTC().Truncate(time.Second).Add(-30 * time.Hour)

	// The first attacker is in the log and its rotated file.
	h.acceptMessage("198.18.0.1")
	h.dictionaryAttack("198.18.0.1", 12)
	h.writeFile("mail.log.1.gz", gzipped(t, joinLines(h.lines)))
	h.lines = nil
	h.dictionaryAttack("198.18.0.1", 12)
	log := h.writeLog()

	// The second attacker is in the journal.
	h.lines = nil
	h.dictionaryAttack("198.18.0.2", 12)
	h.at = h.at.Add(24 * time.Hour)
	h.acceptMessage("198.18.0.3")
	records := h.writeFile("records", joinLines(h.lines))
	// The fake journalctl prints the records only if it is asked for a period, for Postfix and for trusted senders.
	h.writeFile("journalctl", `#!/bin/sh
case "$*" in *--since=@*--until=@*--unit=postfix*_UID=0*) exec /bin/cat `+records+`;; esac
exit 1
`)
	h.appendConfig("logs: [{file: " + log + "}, {journal: postfix}]")

	result := runWithConfig(context.Background(), h.configPath, "--no-dns")

	result.wantExit(t, 0)
	wantNote := "note: reading " + log + " (2 files) and the last 14 days of the journal\n"
	if result.stderr != wantNote {
		t.Errorf("replay printed the notes %q, want %q", result.stderr, wantNote)
	}
	const conclusion = "\nmxshield would have blocked 2 IP addresses in 24 hours of logs. " +
		"Check 1 client for which the evidence is unclear: "
	wantText(t, result.stdout, conclusion)
}

func TestReplayWithoutLogsPrintsHint(t *testing.T) {
	h := newTestHost(t)
	h.appendConfig("logs: [{file: " + h.dir + "/none}]")

	result := runWithConfig(t.Context(), h.configPath)

	result.wantExit(t, usageExitCode)
	wantText(t, result.stderr, "no mail server log found", "hint: ", sampleArgs, "sample.log")
}

func TestReplayWithoutReadableLogsPrintsHint(t *testing.T) {
	if os.Getuid() == 0 {
		t.Skip("needs an ordinary user (make check): root can read any file")
	}
	h := newTestHost(t)
	log := h.writeFile("mail.log", "x\n")
	if err := os.Chmod(log, 0); err != nil {
		t.Fatal(err)
	}
	h.appendConfig("logs: [{file: " + log + "}]")

	result := runWithConfig(t.Context(), h.configPath)

	result.wantExit(t, permissionExitCode)
	wantText(t, result.stderr, "cannot read "+log+": permission denied\nhint: run `sudo mxshield-agent replay`")
}

// TestReplayToleratesLogRotation checks that a log renamed during startup is read once, and that a deleted log is
// skipped.
func TestReplayToleratesLogRotation(t *testing.T) {
	h := newTestHost(t)
	h.dictionaryAttack("198.18.0.1", 3)
	log := h.writeLog()
	if err := os.Link(log, log+".1"); err != nil {
		t.Fatal(err)
	}

	o := options{files: []string{log, log + ".1", log + ".2.gz"}, filesDiscovered: true}
	r := newReplay(config.Default(), o, nil, io.Discard, io.Discard)
	if err := r.run(t.Context()); err != nil {
		t.Fatalf("run: %v", err)
	}
	if r.lineCount != 3 {
		t.Errorf("read %d lines, want 3", r.lineCount)
	}
}

// TestReplayInfersYearOfPipedLog checks that piped timestamps without a year fall in the last twelve months in any time
// zone, and that --year overrides this.
func TestReplayInfersYearOfPipedLog(t *testing.T) {
	newYear := time.Date(2027, 1, 1, 0, 30, 0, 0, time.UTC)
	for _, tt := range []struct {
		start       time.Time // when replay runs
		year        int       // value of --year, or 0
		first, last string    // timestamps of the two log lines
		want        string    // their dates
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
		for _, timestamp := range []string{tt.first, tt.last} {
			text += timestamp + " mx1 postfix/smtpd[7]: " + unknownRecipientLine("198.18.0.1", "x") + "\n"
		}

		o := options{files: []string{"-"}, year: tt.year, startTime: tt.start}
		r := newReplay(config.Default(), o, strings.NewReader(text), io.Discard, io.Discard)
		if err := r.run(t.Context()); err != nil {
			t.Fatal(err)
		}
		if got := logPeriod(r); got != tt.want {
			t.Errorf("a log from %s to %s, read at %s, is dated %s, want %s", tt.first, tt.last, tt.start, got, tt.want)
		}
	}
}

func TestReplayReportsDiscoveredLogInUnsupportedFormat(t *testing.T) {
	h := newTestHost(t)
	h.writeFile("mail.log.1.zip", "PK\x03\x04")
	log := h.writeFile("mail.log", "")
	configPath := h.writeFile("c.yaml", "logs: [{file: "+log+"}]\n")

	result := runWithConfig(context.Background(), configPath, "--no-dns")
	result.wantExit(t, 0)
	wantText(t, result.stderr, "mail.log.1.zip: zip compression is not supported")
}
