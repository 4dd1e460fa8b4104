package record

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"
	_ "time/tzdata"
)

// parseTestTimestamp parses a syslog timestamp in the year and zone of ref, or an RFC 3339 timestamp in UTC.
func parseTestTimestamp(line []byte, ref time.Time) (time.Time, bool) {
	const utcLen = len("2006-01-02T15:04:05Z")
	if len(line) >= utcLen && line[utcLen-1] == 'Z' {
		t, err := time.Parse(time.RFC3339, string(line[:utcLen]))
		return t, err == nil
	}

	if len(line) <= len(time.Stamp) {
		return time.Time{}, false
	}
	text := fmt.Sprintf("%d %s", ref.Year(), line[:len(time.Stamp)])
	t, err := time.ParseInLocation("2006 "+time.Stamp, text, ref.Location())
	return t, err == nil
}

func loadLocation(t *testing.T, name string) *time.Location {
	loc, err := time.LoadLocation(name)
	if err != nil {
		t.Fatal(err)
	}
	return loc
}

// zoneLog simulates a log that is read on a host in one time zone and written by programs in other zones.
type zoneLog struct {
	t        *testing.T
	detector *ZoneDetector
	now      time.Time
	since    time.Time // the next lines were written after this time; zero if that is unknown
}

func newZoneLog(t *testing.T, host string, now time.Time) *zoneLog {
	detector := NewZoneDetector(parseTestTimestamp, loadLocation(t, host))
	return &zoneLog{t: t, detector: detector, now: now, since: now}
}

// write advances the clock by elapsed and feeds the detector lines with the given times, formatted in zone. It returns
// the times that the agent would parse.
func (l *zoneLog) write(elapsed time.Duration, zone *time.Location, program string, at ...time.Time) []time.Time {
	l.now = l.now.Add(elapsed)
	if len(at) == 0 {
		at = []time.Time{l.now}
	}

	var lines []string
	for _, t := range at {
		lines = append(lines, t.In(zone).Format(time.Stamp)+" mail "+program+"[7]: x")
	}

	l.detector.RecordArrival(l.since, l.now, []byte(strings.Join(lines, "\n")+"\n"))

	var read []time.Time
	for _, line := range lines {
		detected := l.detector.ZoneForLine([]byte(line))
		t, ok := parseTestTimestamp([]byte(line), l.now.In(detected))
		if !ok {
			l.t.Fatalf("%q has no timestamp, want one", line)
		}
		read = append(read, t)
	}
	l.since = l.now
	return read
}

// writeLiveLines writes n lines one by one, and checks that each is read with the correct time.
func (l *zoneLog) writeLiveLines(n int, zone *time.Location, program string) {
	l.t.Helper()
	for range n {
		read := l.write(300*time.Millisecond, zone, program)
		l.wantTime(read[0], l.now)
	}
}

