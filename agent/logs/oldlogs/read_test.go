package oldlogs

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/parse/maillog"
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

// writeLog writes a file that was last modified on the day of logText's lines, and returns its path.
func writeLog(t *testing.T, dir, name, content string) string {
	t.Helper()
	return writeLogOnDay(t, dir, name, content, 1)
}

// writeLogOnDay writes a file that was last modified on the given day of March 2026, and returns its path.
func writeLogOnDay(t *testing.T, dir, name, content string, day int) string {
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

// wantRead checks that Read succeeds and passes the lines of want to OnLine.
func wantRead(t *testing.T, o Options, want string) {
	t.Helper()
	if got, err := readText(t.Context(), o); got != want || err != nil {
		t.Errorf("Read(%q) = %.1000q, %v; want %q", o.Files, got, err, want)
	}
}

// A hookReader is an empty log that calls a function whenever it is read.
type hookReader func()

func (r hookReader) Read([]byte) (int, error) {
	r()
	return 0, io.EOF
}

func TestRotationWhileHeadsAreReadChangesNothing(t *testing.T) {
	dir := t.TempDir()
	current := writeLog(t, dir, "mail.log", logText(2))
	rotated := writeLog(t, dir, "mail.log.1", logText(1))
	rotate := sync.OnceFunc(func() {
		must(t, os.Rename(rotated, current+".2"))
		must(t, os.Rename(current, rotated))
	})

	opts := Options{Files: []string{"slow", rotated}, Discovered: true}
	opts.Streams = map[string]func() (io.ReadCloser, error){
		"slow": func() (io.ReadCloser, error) { return io.NopCloser(hookReader(rotate)), nil },
	}
	wantRead(t, opts, logText(1))
}

func TestReadContinuesAfterUnreadableLogs(t *testing.T) {
	dir := t.TempDir()
	archive := compress(t, "gzip", logText(2))
	unreadable := []string{
		dir,
		filepath.Join(dir, "missing"),
		writeLog(t, dir, "unsupported", "PK\x03\x04"), // a ZIP file
		writeLog(t, dir, "zeros.xz", strings.Repeat("\x00", 100)),
		writeLog(t, dir, "truncated.gz", archive[:len(archive)-1]), // only the trailer is damaged
	}
	readable := []string{writeLog(t, dir, "plain.gz", logText(3, 5)), writeLog(t, dir, "log", logText(1, 4))}

	o := Options{Files: slices.Concat(unreadable, readable)}
	if _, err := readText(t.Context(), o); err == nil {
		t.Error("Read without OnError succeeded, want an error")
	}

	var errs []error
	o.OnError = func(err error) { errs = append(errs, err) }
	wantRead(t, o, logText(1, 2, 3, 4, 5))
	namesFile := func(err error, path string) bool { return strings.Contains(err.Error(), path) }
	if !slices.EqualFunc(errs, unreadable, namesFile) {
		t.Errorf("OnError received %q, want one error for each of %q", errs, unreadable)
	}
}

// The oldest file is damaged at its end, so Read fails if it decompresses more of it than necessary.
func TestReadSkipsOldestLines(t *testing.T) {
	const day = 24 * 60 * 60
	dir := t.TempDir()
	oldest := compress(t, "gzip", logText(1, 2, 3))
	o := Options{
		Files: []string{
			writeLogOnDay(t, dir, "log.3.gz", oldest[:len(oldest)-1], 1),
			writeLogOnDay(t, dir, "log.2.gz", compress(t, "gzip", logText(day-1, day, day+2)), 2),
			writeLogOnDay(t, dir, "other.1", logText(4, day+1), 2),
		},
		SkipBefore: func(time.Time) time.Time { return time.Date(2026, 3, 2, 0, 0, 0, 0, time.UTC) },
	}

	wantRead(t, o, logText(day, day+1, day+2))
}

func TestReadReportsCancellation(t *testing.T) {
	const total = 50_000
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()

	lines, err := Read(ctx, Options{
		Files:   []string{writeLog(t, t.TempDir(), "log", strings.Repeat(logText(1), total))},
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
	log := writeLog(t, dir, "log", logText(1, 2))
	o := Options{Files: []string{log}, Opener: Opener{Snapshot: &snapshot}}
	wantRead(t, o, logText(1, 2))

	// The log grows and is rotated.
	writeLog(t, dir, "log", logText(1, 2, 3))
	must(t, os.Rename(log, log+".1"))
	writeLog(t, dir, "log", logText(4))
	wantRead(t, o, logText(1, 2))

	// The lines cannot be repeated once they are gone.
	must(t, os.Truncate(log+".1", 10))
	if _, err := readText(t.Context(), o); !errors.Is(err, errShrunk) {
		t.Errorf("Read of a truncated file returned %v, want %v", err, errShrunk)
	}
}

func TestSnapshotRejectsSecondReadOfStdin(t *testing.T) {
	var snapshot Snapshot
	defer snapshot.Close()
	o := Options{Files: []string{"-"}, Opener: Opener{Snapshot: &snapshot, Stdin: strings.NewReader(logText(1))}}
	wantRead(t, o, logText(1))

	if _, err := readText(t.Context(), o); err == nil {
		t.Error("the second Read succeeded, want an error")
	}
}

func TestRotatedFindsEveryCompression(t *testing.T) {
	dir := t.TempDir()
	var want []string
	for i, c := range compressions {
		name := fmt.Sprintf("log.%d%s", i+1, c.ext)
		want = append(want, writeLogOnDay(t, dir, name, "x", 28-i)) // a higher number is a day older
	}
	writeLogOnDay(t, dir, "log.99.xz", "too old", 1)
	unrelated := writeLogOnDay(t, dir, "log.offset", "x", 28)
	belowFile := filepath.Join(unrelated, "log") // its directory cannot be listed
	since := time.Date(2026, 3, 2, 0, 0, 0, 0, time.UTC)

	got, err := Rotated([]string{belowFile, filepath.Join(dir, "log")}, since)
	if !slices.Equal(got, want) {
		t.Errorf("Rotated = %q, want %q", got, want)
	}
	if err == nil {
		t.Errorf("Rotated returned no error, want one about %s", belowFile)
	}
}

func TestRotatedFindsPleskLogs(t *testing.T) {
	dir := t.TempDir()
	var want []string
	for i, name := range []string{"maillog.processed", "maillog.processed.1.gz", "maillog.processed-20260301"} {
		want = append(want, writeLogOnDay(t, dir, name, "x", 28-i))
	}
	writeLogOnDay(t, dir, "maillog.processed.offset", "x", 28)
	writeLogOnDay(t, dir, "xferlog.processed", "x", 28)

	got, err := Rotated([]string{filepath.Join(dir, "maillog")}, time.Time{})
	if !slices.Equal(got, want) || err != nil {
		t.Errorf("Rotated = %q, %v; want %q", got, err, want)
	}
}

func TestReadSkipsOldLinesAfterFutureTimestamp(t *testing.T) {
	const day = 24 * 60 * 60
	text := logText(1) + "2099-01-01T00:00:00Z mx cron[1]: started\n" + logText(2, day)
	o := Options{
		Files:      []string{writeLogOnDay(t, t.TempDir(), "log.1", text, 2)},
		SkipBefore: func(time.Time) time.Time { return time.Date(2026, 3, 2, 0, 0, 0, 0, time.UTC) },
	}

	wantRead(t, o, logText(day))
}

func TestReadSkipsLongLogWithoutTimestamps(t *testing.T) {
	const total = 200_000
	var notes []string
	lines, err := Read(t.Context(), Options{
		Files:      []string{writeLog(t, t.TempDir(), "log.1", strings.Repeat("x\n", total))},
		Parser:     maillog.New(maillog.Options{}),
		SkipBefore: func(time.Time) time.Time { return time.Time{} },
		OnNote:     func(text string) { notes = append(notes, text) },
	})

	if lines == total || err != nil || len(notes) != 1 {
		t.Errorf("Read = %d, %v with the notes %q; want fewer than %d lines and one note", lines, err, notes, total)
	}
}
