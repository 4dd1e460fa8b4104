package stream

import (
	"log/slog"
	"strings"
	"testing"
	"time"
)

func TestRateLimitNoticesAreCountedAndLogged(t *testing.T) {
	const iso, old = "2026-01-31T12:00:00.000001+00:00 mx1 ", "Jan  1 12:00:00 mx1 "
	for line, want := range map[string]uint64{
		iso + "systemd-journald[321]: Suppressed 1432 messages from postfix@-.service":                             1432,
		old + "systemd-journald[321]: Suppressed 7 messages from postfix@-.service":                                7,
		old + "systemd-journal[321]: Suppressed 7 messages from /system.slice/postfix.service":                     7,
		iso + "rsyslogd: imuxsock[pid 4711]: begin to drop messages due to rate-limiting":                          1,
		iso + "rsyslogd-2177: imuxsock lost 60 messages from pid 12 due to rate-limiting":                          60,
		iso + "rsyslogd[9]: imjournal: 1432 messages lost due to rate-limiting (20000 allowed within 600 seconds)": 1432,
		iso + "rsyslogd: imuxsock lost 99999999999999999999999 messages from pid 12 due to rate-limiting":          1e9,
		iso + "rsyslogd: [origin software=\"rsyslogd\"] rsyslogd was HUPed":                                        0,
		iso + "systemd-journald[321]: Journal started":                                                             0,
		iso + "postfix/smtpd[1]: Suppressed 5 messages from x due to rate-limiting":                                0,
		iso + "postfix/smtpd[1]: connect from systemd-journald[1]: Suppressed 5 messages from postfix":             0,
		"systemd-journald[321]: Suppressed 5 messages":                                                             0,
		"": 0, "x": 0, "2026": 0, strings.Repeat("A", 400): 0, "Jan  1 12:00:00 ": 0, "Jan  1 12:00:00     ": 0,
	} {
		if n, hint := parseSuppressionNotice([]byte(line)); n != want || (n > 0) != (hint != "") {
			t.Errorf("%q: %d, %q", line, n, hint)
		}
	}
	var logOutput strings.Builder
	w := suppressionMonitor{log: slog.New(slog.NewTextHandler(&logOutput, nil))}
	now := time.Unix(1e9, 0)
	line := []byte(iso + "systemd-journald[321]: Suppressed 10 messages from postfix@-.service")
	for i := range 61 {
		w.checkLine(line, now.Add(time.Duration(i)*time.Second))
	}
	if s := logOutput.String(); strings.Count(s, "RateLimitBurst=") != 2*1 && strings.Count(s, "\n") != 2 || !strings.Contains(s, "dropped=600") {
		t.Errorf("log:\n%s", s)
	}
}

func BenchmarkSuppressed(b *testing.B) {
	line := []byte("2026-01-31T12:00:00.012345+00:00 mx1 postfix/smtpd[621]: line 12345")
	b.ReportAllocs()
	for b.Loop() {
		parseSuppressionNotice(line)
	}
}
