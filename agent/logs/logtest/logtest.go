// Package logtest helps to test log inputs. It runs an input as the agent would, writes sample logs, and provides a
// private journald and a simulated Docker directory.
package logtest

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// SyslogLine returns a line from Postfix with a traditional timestamp in UTC. In January,
// December is that of the year before.
func SyslogLine(at time.Time, text string) string {
	return at.UTC().Format(time.Stamp) + " mail postfix/smtpd[7]: " + text
}

// FakeCommand writes a shell script that replaces a command, and returns its path.
func FakeCommand(t *testing.T, script string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "fake")
	must(t, os.WriteFile(path, []byte("#!/bin/sh\n"+script+"\n"), 0o755))
	return path
}

// NumberedLines returns the lines with the numbers from from up to, but not including, to.
func NumberedLines(from, to int) []string {
	var out []string
	for i := from; i < to; i++ {
		out = append(out, NumberedLine(i))
	}
	return out
}

// NumberedLine returns a log line that is unique to i.
func NumberedLine(i int) string {
	return fmt.Sprintf("2026-01-31T12:00:00.%06d+00:00 mx1 postfix/smtpd[%d]: line %d", i%1e6, i%977, i)
}

// JoinLines returns the lines as the text of a log.
func JoinLines(lines []string) string {
	if len(lines) == 0 {
		return ""
	}
	return strings.Join(lines, "\n") + "\n"
}

// AppendTo appends text to a file, which it creates if necessary.
func AppendTo(t testing.TB, path, text string) {
	t.Helper()
	f, err := os.OpenFile(path, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o640)
	must(t, err)
	defer f.Close()

	_, err = io.WriteString(f, text)
	must(t, err)
}

// WantContains reports an error for each of parts that text lacks. what names the text in the message.
func WantContains(t testing.TB, what, text string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(text, part) {
			t.Errorf("%s = %q, want it to contain %q", what, text, part)
		}
	}
}

// SyncBuffer is a buffer that is safe for concurrent use.
type SyncBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (s *SyncBuffer) Write(p []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.b.Write(p)
}

func (s *SyncBuffer) String() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.b.String()
}

// WriteAgedFile writes a file that appears to have been modified age ago.
func WriteAgedFile(t *testing.T, path string, b []byte, age time.Duration) {
	t.Helper()
	must(t, os.WriteFile(path, b, 0o600))
	at := time.Now().Add(-age)
	must(t, os.Chtimes(path, at, at))
}

// ParseTimestamp parses a syslog timestamp in the year and zone of ref, or an RFC 3339 timestamp in UTC.
func ParseTimestamp(line []byte, ref time.Time) (time.Time, bool) {
	if len(line) >= 20 && line[19] == 'Z' {
		t, err := time.Parse(time.RFC3339, string(line[:20]))
		return t, err == nil
	}
	if len(line) < 16 {
		return time.Time{}, false
	}

	withYear := fmt.Sprint(ref.Year(), " ", string(line[:15]))
	t, err := time.ParseInLocation("2006 "+time.Stamp, withYear, ref.Location())
	if t.Month() == time.December && ref.Month() == time.January {
		t = t.AddDate(-1, 0, 0)
	}
	return t, err == nil
}

// LoadLocation returns the time zone with the given name.
func LoadLocation(t *testing.T, name string) *time.Location {
	zone, err := time.LoadLocation(name)
	must(t, err)
	return zone
}
