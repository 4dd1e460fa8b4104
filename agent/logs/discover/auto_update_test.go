package discover

import (
	"context"
	"os"
	"strings"
	"testing"
	"time"
)

// A searchTest repeats the search of an Auto input that does not run, so that the test decides which logs are busy.
type searchTest struct {
	*mailHost
	in *Auto
}

func newSearchTest(h *mailHost) searchTest {
	in := NewAuto(h.search(), AutoOptions{})
	for _, f := range in.followed {
		f.cancel = func() { close(f.done) }
	}
	return searchTest{h, in}
}

// setLastLine sets how long ago the last line of a followed log arrived.
func (s searchTest) setLastLine(path string, age time.Duration) time.Time {
	at := time.Now().Add(-age)
	for _, f := range s.in.followed {
		if f.log.File == s.opts.underRoot(path) {
			f.lastLineAt = at
		}
	}
	if at.After(s.in.lastLineAt) {
		s.in.lastLineAt = at
	}
	return at
}

// wantFollowed searches with an interval of ten minutes, and checks which logs are followed afterwards.
func (s searchTest) wantFollowed(want string) {
	s.t.Helper()
	ctx, stop := context.WithCancel(s.t.Context())
	stop() // the new logs are not read
	s.in.updateFollowedLogs(ctx, s.search(), time.Now().Add(-10*time.Minute))

	if got := strings.Join(followedPaths(s.mailHost, s.in), " "); got != want {
		s.t.Fatalf("followed logs = %q, want %q", got, want)
	}
}

func TestMovedLogIsFoundWhileAnotherIsBusy(t *testing.T) {
	for age, want := range map[time.Duration]string{
		time.Hour:   "/var/log/mail.log /new/mainlog",
		time.Minute: "/old/mainlog /var/log/mail.log /new/mainlog",
	} {
		h := newMailHost(t)
		h.setEximLogPath("ROOT/old/%slog")
		h.writeFile("/var/log/mail.log", justNow, dovecotSyslogLine)
		s := newSearchTest(h)
		end := s.setLastLine("/old/mainlog", age)
		s.setLastLine("/var/log/mail.log", justNow)

		h.setEximLogPath("ROOT/new/%slog")
		s.wantFollowed(want)

		// The lines of the old log's last second may have been copied.
		start := s.in.followed[len(s.in.followed)-1].lastLineAt
		if want := end.Truncate(time.Second).Add(time.Second); !start.Equal(want) {
			t.Errorf("the new log is read from %v, want %v", start, want)
		}
	}
}

func TestQuietLogIsKeptIfSearchMissesIt(t *testing.T) {
	h := newMailHost(t)
	h.setEximLogPath("ROOT/exim/%slog")
	h.writeFile("/var/log/mail.log", justNow, dovecotSyslogLine)
	s := newSearchTest(h)
	s.setLastLine("/exim/mainlog", justNow)
	s.setLastLine("/var/log/mail.log", time.Hour)

	h.writeFile("/var/log/mail.log", justNow) // rotated and compressed
	s.wantFollowed("/exim/mainlog /var/log/mail.log")
}

// Syslog gets a mail file, and keeps writing the same lines to its catch-all file.
func TestNewLogWaitsForBusyLogWithSameLines(t *testing.T) {
	h := newMailHost(t)
	h.writeFile("/var/log/syslog", justNow, postfixLine)
	s := newSearchTest(h)
	s.setLastLine("/var/log/syslog", justNow)

	h.writeFile("/var/log/mail.log", justNow, postfixLine)
	s.wantFollowed("/var/log/syslog")

	must(t, os.Remove(h.opts.underRoot("/var/log/syslog")))
	s.setLastLine("/var/log/syslog", time.Hour)
	s.wantFollowed("/var/log/mail.log")
}

func TestBusyLogIsDroppedOnceSyslogRepeatsIt(t *testing.T) {
	h := newMailHost(t)
	h.setEximLogPath("ROOT/exim/%slog")
	h.writeFile("/exim/mainlog", justNow, eximLineAged(justNow, "rejected"))
	h.writeFile("/var/log/mail.log", justNow, dovecotSyslogLine)
	s := newSearchTest(h)
	s.setLastLine("/exim/mainlog", justNow)

	h.setEximLogPath("ROOT/exim/%slog : syslog")
	h.writeFile("/var/log/mail.log", justNow, dovecotSyslogLine, syslogLineAged(justNow, "exim[70]", "rejected"))
	s.wantFollowed("/var/log/mail.log")
}
