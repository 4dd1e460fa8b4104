package tail

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/logs/logtest"
	"github.com/mxshield/mxshield/agent/internal/logs/stream"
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

func newStampedFollower(t *testing.T, path string, checkpointData []byte) *steppedFollower {
	t.Helper()
	r := newSteppedFollower(t, path, checkpointData)
	r.fo.opts.ParseTimestamp = parseISOTimestamp
	return r
}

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
		renameSuffixes(t, path, ".tmp", "")
	},
	"backup": func(t *testing.T, path string, lines []string) {
		renameSuffixes(t, path, "", "~")
		writeLines(t, path, lines)
	},
	"overwrite": writeLines,
}

func TestFileReadsEditedCopyOnce(t *testing.T) {
	const n = 100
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
					path := filepath.Join(t.TempDir(), "mail.log")
					writeLines(t, path, stampedLines(0, n))
					r := newStampedFollower(t, path, nil)
					r.step(stampedLines(0, n)...)
					if stopped {
						r = r.restart()
					}

					content := slices.Concat(edit(stampedLines(0, n)), stampedLines(n, n+60))
					replace(t, path, content)
					r.step(stampedLines(n, n+60)...)

					// A second edit follows at once, without new lines.
					replace(t, path, slices.Delete(content, 10, 11))
					r.step()
					lostBefore := r.fo.Status.Get().LossDetectedAt

					r = r.restart()
					logtest.AppendTo(t, path, logtest.JoinLines(stampedLines(n+60, n+62)))
					r.step(stampedLines(n+60, n+62)...)
					if !lostBefore.IsZero() || !r.fo.Status.Get().LossDetectedAt.IsZero() {
						t.Error("the status reports lost lines after an edit, want none")
					}
				})
			}
		}
	}
}

func TestFileReadsCopyOnceIfOriginalIsKeptAsRotatedLog(t *testing.T) {
	path := filepath.Join(t.TempDir(), "mail.log")
	writeLines(t, path, stampedLines(0, 40))
	r := newStampedFollower(t, path, nil)
	r.step(stampedLines(0, 40)...)

	renameSuffixes(t, path, "", ".old")
	writeLines(t, path, stampedLines(3, 42))
	r.step(stampedLines(40, 42)...)
}

func TestFileReadsCopyOnceWhileItIsBeingWritten(t *testing.T) {
	path := filepath.Join(t.TempDir(), "mail.log")
	writeLines(t, path, stampedLines(0, 100))
	r := newStampedFollower(t, path, nil)
	r.step(stampedLines(0, 100)...)

	must(t, os.Truncate(path, 0))
	r.step()
	for part := range slices.Chunk([]byte(logtest.JoinLines(stampedLines(1, 100))), 700) {
		logtest.AppendTo(t, path, string(part))
		r.step()
	}

	logtest.AppendTo(t, path, logtest.JoinLines(stampedLines(100, 102)))
	r.step(stampedLines(100, 102)...)
}

// The writer keeps the replaced file open, so its last lines are not in the copy.
func TestFileReadsLateWritesToReplacedFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "mail.log")
	writeLines(t, path, stampedLines(0, 40))
	writer, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND, 0)
	must(t, err)
	defer writer.Close()
	r := newStampedFollower(t, path, nil)
	r.step(stampedLines(0, 40)...)

	replaceMethods["rename"](t, path, stampedLines(1, 40))
	_, err = writer.WriteString(logtest.JoinLines(stampedLines(40, 60)))
	must(t, err)
	r.step(stampedLines(40, 60)...)

	logtest.AppendTo(t, path, logtest.JoinLines(stampedLines(60, 62)))
	r.step(stampedLines(60, 62)...)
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
			r.step(logtest.NumberedLines(0, 50)...)

			replaceMethods["rename"](t, path, copied)
			r.step()
			logtest.AppendTo(t, path, logtest.JoinLines(logtest.NumberedLines(50, 52)))
			r.step(logtest.NumberedLines(50, 52)...)
		})
	}
}

func TestFileDoesNotMistakeRotationForCopy(t *testing.T) {
	rename := func(t *testing.T, path string) { renameSuffixes(t, path, "", ".1") }
	remove := func(t *testing.T, path string) { must(t, os.Remove(path)) }
	copyTruncate := func(t *testing.T, path string) { must(t, (&logWriter{path: path}).copyTruncate()) }

	for _, tt := range []struct {
		name     string
		rotate   func(t *testing.T, path string)
		old, new []string
	}{
		{"identical lines within a second", rename, stampedLines(0, 4), stampedLines(0, 4)},
		{"identical lines after copytruncate", copyTruncate, stampedLines(0, 4), stampedLines(0, 3)},
		{"the clock was set back", rename, stampedLines(0, 400), replaceInLines(stampedLines(8, 12), "line", "new")},
		{"the old file was removed", remove, stampedLines(0, 402), stampedLines(402, 410)},
		{"lines are out of order", remove, stampedLines(0, 400), replaceInLines(stampedLines(392, 410), "line", "new")},
	} {
		t.Run(tt.name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "mail.log")
			writeLines(t, path, tt.old)
			r := newStampedFollower(t, path, nil)
			r.step(tt.old...)

			r.fo.files[0].fingerprint.readAt = time.Now().Add(time.Minute) // recent even on a slow machine
			tt.rotate(t, path)
			writeLines(t, path, tt.new)
			r.step(tt.new...)
		})
	}
}

// Releases up to 0.4.0 must be able to resume at a checkpoint with a fingerprint.
func TestCheckpointWithFingerprintSuitsEarlierReleases(t *testing.T) {
	p := stream.Position{Ino: 7, Offset: 9, N: 1, Head: stream.HeadHash([]byte("x")), Fingerprint: "fingerprint"}
	for _, files := range [][]stream.Position{{p}, {p, p}} {
		var old struct {
			V, Time int64
			Files   []struct {
				Dev, Ino, Off, N int64
				Head             string `json:"head"`
			}
		}

		data := stream.Checkpoint{Files: files}.Encode()
		d := json.NewDecoder(bytes.NewReader(data))
		d.DisallowUnknownFields()
		if err := d.Decode(&old); err != nil || old.Files[0].Head != p.Head {
			t.Errorf("the earlier decoder returned %+v, %v for %s, want the head %s", old, err, data, p.Head)
		}

		if checkpoint, err := stream.DecodeCheckpoint(data); err != nil || !slices.Equal(checkpoint.Files, files) {
			t.Errorf("DecodeCheckpoint(%s) = %+v, %v, want %+v", data, checkpoint.Files, err, files)
		}
	}
}
