package oldlogs

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// heldFailures returns n failed logins, which the parser holds for ten seconds. The log has a gap of three days after
// line 3000, so that the events after it are held back too.
func heldFailures(network, n int) string {
	var b strings.Builder
	at := time.Date(2026, 3, 1, 0, 0, 0, 0, time.UTC)
	for i := range n {
		at = at.Add(time.Second)
		if i == 3000 {
			at = at.AddDate(0, 0, 3)
		}
		fmt.Fprintf(&b, "%s mx1 dovecot: auth: passwd-file(u%d,198.%d.%d.%d): Password mismatch\n",
			at.Format(time.RFC3339), i, network, i/256, i%256)
	}
	return b.String()
}

// A progressReport is a call of OnProgress, with the number of events before it.
type progressReport struct {
	positions []Position
	events    int
}

// readFailures returns the sources of the failed logins in the logs. It cancels Read at line cancelAt, unless that is
// zero.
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
			if cancelAt > 0 && l.Number == cancelAt {
				cancel()
			}
			return l.Event != nil && l.Event.Kind == maillog.AuthFailure
		},
		OnEvent:    func(e *maillog.Event) { sources = append(sources, e.Source.String()) },
		OnProgress: func(p []Position) { reports = append(reports, progressReport{p, len(sources)}) },
	})
	if (err != nil) != (cancelAt > 0) {
		t.Fatalf("Read returned %v when canceled at line %d, want an error exactly if that is not 0", err, cancelAt)
	}
	return sources, reports
}

func TestResumedReadPassesEachEventOnce(t *testing.T) {
	const longLines, shortLines = 22_000, 5000
	dir := t.TempDir()
	long := heldFailures(18, longLines)
	short := heldFailures(19, shortLines)
	files := []string{writeLog(t, dir, "a.1", long, 9), writeLog(t, dir, "b.1", short, 9)}

	all, reports := readFailures(t, files, nil, 0)
	if len(all) != longLines+shortLines || len(reports) < 2 {
		t.Fatalf("got %d events and %d reports, want %d and several", len(all), len(reports), longLines+shortLines)
	}

	// A canceled Read reports all events that it has passed on.
	early, earlyReports := readFailures(t, files, nil, 1)
	last := earlyReports[len(earlyReports)-1]
	if last.events != len(early) {
		t.Errorf("the last report of a canceled Read follows %d events, want all %d", last.events, len(early))
	}

	// Read resumes at every report, even if the logs have been renamed and compressed.
	must(t, os.Rename(files[0], files[0]+"0"))
	rotated := []string{files[0] + "0", writeLog(t, dir, "b.2.gz", compress(t, "gzip", short), 9)}
	for _, report := range append(reports, last) {
		got, _ := readFailures(t, rotated, report.positions, 0)
		if want := all[report.events:]; !slices.Equal(got, want) {
			t.Errorf("Read resumed at %+v passed %d events, want the last %d", report.positions, len(got), len(want))
		}
	}
}

func TestPositionsDistinguishLogsWithTheSameStart(t *testing.T) {
	dir := t.TempDir()
	position := func(text string, lines int) Position { return Position{len(text), headSum([]byte(text)), lines} }
	checkRead(t, Options{
		Files:  []string{writeLog(t, dir, "main", logText(1, 2, 3), 1), writeLog(t, dir, "grown", logText(1, 4), 1)},
		Resume: []Position{position(logText(1), 1), position(logText(1, 2, 3), 2)},
	}, logText(3, 4))
}
