package tail

import (
	"fmt"
	"strings"
	"testing"
	"time"
	_ "time/tzdata"
)

// testStamp reads "Jan _2 15:04:05 2006" in the zone of ref, and RFC 3339 with its own.
func testStamp(line []byte, ref time.Time) (time.Time, bool) {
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

func zoneAt(t *testing.T, name string) *time.Location {
	l, err := time.LoadLocation(name)
	must(t, err)
	return l
}

// zoneLog is a log that is followed on a host in one time zone and written by programs in others.
type zoneLog struct {
	t     *testing.T
	z     *zones
	now   time.Time
	since time.Time
}

func newZoneLog(t *testing.T, host string, now time.Time) *zoneLog {
	return &zoneLog{t, newZones(testStamp, zoneAt(t, host)), now, now}
}

// write lets time pass and reads lines that were written at the times given, in the zone given; it returns which times the
// agent takes them to be of.
func (l *zoneLog) write(pass time.Duration, zone *time.Location, program string, at ...time.Time) (read []time.Time) {
	l.now = l.now.Add(pass)
	if len(at) == 0 {
		at = []time.Time{l.now}
	}
	var lines []string
	for _, t := range at {
		lines = append(lines, t.In(zone).Format(time.Stamp)+" mail "+program+"[7]: x")
	}
	l.z.arrive(l.since, l.now, []byte(strings.Join(lines, "\n")+"\n"))
	for _, line := range lines {
		t, ok := testStamp([]byte(line), l.now.In(l.z.of([]byte(line))))
		if !ok {
			l.t.Fatalf("no time: %s", line)
		}
		read = append(read, t)
	}
	l.since = l.now
	return read
}

func (l *zoneLog) live(n int, zone *time.Location, program string) {
	l.t.Helper()
	for range n {
		if at := l.write(300*time.Millisecond, zone, program); l.now.Sub(at[0]).Abs() >= time.Second {
			l.t.Fatalf("a line of %s is taken to be of %s", l.now, at[0])
		}
	}
}

func (l *zoneLog) says(want string) {
	l.t.Helper()
	if got := l.z.words(l.now); got != want {
		l.t.Errorf("says %q, want %q", got, want)
	}
}

func TestZones(t *testing.T) {
	summer, winter := time.Date(2026, 7, 10, 12, 0, 0, 0, time.UTC), time.Date(2026, 12, 10, 12, 0, 0, 0, time.UTC)

	t.Run("a container in UTC on a host elsewhere", func(t *testing.T) {
		for host, want := range map[string]string{
			"Asia/Kolkata":       "its stamps are 5h30m behind this host's time zone, and read so (UTC+00:00)",
			"Asia/Kathmandu":     "its stamps are 5h45m behind this host's time zone, and read so (UTC+00:00)",
			"America/New_York":   "its stamps are 5h ahead of this host's time zone, and read so (UTC+00:00)",
			"Pacific/Kiritimati": "its stamps are 14h behind this host's time zone, and read so (UTC+00:00)",
			"Europe/London":      "",
		} {
			l := newZoneLog(t, host, winter)
			l.live(19, time.UTC, "postfix/smtpd")
			l.says("")
			l.live(1, time.UTC, "postfix/smtpd")
			l.says(want)
			// What was written while nobody read it.
			old := l.now.Add(-time.Minute)
			l.since = time.Time{}
			if at := l.write(time.Hour, time.UTC, "postfix/smtpd", old, old); at[0].Sub(old).Abs() >= time.Second {
				t.Errorf("%s: a line of %s is taken to be of %s", host, old, at[0])
			}
			// After a restart of the agent.
			again := newZoneLog(t, host, l.now)
			again.z.load(l.z.save())
			again.since = time.Time{}
			if at := again.write(0, time.UTC, "postfix/smtpd", old); at[0].Sub(old).Abs() >= time.Second {
				t.Errorf("%s: after a restart, a line of %s is taken to be of %s", host, old, at[0])
			}
			again.says(want)
		}
	})

	t.Run("lines at once", func(t *testing.T) {
		l := newZoneLog(t, "Asia/Kolkata", winter)
		l.live(2, time.UTC, "postfix/smtpd")
		l.now = l.now.Add(time.Second)
		for range 20 { // a flood, of which syslog writes a hundred lines at a time
			flood := make([]time.Time, 100)
			for i := range flood {
				flood[i] = l.now.Add(900 * time.Millisecond)
			}
			for _, at := range l.write(time.Second, time.UTC, "postfix/smtpd", flood...) {
				if l.now.Sub(at) >= 2*time.Second {
					t.Fatalf("a line of %s is taken to be of %s", l.now, at)
				}
			}
		}
		l.says("its stamps are 5h30m behind this host's time zone, and read so (UTC+00:00)")
	})

	t.Run("a copied batch is of its own time", func(t *testing.T) {
		for _, age := range []time.Duration{2 * time.Hour, 5*time.Hour + 7*time.Minute, 10 * time.Minute} {
			l := newZoneLog(t, "Etc/UTC", winter)
			for range 30 { // in pieces, as a large one is seen
				old := make([]time.Time, 50)
				for i := range old {
					old[i] = winter.Add(-age)
				}
				for _, at := range l.write(time.Millisecond, time.UTC, "postfix/smtpd", old...) {
					if !at.Equal(winter.Add(-age)) {
						t.Fatalf("%s old: taken to be of %s", age, at)
					}
				}
			}
			l.says("")
		}
	})

	t.Run("an old log that comes line by line", func(t *testing.T) {
		l := newZoneLog(t, "Etc/UTC", winter)
		for i := range 5000 {
			l.write(time.Millisecond, time.UTC, "postfix/smtpd", winter.Add(-10*time.Hour+time.Duration(i)*7*time.Second))
			if l.z.words(l.now) != "" {
				t.Fatalf("after %d lines: %s", i, l.z.words(l.now))
			}
		}
	})

	t.Run("programs of several zones in one log", func(t *testing.T) {
		l := newZoneLog(t, "Europe/Berlin", winter)
		for range 30 {
			l.live(1, zoneAt(t, "Europe/Berlin"), "postfix/smtpd")
			l.live(2, time.UTC, "dovecot")
		}
		l.says("stamps of mail dovecot are 1h behind this host's time zone, and read so (UTC+00:00)")
		old := l.now.Add(-10 * time.Minute)
		l.since = time.Time{}
		for name, zone := range map[string]string{"dovecot": "Etc/UTC", "postfix/smtpd": "Europe/Berlin"} {
			if at := l.write(0, zoneAt(t, zone), name, old); at[0].Sub(old).Abs() >= time.Second {
				t.Errorf("%s: a line of %s is taken to be of %s", name, old, at[0])
			}
		}
	})

	t.Run("summer time begins and ends", func(t *testing.T) {
		berlin := zoneAt(t, "Europe/Berlin")
		for _, change := range []time.Time{time.Date(2026, 3, 29, 1, 0, 0, 0, time.UTC), time.Date(2026, 10, 25, 1, 0, 0, 0, time.UTC)} {
			own, container := newZoneLog(t, "Europe/Berlin", change.Add(-90*time.Minute)), newZoneLog(t, "Europe/Berlin", change.Add(-90*time.Minute))
			for range 180 {
				own.live(1, berlin, "postfix/smtpd")
				own.now = own.now.Add(time.Minute)
				own.since = own.now
				own.says("")
				container.live(1, time.UTC, "postfix/smtpd")
				container.now = container.now.Add(time.Minute)
				container.since = container.now
			}
			if !strings.Contains(container.z.words(container.now), "UTC+00:00") {
				t.Errorf("the container is %q", container.z.words(container.now))
			}
		}
	})

	t.Run("the program is started anew in the host's zone", func(t *testing.T) {
		l := newZoneLog(t, "Asia/Kolkata", summer)
		l.live(20, time.UTC, "postfix/smtpd")
		l.live(20, zoneAt(t, "Asia/Kolkata"), "postfix/smtpd")
		l.says("")
		if l.z.save() != nil {
			t.Errorf("keeps %v", l.z.save())
		}
	})

	t.Run("stamps with a zone", func(t *testing.T) {
		l := newZoneLog(t, "Asia/Kolkata", winter)
		for range 30 {
			l.now = l.now.Add(time.Second)
			l.z.arrive(l.now.Add(-time.Second), l.now, nil)
			if loc := l.z.of([]byte(l.now.Add(-2*time.Hour).Format(time.RFC3339) + " mail postfix/smtpd[7]: x")); loc != l.z.host {
				t.Fatalf("read in %s", loc)
			}
		}
		l.says("")
	})
}

// nextLines returns the next batch that has lines.
func (r *running) nextLines() Batch {
	r.t.Helper()
	for {
		b, ok := r.peek()
		if !ok {
			r.t.Fatalf("no batch: %+v", r.in.Status())
		}
		if len(b.Lines) > 0 {
			return b
		}
		r.commit(b)
	}
}

// TestFileZone: an empty log on a host in India, into which a container writes in UTC.
func TestFileZone(t *testing.T) {
	path := t.TempDir() + "/mail.log"
	appendTo(t, path, "")
	o := FileOptions{Stamp: testStamp, host: zoneAt(t, "Asia/Kolkata"), Poll: 10 * time.Millisecond}
	r := startAt(t, NewFile(path, o), nil)
	r.waitStatus("waiting or following", func(s Status) bool { return s.State == Following || s.State == Waiting })
	write := func(t time.Time) string { return t.UTC().Format(time.Stamp) + " mail postfix/smtpd[7]: x\n" }
	for i := range 25 {
		appendTo(t, path, write(time.Now()))
		b := r.nextLines()
		if len(b.Lines) != 1 {
			t.Fatalf("line %d: %+v", i, b)
		}
		if at, ok := testStamp(b.Lines[0], b.Read); !ok || time.Since(at) > 2*time.Second {
			t.Fatalf("line %d is taken to be of %s", i, at)
		}
		r.commit(b)
	}
	if s := r.in.Status(); !strings.Contains(s.Zone, "5h30m behind") {
		t.Errorf("status %+v", s)
	}
	r.stop()
	at := time.Now().Add(-10 * time.Second)
	appendTo(t, path, strings.Repeat(write(at), 30))
	r = startAt(t, NewFile(path, o), r.mark)
	b := r.nextLines()
	if got, ok := testStamp(b.Lines[0], b.Read); !ok || at.Sub(got).Abs() > time.Second {
		t.Fatalf("after the restart %+v, %s", b, got)
	}
}
