package oldlogs

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/parse/maillog"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

// heldFailures returns n failed logins from different addresses in a /16, whose first two bytes are given as network.
// The parser holds each for ten seconds. The log has a gap of three days after line 3000, so that the events after it
// are held back too.
func heldFailures(network string, n int) string {
	var b strings.Builder
	at := time.Date(2026, 3, 1, 0, 0, 0, 0, time.UTC)
	for i := range n {
		at = at.Add(time.Second)
		if i == 3000 {
			at = at.AddDate(0, 0, 3)
		}
		fmt.Fprintf(&b, "%s mx1 dovecot: auth: passwd-file(u%d,%s.%d.%d): Password mismatch\n",
			at.Format(time.RFC3339), i, network, i/256, i%256)
	}
	return b.String()
}

// A progressReport is a call of OnProgress, with the number of events before it.
type progressReport struct {
	positions []Position
	events    int
}

// neverCancel lets readFailures read to the end.
const neverCancel = 0

// readFailures returns the sources of the failed logins in the logs. It cancels Read at the line number cancelAt.
func readFailures(
	t *testing.T, files []string, resume []Position, cancelAt int,
) (sources []string, reports []progressReport) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()

	_, err := Read(ctx, Options{
		Files:  files,
		Resume: resume,
		Parser: maillog.New(maillog.Options{HoldEvents: true}),
		OnLine: func(l *Line) bool {
			if cancelAt != neverCancel && l.Number == cancelAt {
				cancel()
			}
			return l.Event != nil && l.Event.Kind == maillog.AuthFailure
		},
		OnEvent:    func(e *maillog.Event) { sources = append(sources, e.Source.String()) },
		OnProgress: func(p []Position) { reports = append(reports, progressReport{p, len(sources)}) },
	})
	if cancelAt == neverCancel {
		must(t, err)
	} else if err == nil {
		t.Fatalf("Read succeeded although it was canceled at line %d, want an error", cancelAt)
	}
	return sources, reports
}

// Read reports its positions every progressInterval lines. Resuming at a report must yield exactly the events that had
// not been passed on by then, including those that were held back.
func TestResumedReadPassesEachEventOnce(t *testing.T) {
	const longLines, shortLines = 22_000, 5000
	dir := t.TempDir()
	long := heldFailures("198.18", longLines)
	short := heldFailures("198.19", shortLines)
	files := []string{writeLogOnDay(t, dir, "a.1", long, 9), writeLogOnDay(t, dir, "b.1", short, 9)}

	all, reports := readFailures(t, files, nil, neverCancel)
	if want := longLines + shortLines; len(all) != want {
		t.Fatalf("got %d events, want %d", len(all), want)
	}
	if len(reports) < 2 {
		t.Fatalf("got %d progress reports, want several", len(reports))
	}

	// A canceled Read reports all events that it has passed on.
	const firstLine = 1
	early, earlyReports := readFailures(t, files, nil, firstLine)
	last := earlyReports[len(earlyReports)-1]
	if last.events != len(early) {
		t.Errorf("the last report of a canceled Read follows %d events, want all %d", last.events, len(early))
	}

	// Read resumes at every report, even if the logs have been renamed and compressed.
	renamed := filepath.Join(dir, "a.10")
	must(t, os.Rename(files[0], renamed))
	compressed := writeLogOnDay(t, dir, "b.2.gz", compress(t, "gzip", short), 9)
	rotated := []string{renamed, compressed}
	for _, report := range append(reports, last) {
		got, _ := readFailures(t, rotated, report.positions, neverCancel)
		if want := all[report.events:]; !slices.Equal(got, want) {
			t.Errorf("Read resumed at %+v passed %d events, want the last %d", report.positions, len(got), len(want))
		}
	}
}

// positionIn returns the position after the given number of lines in a log that started with head.
func positionIn(head string, lines int) Position {
	return Position{HeadSize: len(head), HeadSum: headSum([]byte(head)), Lines: lines}
}

// Two logs start with the same line, so the position with the shorter head fits both. Each must resume at its own.
func TestPositionsDistinguishLogsWithTheSameStart(t *testing.T) {
	dir := t.TempDir()
	main := writeLog(t, dir, "main", logText(1, 2, 3))
	grown := writeLog(t, dir, "grown", logText(1, 4))
	inMain := positionIn(logText(1, 2, 3), 2)
	inGrown := positionIn(logText(1), 1) // taken when the log had only one line

	wantRead(t, Options{Files: []string{main, grown}, Resume: []Position{inGrown, inMain}}, logText(3, 4))
}
