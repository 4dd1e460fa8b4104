package oldlogs

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// logText returns one line for each of the given seconds.
func logText(seconds ...int) string {
	var b strings.Builder
	for _, s := range seconds {
		at := time.Date(2026, 3, 1, 0, 0, s, 0, time.UTC)
		fmt.Fprintf(&b, "%s mx1 postfix/smtpd[7]: connect from unknown[198.18.0.1]\n", at.Format(time.RFC3339))
	}
	return b.String()
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// writeLog writes a file that was last modified on the given day of March 2026, and returns its path.
func writeLog(t *testing.T, dir, name, content string, day int) string {
	t.Helper()
	path := filepath.Join(dir, name)
	must(t, os.WriteFile(path, []byte(content), 0o600))
	at := time.Date(2026, 3, day, 12, 0, 0, 0, time.UTC)
	must(t, os.Chtimes(path, at, at))
	return path
}

// readText returns the lines that Read passes to OnLine.
func readText(ctx context.Context, o Options) (string, error) {
	var b strings.Builder
	o.Parser = maillog.New(maillog.Options{})
	o.OnLine = func(l *Line) bool {
		fmt.Fprintf(&b, "%s\n", l.Text)
		return true
	}
	_, err := Read(ctx, o)
	return b.String(), err
}

func checkRead(t *testing.T, o Options, want string) {
	t.Helper()
	if got, err := readText(t.Context(), o); got != want || err != nil {
		t.Errorf("Read(%q) = %.1000q, %v; want %q", o.Files, got, err, want)
	}
}

func TestReadContinuesAfterUnreadableLogs(t *testing.T) {
	dir := t.TempDir()
	archive := compress(t, "gzip", logText(2))
	unreadable := []string{
		dir,
		filepath.Join(dir, "missing"),
		writeLog(t, dir, "unsupported", "PK\x03\x04", 1),
		writeLog(t, dir, "zeros.xz", strings.Repeat("\x00", 100), 1),
		writeLog(t, dir, "truncated.gz", archive[:len(archive)-1], 1),
	}
	readable := []string{writeLog(t, dir, "plain.gz", logText(3, 5), 1), writeLog(t, dir, "log", logText(1, 4), 1)}

	for _, maxBytes := range []int64{0, 1 << 20} {
		var errs []error
		o := Options{Files: slices.Concat(unreadable, readable), MaxBytes: maxBytes}
		if _, err := readText(t.Context(), o); err == nil {
			t.Error("Read without OnError succeeded, want an error")
		}

		o.OnError = func(err error) { errs = append(errs, err) }
		checkRead(t, o, logText(1, 2, 3, 4, 5))
		namesFile := func(err error, path string) bool { return strings.Contains(err.Error(), path) }
		if !slices.EqualFunc(errs, unreadable, namesFile) {
			t.Errorf("OnError received %q, want one error for each of %q", errs, unreadable)
		}
	}
}

func TestReadLimitsDecompressedSize(t *testing.T) {
	dir := t.TempDir()
	var notes []string
	o := Options{
		Files: []string{
			writeLog(t, dir, "log.3", logText(1), 1),
			writeLog(t, dir, "log.2.gz", compress(t, "gzip", strings.Repeat(logText(2), 10_000)), 2),
			writeLog(t, dir, "log.1", strings.TrimSpace(logText(3, 4)), 3),
		},
		MaxBytes: int64(4*len(logText(0)) + 20),
		OnNote:   func(text string) { notes = append(notes, text) },
	}

	checkRead(t, o, logText(2, 2, 3, 4))
	if want := []string{"log.2.gz", "log.3"}; !slices.EqualFunc(notes, want, strings.Contains) {
		t.Errorf("got the notes %q, want one for each of %q", notes, want)
	}
}

func TestReadReportsCancellation(t *testing.T) {
	const total = 50_000
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()

	lines, err := Read(ctx, Options{
		Files:   []string{writeLog(t, t.TempDir(), "log", strings.Repeat(logText(1), total), 1)},
		Parser:  maillog.New(maillog.Options{}),
		OnError: func(err error) { t.Errorf("OnError received %v, want no call", err) },
		OnLine: func(*Line) bool {
			cancel()
			return true
		},
	})

	if lines == total || !errors.Is(err, context.Canceled) {
		t.Errorf("Read = %d, %v; want fewer than %d lines and context.Canceled", lines, err, total)
	}
}

func TestSnapshotRepeatsLinesAfterRotation(t *testing.T) {
	dir := t.TempDir()
	var snapshot Snapshot
	defer snapshot.Close()
	log := writeLog(t, dir, "log", logText(1, 2), 1)
	o := Options{Files: []string{log}, Opener: Opener{Snapshot: &snapshot}}
	checkRead(t, o, logText(1, 2))

	writeLog(t, dir, "log", logText(1, 2, 3), 1)
	must(t, os.Rename(log, log+".1"))
	writeLog(t, dir, "log", logText(4), 1)
	checkRead(t, o, logText(1, 2))

	must(t, os.Truncate(log+".1", 10))
	if _, err := readText(t.Context(), o); !errors.Is(err, errShrunk) {
		t.Errorf("Read of a truncated file returned %v, want %v", err, errShrunk)
	}
}

func TestSnapshotRejectsSecondReadOfStdin(t *testing.T) {
	var snapshot Snapshot
	defer snapshot.Close()
	o := Options{Files: []string{"-"}, Opener: Opener{Snapshot: &snapshot, Stdin: strings.NewReader(logText(1))}}
	checkRead(t, o, logText(1))

	if _, err := readText(t.Context(), o); err == nil {
		t.Error("the second Read succeeded, want an error")
	}
}

func TestRotatedFindsEveryCompression(t *testing.T) {
	dir := t.TempDir()
	var want []string
	for i, c := range compressions {
		want = append(want, writeLog(t, dir, fmt.Sprintf("log.%d%s", i+1, c.ext), "x", 28-i))
	}
	writeLog(t, dir, "log.99.xz", "too old", 1)
	unrelated := writeLog(t, dir, "log.offset", "x", 28)
	logs := []string{filepath.Join(unrelated, "log"), filepath.Join(dir, "log")}

	got, err := Rotated(logs, time.Date(2026, 3, 2, 0, 0, 0, 0, time.UTC))
	if !slices.Equal(got, want) || err == nil {
		t.Errorf("Rotated = %q, %v; want %q and an error about %s", got, err, want, unrelated)
	}
}

func TestRotatedFindsPleskLogs(t *testing.T) {
	dir := t.TempDir()
	var want []string
	for i, name := range []string{"maillog.processed", "maillog.processed.1.gz", "maillog.processed-20260301"} {
		want = append(want, writeLog(t, dir, name, "x", 28-i))
	}
	writeLog(t, dir, "maillog.processed.offset", "x", 28)
	writeLog(t, dir, "xferlog.processed", "x", 28)

	got, err := Rotated([]string{filepath.Join(dir, "maillog")}, time.Time{})
	if !slices.Equal(got, want) || err != nil {
		t.Errorf("Rotated = %q, %v; want %q", got, err, want)
	}
}
