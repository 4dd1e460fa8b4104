package record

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
	if err != nil {
		t.Fatal(err)
	}
	return l
}

// zoneLog simulates a log that is read on a host in one time zone and written by programs in other zones.
type zoneLog struct {
	t        *testing.T
	detector *ZoneDetector
	now      time.Time
	since    time.Time
}

func newZoneLog(t *testing.T, host string, now time.Time) *zoneLog {
	return &zoneLog{t, NewZoneDetector(parseTestTimestamp, loadLocation(t, host)), now, now}
}

// write advances the clock by elapsed and feeds the detector lines with the given times, formatted in zone. It returns
// the times that the agent would parse.
func (l *zoneLog) write(elapsed time.Duration, zone *time.Location, program string, at ...time.Time) (read []time.Time) {
	l.now = l.now.Add(elapsed)
	if len(at) == 0 {
		at = []time.Time{l.now}
	}
	var lines []string
	for _, t := range at {
		lines = append(lines, t.In(zone).Format(time.Stamp)+" mail "+program+"[7]: x")
	}
	l.detector.RecordArrival(l.since, l.now, []byte(strings.Join(lines, "\n")+"\n"))
	for _, line := range lines {
		t, ok := parseTestTimestamp([]byte(line), l.now.In(l.detector.ZoneForLine([]byte(line))))
		if !ok {
			l.t.Fatalf("no timestamp: %s", line)
		}
		read = append(read, t)
	}
	l.since = l.now
	return read
}

func (l *zoneLog) writeLiveLines(n int, zone *time.Location, program string) {
	l.t.Helper()
	for range n {
		if at := l.write(300*time.Millisecond, zone, program); l.now.Sub(at[0]).Abs() >= time.Second {
			l.t.Fatalf("line written at %s was parsed as %s", l.now, at[0])
		}
	}
}

func (l *zoneLog) wantDescription(want string) {
	l.t.Helper()
	if got := l.detector.Describe(l.now); got != want {
		l.t.Errorf("description is %q, want %q", got, want)
	}
}

