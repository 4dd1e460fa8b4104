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

// TestReplayFindsLogs: without a FILE, replay reads the logs that `check` names, what they were rotated to, and the journal.
func TestReplayFindsLogs(t *testing.T) {
	h := newReplayedHost(t)
	h.at = time.Now().UTC().Truncate(time.Second).Add(-30 * time.Hour)
	h.mail("198.18.0.1")
	h.guesses("198.18.0.1", 12)
	var z bytes.Buffer
	w := gzip.NewWriter(&z)
	_, _ = io.WriteString(w, strings.Join(h.lines, "\n")+"\n")
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	h.file("mail.log.1.gz", z.String())
	h.lines = nil
	h.guesses("198.18.0.1", 12)
	log := h.file("mail.log", strings.Join(h.lines, "\n")+"\n")
	h.lines = nil
	h.guesses("198.18.0.2", 12)
	h.at = h.at.Add(24 * time.Hour)
	h.mail("198.18.0.3")
	h.file("records", strings.Join(h.lines, "\n")+"\n")
	h.file("journalctl", "#!/bin/sh\ncase \"$*\" in *--since=@*--until=@*--unit=postfix*_UID=0*) exec /bin/cat "+h.dir+"/records;; esac\nexit 1\n")
	h.config("logs: [{file: " + log + "}, {journal: postfix}]")

	var out, errs bytes.Buffer
	code := runProgram(context.Background(), []string{"mxshield-agent", "--config", filepath.Join(h.dir, "conf.yaml"), "replay", "--no-dns"}, &out, &errs)
	if want := "note: reading " + log + " (2 files) and the last 14 days of the journal\n"; code != 0 || errs.String() != want {
		t.Errorf("exit %d, says %q, want %q", code, errs.String(), want)
	}
	if want := "\nIt would have blocked 2 addresses in 24 hours. 1 of them has had mail accepted or has logged in; check it: 198.18.0.1 (1 message).\n"; !strings.HasSuffix(out.String(), want) {
		t.Errorf("says\n%s\nwant %s", out.String(), want)
	}
}

// TestReplayFindsNothing: the error says what to do.
func TestReplayFindsNothing(t *testing.T) {
	h := newReplayedHost(t)
	log := h.file("mail.log", "x\n")
	for _, c := range []struct {
		config string
		mode   os.FileMode
		code   int
		says   string
	}{
		{"logs: [{file: " + h.dir + "/none}]", 0o600, usageCode, "replay needs a FILE"},
		{"logs: [{file: " + log + "}]", 0, permissionCode, "you may not read " + log + ": permission denied\nhint: run `sudo mxshield-agent replay`"},
	} {
		if c.code == permissionCode && os.Getuid() == 0 {
			continue // root may read all
		}
		if err := os.Chmod(log, c.mode); err != nil {
			t.Fatal(err)
		}
		var errs bytes.Buffer
		code := runProgram(context.Background(), []string{"mxshield-agent", "--config", h.file("c.yaml", c.config+"\n"), "replay"}, io.Discard, &errs)
		if code != c.code || !strings.Contains(errs.String(), c.says) || !strings.Contains(errs.String(), "hint: ") {
			t.Errorf("%s: exit %d, %s", c.config, code, errs.String())
		}
	}
}

// TestReplayWhileRotating: a log that gets another name while it is opened counts once, and one that is gone does not stop the replay.
func TestReplayWhileRotating(t *testing.T) {
	h := newReplayedHost(t)
	h.guesses("198.18.0.1", 3)
	log := h.file("mail.log", strings.Join(h.lines, "\n")+"\n")
	if err := os.Link(log, log+".1"); err != nil {
		t.Fatal(err)
	}
	r, err := newReplay(config.Default(), replayOptions{files: []string{log, log + ".1", log + ".2.gz"}, found: true}, nil, io.Discard, io.Discard)
	if err != nil {
		t.Fatal(err)
	}
	if err := r.run(t.Context()); err != nil || r.lines != 3 {
		t.Errorf("%d lines of 3, %v", r.lines, err)
	}
}

// TestReplayYearOfPipe: lines without a year that come through a pipe are of the last year, whatever the zone of their clock. --year
// overrules that.
func TestReplayYearOfPipe(t *testing.T) {
	newYear := time.Date(2027, 1, 1, 0, 30, 0, 0, time.UTC)
	for _, c := range []struct {
		began       time.Time
		year        int
		first, last string // stamps
		want        string
	}{
		{newYear, 0, "Dec 30 10:00:00", "Jan  1 00:29:00", "2026-12-30 2027-01-01"},
		{newYear, 0, "Jan  3 10:00:00", "Dec 31 23:00:00", "2026-01-03 2026-12-31"},
		{newYear.Add(-time.Hour), 0, "Dec 31 10:00:00", "Jan  1 13:30:00", "2026-12-31 2027-01-01"}, // a clock 14 hours ahead
		{newYear.AddDate(0, 6, 0), 0, "Feb  2 10:00:00", "Jun 30 10:00:00", "2027-02-02 2027-06-30"},
		{newYear, 2024, "Dec 29 10:00:00", "Jan  1 10:00:00", "2024-12-29 2025-01-01"},
		{newYear, 2024, "Jan  1 00:00:00", "Dec 31 23:59:59", "2024-01-01 2024-12-31"},
		{newYear, 2024, "Feb 29 10:00:00", "Dec 31 23:59:59", "2024-02-29 2024-12-31"},
	} {
		text := ""
		for _, stamp := range []string{c.first, c.last} {
			text += stamp + " mx1 postfix/smtpd[7]: NOQUEUE: reject: RCPT from unknown[198.18.0.1]: 550 5.1.1 <x@example.org>: Recipient address rejected: User unknown in virtual mailbox table; from=<s@example.net> to=<x@example.org> proto=ESMTP helo=<h>\n"
		}
		r, err := newReplay(config.Default(), replayOptions{files: []string{"-"}, year: c.year, began: c.began}, strings.NewReader(text), io.Discard, io.Discard)
		if err != nil {
			t.Fatal(err)
		}
		if err := r.run(t.Context()); err != nil {
			t.Fatal(err)
		}
		if got := r.since.Format(time.DateOnly) + " " + r.now.Format(time.DateOnly); got != c.want {
			t.Errorf("%s to %s, read at %s: %s, want %s", c.first, c.last, c.began, got, c.want)
		}
	}
}
