package tail

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/logs/logtest"
)

func parseISOTimestamp(line []byte, _ time.Time) (time.Time, bool) {
	word, _, _ := bytes.Cut(line, []byte(" "))
	t, err := time.Parse(time.RFC3339, string(word))
	return t, err == nil
}

// stampedLines returns distinct lines whose timestamps advance by one second after every four lines.
func stampedLines(from, to int) (lines []string) {
	for i := from; i < to; i++ {
		at := time.Date(2026, 1, 31, 12, 0, i/4, 0, time.UTC)
		lines = append(lines, fmt.Sprintf("%s mx1 postfix/smtpd[7]: line %d", at.Format(time.RFC3339), i))
	}
	return lines
}

// newStampedFollower returns a steppedFollower that parses the timestamps of stampedLines.
func newStampedFollower(t *testing.T, path string, checkpointData []byte) *steppedFollower {
	t.Helper()
	r := newSteppedFollower(t, path, checkpointData)
	r.fo.opts.ParseTimestamp = parseISOTimestamp
	return r
}

// restart stops the follower, and returns a new one that resumes at its checkpoint.
func (r *steppedFollower) restart() *steppedFollower {
	r.t.Helper()
	r.fo.close()
	return newStampedFollower(r.t, r.path, r.checkpoint)
}

func writeLines(t *testing.T, path string, lines []string) {
	t.Helper()
	must(t, os.WriteFile(path, []byte(logtest.JoinLines(lines)), 0o640))
}

func replaceInLines(lines []string, old, new string) []string {
	return strings.Split(strings.ReplaceAll(strings.Join(lines, "\n"), old, new), "\n")
}

// replaceMethods holds the ways in which programs replace a file by an edited copy.
var replaceMethods = map[string]func(t *testing.T, path string, lines []string){
	"rename": func(t *testing.T, path string, lines []string) {
		writeLines(t, path+".tmp", lines)
		rename(t, path+".tmp", path)
	},
	"backup": func(t *testing.T, path string, lines []string) {
		rename(t, path, path+"~")
		writeLines(t, path, lines)
	},
	"overwrite": writeLines,
}

// An operator replaces the log with an edited copy, while the agent runs or is stopped. Only the lines that were added
// after the copy may be delivered.
func TestFileReadsEditedCopyOnce(t *testing.T) {
	// The edits apply to the lines 0 to 99.
	substitute := func(old, new string) func([]string) []string {
		return func(lines []string) []string { return replaceInLines(lines, old, new) }
	}
	edits := map[string]func([]string) []string{
		"unchanged":           func(l []string) []string { return l },
		"first line removed":  func(l []string) []string { return l[1:] },
		"middle line removed": func(l []string) []string { return slices.Delete(l, 50, 51) },
		"last line removed":   func(l []string) []string { return l[:len(l)-1] },
		"last half removed":   func(l []string) []string { return l[:50] },
		"both ends removed":   func(l []string) []string { return l[20:70] },
		"comment inserted":    func(l []string) []string { return slices.Insert(l, 0, "# edited") },
		"one line longer":     substitute("line 50", strings.Repeat("x", 500)),
		"last line changed":   substitute("line 99", "text 99"),
		"all lines longer":    substitute("mx1", "mx1.example.org"),
		"all lines shorter":   substitute("line ", ""),
	}

	for method, replace := range replaceMethods {
		for name, edit := range edits {
			for _, stopped := range []bool{false, true} {
				t.Run(fmt.Sprintf("%s/%s/stopped=%v", method, name, stopped), func(t *testing.T) {
					checkEditedCopy(t, replace, edit, stopped)
				})
			}
		}
	}
}

// checkEditedCopy runs TestFileReadsEditedCopyOnce for one edit and one way to replace the file.
func checkEditedCopy(
	t *testing.T, replace func(*testing.T, string, []string), edit func([]string) []string, stopped bool,
) {
	path := filepath.Join(t.TempDir(), "mail.log")
	original := stampedLines(0, 100)
	writeLines(t, path, original)
	r := newStampedFollower(t, path, nil)
	r.wantLines(original...)
	if stopped {
		r = r.restart()
	}

	added := stampedLines(100, 160)
	content := slices.Concat(edit(original), added)
	replace(t, path, content)
	r.wantLines(added...)

	// A second edit follows at once, without new lines.
	replace(t, path, slices.Delete(content, 10, 11))
	r.wantNoLines()
	if at := r.fo.Status.Get().LossDetectedAt; !at.IsZero() {
		t.Errorf("LossDetectedAt after the edits = %v, want zero", at)
	}

	// Reading continues after a restart.
	r = r.restart()
	added = stampedLines(160, 162)
	logtest.AppendTo(t, path, logtest.JoinLines(added))
	r.wantLines(added...)
	if at := r.fo.Status.Get().LossDetectedAt; !at.IsZero() {
		t.Errorf("LossDetectedAt after the restart = %v, want zero", at)
	}
}

