package tail

import (
	"fmt"
	"strings"
	"testing"
	"time"
	_ "time/tzdata"
)

// parseTestTimestamp parses a syslog timestamp in the year and zone of ref, or an RFC 3339 timestamp in UTC.
func parseTestTimestamp(line []byte, ref time.Time) (time.Time, bool) {
	if len(line) >= 20 && line[19] == 'Z' {
		t, err := time.Parse(time.RFC3339, string(line[:20]))
		return t, err == nil
	}
	if len(line) < 16 {
		return time.Time{}, false
	}
	t, err := time.ParseInLocation("2006 "+time.Stamp, fmt.Sprint(ref.Year(), " ", string(line[:15])), ref.Location())
	return t, err == nil
}

func loadLocation(t *testing.T, name string) *time.Location {
	l, err := time.LoadLocation(name)
	must(t, err)
	return l
}

// nextLines returns the next batch that has lines.
func (r *inputRun) nextLines() Batch {
	r.t.Helper()
	for {
		b, ok := r.receive()
		if !ok {
			r.t.Fatalf("no batch: %+v", r.in.Status())
		}
		if len(b.Lines) > 0 {
			return b
		}
		r.commit(b)
	}
}

// TestFileDetectsTimeZoneAndPersistsIt follows an initially empty log on a host in India, to which a container writes
// in UTC.
func TestFileDetectsTimeZoneAndPersistsIt(t *testing.T) {
	path := t.TempDir() + "/mail.log"
	appendTo(t, path, "")
	o := FileOptions{
		ParseTimestamp: parseTestTimestamp,
		hostZone:       loadLocation(t, "Asia/Kolkata"),
		PollInterval:   10 * time.Millisecond,
	}
	r := startInput(t, NewFile(path, o), nil)
	r.waitStatus("waiting or following", func(s Status) bool { return s.State == Following || s.State == Waiting })
	write := func(t time.Time) string { return t.UTC().Format(time.Stamp) + " mail postfix/smtpd[7]: x\n" }
	for i := range 25 {
		written := time.Now().Truncate(time.Second)
		appendTo(t, path, write(written))
		b := r.nextLines()
		if len(b.Lines) != 1 {
			t.Fatalf("line %d: %+v", i, b)
		}
		if at, ok := parseTestTimestamp(b.Lines[0], b.ReadTime); !ok || !at.Equal(written) {
			t.Fatalf("line %d was parsed as %s, want %s", i, at, written)
		}
		r.commit(b)
	}
	if s := r.in.Status(); !strings.Contains(s.TimeZoneNote, "5h30m behind") {
		t.Errorf("status %+v", s)
	}
	r.stop()
	at := time.Now().Add(-10 * time.Second)
	appendTo(t, path, strings.Repeat(write(at), 30))
	r = startInput(t, NewFile(path, o), r.checkpoint)
	b := r.nextLines()
	if got, ok := parseTestTimestamp(b.Lines[0], b.ReadTime); !ok || at.Sub(got).Abs() > time.Second {
		t.Fatalf("after the restart %+v, %s", b, got)
	}
}