// wantTime checks that a line is read with the time at which it was written.
func (l *zoneLog) wantTime(got, written time.Time) {
	l.t.Helper()
	if got.Sub(written).Abs() >= time.Second {
		l.t.Fatalf("on a host in %s, a line is read as written at %s, want %s", l.detector.hostLocation, got, written)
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
			// The zone is reported once enough lines have confirmed it.
			log := newZoneLog(t, host, winter)
			log.writeLiveLines(zoneConfirmLines-1, time.UTC, "postfix/smtpd")
			log.wantDescription("")
			log.writeLiveLines(1, time.UTC, "postfix/smtpd")
			log.wantDescription(want)

			// The known zone also applies to lines with an unknown write time.
			old := log.now.Add(-time.Minute)
			log.since = time.Time{}
			read := log.write(time.Hour, time.UTC, "postfix/smtpd", old, old)
			log.wantTime(read[0], old)

			// The known zone survives a restart of the agent.
			again := newZoneLog(t, host, log.now)
			again.detector.Load(log.detector.Save())
			again.since = time.Time{}
			read = again.write(0, time.UTC, "postfix/smtpd", old)
			again.wantTime(read[0], old)
			again.wantDescription(want)
		}
	})

	t.Run("lines at once", func(t *testing.T) {
		log := newZoneLog(t, "Asia/Kolkata", winter)
		log.writeLiveLines(2, time.UTC, "postfix/smtpd")
		log.now = log.now.Add(time.Second)

		for range 20 { // during a flood, syslog writes a hundred lines at a time
			flood := slices.Repeat([]time.Time{log.now.Add(900 * time.Millisecond)}, 100)
			for _, at := range log.write(time.Second, time.UTC, "postfix/smtpd", flood...) {
				if log.now.Sub(at) >= 2*time.Second {
					t.Fatalf("a line of the flood is read as written at %s, want about %s", at, log.now)
				}
			}
		}
		log.wantDescription("timestamps are 5h30m behind this host's time zone and are read as UTC+00:00")
	})

	t.Run("a copied batch keeps its time", func(t *testing.T) {
		for _, age := range []time.Duration{2 * time.Hour, 5*time.Hour + 7*time.Minute, 10 * time.Minute} {
			log := newZoneLog(t, "Etc/UTC", winter)
			for range 30 { // a large copied block is read in several parts
				old := slices.Repeat([]time.Time{winter.Add(-age)}, 50)
				for _, at := range log.write(time.Millisecond, time.UTC, "postfix/smtpd", old...) {
					if !at.Equal(winter.Add(-age)) {
						t.Fatalf("a line aged %s is read as written at %s, want %s", age, at, old[0])
					}
				}
			}
			log.wantDescription("")
		}
	})

	t.Run("an old log that comes line by line", func(t *testing.T) {
		log := newZoneLog(t, "Etc/UTC", winter)
		// Its timestamps pass through every offset from the clock, but none for long.
		for i := range 5000 {
			old := winter.Add(-10*time.Hour + time.Duration(i)*7*time.Second)
			log.write(time.Millisecond, time.UTC, "postfix/smtpd", old)
			if got := log.detector.Describe(log.now); got != "" {
				t.Fatalf("after %d lines, the description is %q, want none", i, got)
			}
		}
	})

	t.Run("programs of several zones in one log", func(t *testing.T) {
		log := newZoneLog(t, "Europe/Berlin", winter)
		for range 30 {
			log.writeLiveLines(1, loadLocation(t, "Europe/Berlin"), "postfix/smtpd")
			log.writeLiveLines(2, time.UTC, "dovecot")
		}
		log.wantDescription("timestamps of mail dovecot are 1h behind this host's time zone and are read as UTC+00:00")

		old := log.now.Add(-10 * time.Minute)
		log.since = time.Time{}
		for name, zone := range map[string]string{"dovecot": "Etc/UTC", "postfix/smtpd": "Europe/Berlin"} {
			read := log.write(0, loadLocation(t, zone), name, old)
			log.wantTime(read[0], old)
		}
	})

	t.Run("summer time begins and ends", func(t *testing.T) {
		berlin := loadLocation(t, "Europe/Berlin")
		for _, change := range []time.Time{
			time.Date(2026, 3, 29, 1, 0, 0, 0, time.UTC),
			time.Date(2026, 10, 25, 1, 0, 0, 0, time.UTC),
		} {
			own := newZoneLog(t, "Europe/Berlin", change.Add(-90*time.Minute))
			container := newZoneLog(t, "Europe/Berlin", change.Add(-90*time.Minute))
			for range 180 { // minutes
				own.writeLiveLines(1, berlin, "postfix/smtpd")
				own.now = own.now.Add(time.Minute)
				own.since = own.now
				own.wantDescription("")

				container.writeLiveLines(1, time.UTC, "postfix/smtpd")
				container.now = container.now.Add(time.Minute)
				container.since = container.now
			}

			if got := container.detector.Describe(container.now); !strings.Contains(got, "UTC+00:00") {
				t.Errorf("the container's zone is described as %q, want UTC+00:00", got)
			}
		}
	})

	t.Run("the program is restarted in the host's zone", func(t *testing.T) {
		log := newZoneLog(t, "Asia/Kolkata", summer)
		log.writeLiveLines(zoneConfirmLines, time.UTC, "postfix/smtpd")

		log.writeLiveLines(zoneConfirmLines, loadLocation(t, "Asia/Kolkata"), "postfix/smtpd")
		log.wantDescription("")
		if got := log.detector.Save(); got != nil {
			t.Errorf("Save() = %v, want nil", got)
		}
	})

	t.Run("timestamps with a zone", func(t *testing.T) {
		log := newZoneLog(t, "Asia/Kolkata", winter)
		for range 30 {
			log.now = log.now.Add(time.Second)
			log.detector.RecordArrival(log.now.Add(-time.Second), log.now, nil)

			line := log.now.Add(-2*time.Hour).Format(time.RFC3339) + " mail postfix/smtpd[7]: x"
			if got := log.detector.ZoneForLine([]byte(line)); got != log.detector.hostLocation {
				t.Fatalf("ZoneForLine(%q) = %s, want the host's zone", line, got)
			}
		}
		log.wantDescription("")
	})
}
