package stream

import (
	"log/slog"
	"strings"
	"testing"
	"time"

	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

// These are the headers of a syslog line with an ISO timestamp and with a traditional one.
const iso, old = "2026-01-31T12:00:00.000001+00:00 mx1 ", "Jan  1 12:00:00 mx1 "

func TestParseSuppressionNotice(t *testing.T) {
	tests := []struct {
		want uint64 // number of dropped messages
		line string
	}{
		{1432, iso + "systemd-journald[321]: Suppressed 1432 messages from postfix@-.service"},
		{7, old + "systemd-journald[321]: Suppressed 7 messages from postfix@-.service"},
		{7, old + "systemd-journal[321]: Suppressed 7 messages from /system.slice/postfix.service"},
		{1, iso + "rsyslogd: imuxsock[pid 4711]: begin to drop messages due to rate-limiting"},
		{60, iso + "rsyslogd-2177: imuxsock lost 60 messages from pid 12 due to rate-limiting"},
		{1432, iso + "rsyslogd[9]: imjournal: 1432 messages lost due to rate-limiting " +
			"(20000 allowed within 600 seconds)"},
		// An absurd number is capped.
		{1e9, iso + "rsyslogd: imuxsock lost 99999999999999999999999 messages from pid 12 due to rate-limiting"},

		// Other messages.
		{0, iso + "rsyslogd: [origin software=\"rsyslogd\"] rsyslogd was HUPed"},
		{0, iso + "systemd-journald[321]: Journal started"},
		{0, iso + "postfix/smtpd[1]: Suppressed 5 messages from x due to rate-limiting"},
		{0, iso + "postfix/smtpd[1]: connect from systemd-journald[1]: Suppressed 5 messages from postfix"},

		// Incomplete headers.
		{0, "systemd-journald[321]: Suppressed 5 messages"},
		{0, ""},
		{0, "x"},
		{0, "2026"},
		{0, strings.Repeat("A", 400)},
		{0, "Jan  1 12:00:00 "},
		{0, "Jan  1 12:00:00     "},
	}
	for _, tt := range tests {
		got, hint := ParseSuppressionNotice([]byte(tt.line))
		if got != tt.want {
			t.Errorf("ParseSuppressionNotice(%q) = %d, want %d", tt.line, got, tt.want)
		}
		if (got > 0) != (hint != "") {
			t.Errorf("ParseSuppressionNotice(%q) = %d, %q; want a hint exactly for a notice", tt.line, got, hint)
		}
	}
}

// A notice of 10 dropped messages arrives at each of the seconds 0 to 60. The first causes a warning at once. The other
// 60 cause one warning together, after a minute.
func TestRateLimitNoticesAreCountedAndLogged(t *testing.T) {
	var logOutput strings.Builder
	monitor := suppressionMonitor{log: slog.New(slog.NewTextHandler(&logOutput, nil))}
	now := time.Unix(1e9, 0)
	line := []byte(iso + "systemd-journald[321]: Suppressed 10 messages from postfix@-.service")
	for i := range 61 {
		monitor.checkLine(line, now.Add(time.Duration(i)*time.Second))
	}

	logged := logOutput.String()
	if got := strings.Count(logged, "`systemctl edit postfix@-.service`"); got != 2 {
		t.Errorf("got %d warnings with the hint, want 2:\n%s", got, logged)
	}
	if !strings.Contains(logged, "dropped=600") {
		t.Errorf("got the log\n%s\nwant a warning with dropped=600", logged)
	}
}

func TestAdviceOmitsShellSyntaxOfNotice(t *testing.T) {
	_, got := ParseSuppressionNotice([]byte(iso + "systemd-journald[1]: Suppressed 1 messages from a;$(b) --c.service"))
	if want := JournaldLimitHint("c.service"); got != want {
		t.Errorf("the hint is %q, want %q", got, want)
	}
}