func TestZoneDetectorInfersTimeZone(t *testing.T) {
	summer := time.Date(2026, 7, 10, 12, 0, 0, 0, time.UTC)
	winter := time.Date(2026, 12, 10, 12, 0, 0, 0, time.UTC)

	t.Run("a container in UTC on a host elsewhere", func(t *testing.T) {
		for host, want := range map[string]string{
			"Asia/Kolkata":       "timestamps are 5h30m behind this host's time zone and are read as UTC+00:00",
			"Asia/Kathmandu":     "timestamps are 5h45m behind this host's time zone and are read as UTC+00:00",
			"America/New_York":   "timestamps are 5h ahead of this host's time zone and are read as UTC+00:00",
			"Pacific/Kiritimati": "timestamps are 14h behind this host's time zone and are read as UTC+00:00",
			"Europe/London":      "",
		} {
			l := newZoneLog(t, host, winter)
			l.writeLiveLines(19, time.UTC, "postfix/smtpd")
			l.wantDescription("")
			l.writeLiveLines(1, time.UTC, "postfix/smtpd")
			l.wantDescription(want)
			// The known zone also applies to lines with an unknown write time.
			old := l.now.Add(-time.Minute)
			l.since = time.Time{}
			if at := l.write(time.Hour, time.UTC, "postfix/smtpd", old, old); at[0].Sub(old).Abs() >= time.Second {
				t.Errorf("%s: line written at %s was parsed as %s", host, old, at[0])
			}
			// The known zone survives a restart of the agent.
			again := newZoneLog(t, host, l.now)
			again.detector.Load(l.detector.Save())
			again.since = time.Time{}
			if at := again.write(0, time.UTC, "postfix/smtpd", old); at[0].Sub(old).Abs() >= time.Second {
				t.Errorf("%s: after a restart, line written at %s was parsed as %s", host, old, at[0])
			}
			again.wantDescription(want)
		}
	})

	t.Run("lines at once", func(t *testing.T) {
		l := newZoneLog(t, "Asia/Kolkata", winter)
		l.writeLiveLines(2, time.UTC, "postfix/smtpd")
		l.now = l.now.Add(time.Second)
		for range 20 { // during a flood, syslog writes a hundred lines at a time
			flood := make([]time.Time, 100)
			for i := range flood {
				flood[i] = l.now.Add(900 * time.Millisecond)
			}
			for _, at := range l.write(time.Second, time.UTC, "postfix/smtpd", flood...) {
				if l.now.Sub(at) >= 2*time.Second {
					t.Fatalf("line written at %s was parsed as %s", l.now, at)
				}
			}
		}
		l.wantDescription("timestamps are 5h30m behind this host's time zone and are read as UTC+00:00")
	})

	t.Run("a copied batch is of its own time", func(t *testing.T) {
		for _, age := range []time.Duration{2 * time.Hour, 5*time.Hour + 7*time.Minute, 10 * time.Minute} {
			l := newZoneLog(t, "Etc/UTC", winter)
			for range 30 { // a large copied block is read in several parts
				old := make([]time.Time, 50)
				for i := range old {
					old[i] = winter.Add(-age)
				}
				for _, at := range l.write(time.Millisecond, time.UTC, "postfix/smtpd", old...) {
					if !at.Equal(winter.Add(-age)) {
						t.Fatalf("line aged %s was parsed as %s", age, at)
					}
				}
			}
			l.wantDescription("")
		}
	})

	t.Run("an old log that comes line by line", func(t *testing.T) {
		l := newZoneLog(t, "Etc/UTC", winter)
		for i := range 5000 {
			l.write(time.Millisecond, time.UTC, "postfix/smtpd", winter.Add(-10*time.Hour+time.Duration(i)*7*time.Second))
			if l.detector.Describe(l.now) != "" {
				t.Fatalf("after %d lines: %s", i, l.detector.Describe(l.now))
			}
		}
	})

	t.Run("programs of several zones in one log", func(t *testing.T) {
		l := newZoneLog(t, "Europe/Berlin", winter)
		for range 30 {
			l.writeLiveLines(1, loadLocation(t, "Europe/Berlin"), "postfix/smtpd")
			l.writeLiveLines(2, time.UTC, "dovecot")
		}
		l.wantDescription("timestamps of mail dovecot are 1h behind this host's time zone and are read as UTC+00:00")
		old := l.now.Add(-10 * time.Minute)
		l.since = time.Time{}
		for name, zone := range map[string]string{"dovecot": "Etc/UTC", "postfix/smtpd": "Europe/Berlin"} {
			if at := l.write(0, loadLocation(t, zone), name, old); at[0].Sub(old).Abs() >= time.Second {
				t.Errorf("%s: line written at %s was parsed as %s", name, old, at[0])
			}
		}
	})

	t.Run("summer time begins and ends", func(t *testing.T) {
		berlin := loadLocation(t, "Europe/Berlin")
		for _, change := range []time.Time{time.Date(2026, 3, 29, 1, 0, 0, 0, time.UTC), time.Date(2026, 10, 25, 1, 0, 0, 0, time.UTC)} {
			own := newZoneLog(t, "Europe/Berlin", change.Add(-90*time.Minute))
			container := newZoneLog(t, "Europe/Berlin", change.Add(-90*time.Minute))
			for range 180 {
				own.writeLiveLines(1, berlin, "postfix/smtpd")
				own.now = own.now.Add(time.Minute)
				own.since = own.now
				own.wantDescription("")
				container.writeLiveLines(1, time.UTC, "postfix/smtpd")
				container.now = container.now.Add(time.Minute)
				container.since = container.now
			}
			if !strings.Contains(container.detector.Describe(container.now), "UTC+00:00") {
				t.Errorf("the container's zone is described as %q", container.detector.Describe(container.now))
			}
		}
	})

	t.Run("the program is started anew in the host's zone", func(t *testing.T) {
		l := newZoneLog(t, "Asia/Kolkata", summer)
		l.writeLiveLines(20, time.UTC, "postfix/smtpd")
		l.writeLiveLines(20, loadLocation(t, "Asia/Kolkata"), "postfix/smtpd")
		l.wantDescription("")
		if l.detector.Save() != nil {
			t.Errorf("save returned %v, want nil", l.detector.Save())
		}
	})

	t.Run("stamps with a zone", func(t *testing.T) {
		l := newZoneLog(t, "Asia/Kolkata", winter)
		for range 30 {
			l.now = l.now.Add(time.Second)
			l.detector.RecordArrival(l.now.Add(-time.Second), l.now, nil)
			if loc := l.detector.ZoneForLine([]byte(l.now.Add(-2*time.Hour).Format(time.RFC3339) + " mail postfix/smtpd[7]: x")); loc != l.detector.hostLocation {
				t.Fatalf("got zone %s, want the host's zone", loc)
			}
		}
		l.wantDescription("")
	})
}