func TestFileReadsCopyOnceIfOriginalIsKeptAsRotatedLog(t *testing.T) {
	path := filepath.Join(t.TempDir(), "mail.log")
	writeLines(t, path, stampedLines(0, 40))
	r := newStampedFollower(t, path, nil)
	r.wantLines(stampedLines(0, 40)...)

	rename(t, path, path+".old")
	writeLines(t, path, stampedLines(3, 42))
	r.wantLines(stampedLines(40, 42)...)
}

func TestFileReadsCopyOnceWhileItIsBeingWritten(t *testing.T) {
	path := filepath.Join(t.TempDir(), "mail.log")
	writeLines(t, path, stampedLines(0, 100))
	r := newStampedFollower(t, path, nil)
	r.wantLines(stampedLines(0, 100)...)

	must(t, os.Truncate(path, 0))
	r.wantNoLines()

	// The copy lacks the first line, and is written in pieces that end in the middle of lines.
	edited := []byte(logtest.JoinLines(stampedLines(1, 100)))
	for part := range slices.Chunk(edited, 700) {
		logtest.AppendTo(t, path, string(part))
		r.wantNoLines()
	}

	logtest.AppendTo(t, path, logtest.JoinLines(stampedLines(100, 102)))
	r.wantLines(stampedLines(100, 102)...)
}

// The writer keeps the replaced file open, so its last lines are not in the copy.
func TestFileReadsLateWritesToReplacedFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "mail.log")
	writeLines(t, path, stampedLines(0, 40))
	writer, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND, 0)
	must(t, err)
	defer writer.Close()
	r := newStampedFollower(t, path, nil)
	r.wantLines(stampedLines(0, 40)...)

	replaceMethods["rename"](t, path, stampedLines(1, 40))
	_, err = writer.WriteString(logtest.JoinLines(stampedLines(40, 60)))
	must(t, err)
	r.wantLines(stampedLines(40, 60)...)

	logtest.AppendTo(t, path, logtest.JoinLines(stampedLines(60, 62)))
	r.wantLines(stampedLines(60, 62)...)
}

func TestFileReadsEditedCopyWithoutTimestampsOnce(t *testing.T) {
	for name, copied := range map[string][]string{
		"first line removed": logtest.NumberedLines(1, 50),
		"last line removed":  logtest.NumberedLines(0, 49),
		"last half removed":  logtest.NumberedLines(0, 25),
	} {
		t.Run(name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "mail.log")
			writeLines(t, path, logtest.NumberedLines(0, 50))
			r := newSteppedFollower(t, path, nil)
			r.wantLines(logtest.NumberedLines(0, 50)...)

			replaceMethods["rename"](t, path, copied)
			r.wantNoLines()
			logtest.AppendTo(t, path, logtest.JoinLines(logtest.NumberedLines(50, 52)))
			r.wantLines(logtest.NumberedLines(50, 52)...)
		})
	}
}

// After a rotation, the new log resembles the old one in some way. All its lines must be delivered nevertheless.
func TestFileDoesNotMistakeRotationForCopy(t *testing.T) {
	move := func(t *testing.T, path string) { rename(t, path, path+".1") }
	remove := func(t *testing.T, path string) { must(t, os.Remove(path)) }
	copyTruncate := func(t *testing.T, path string) { must(t, (&logWriter{path: path}).copyTruncate()) }

	for _, tt := range []struct {
		name     string
		rotate   func(t *testing.T, path string)
		old, new []string
	}{
		{"identical lines within a second", move, stampedLines(0, 4), stampedLines(0, 4)},
		{"identical lines after copytruncate", copyTruncate, stampedLines(0, 4), stampedLines(0, 3)},
		{"the clock was set back", move, stampedLines(0, 400), replaceInLines(stampedLines(8, 12), "line", "new")},
		{"the old file was removed", remove, stampedLines(0, 402), stampedLines(402, 410)},
		{"lines are out of order", remove, stampedLines(0, 400), replaceInLines(stampedLines(392, 410), "line", "new")},
	} {
		t.Run(tt.name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "mail.log")
			writeLines(t, path, tt.old)
			r := newStampedFollower(t, path, nil)
			r.wantLines(tt.old...)

			r.fo.files[0].fingerprint.readAt = time.Now().Add(time.Minute) // recent even on a slow machine
			tt.rotate(t, path)
			writeLines(t, path, tt.new)
			r.wantLines(tt.new...)
		})
	}
}
