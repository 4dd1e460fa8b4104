package maillog

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

func TestSyslogNGNoticeRepeatsOnlyItsOwnLine(t *testing.T) {
	const (
		failure = "warning: unknown[192.0.2.7]: SASL LOGIN authentication failed: x, sasl_username=anna"
		postfix = "mx postfix/smtpd[7]: " + failure
		exim    = "H=(pc) [192.0.2.7] F=<a@example.net> rejected RCPT <x@example.org>: Unrouteable address"
		courier = "LOGIN FAILED, user=anna, ip=[::ffff:192.0.2.7]"
		maddy   = "imap: authentication failed\t" + `{"reason":"no","src_ip":"192.0.2.2:4","username":"anna"}`
	)
	notice := func(prefix, message string, count int) string {
		const format = "%s: Last message '%.20s' repeated %d times, suppressed by syslog-ng on mx"
		return fmt.Sprintf(format, prefix, message, count)
	}
	genuine := notice("mx postfix/smtpd[412]", failure, 9)

	for _, tt := range []struct {
		name  string
		lines []string
		want  int // the count of the last line's offence
	}{
		{"PID of syslog-ng", []string{postfix, genuine}, 9},
		{"no PID", []string{postfix, notice("mx postfix/smtpd", failure, 1)}, 1},
		{"Courier", []string{"mx imapd: " + courier, notice("mx imapd[412]", courier, 4)}, 4},
		{"a format", []string{"mx maddy[7]: " + maddy, notice("mx maddy[412]", maddy, 4)}, 4},
		{"Exim's copy for the reject log", []string{"mx exim[7]: " + exim, notice("mx exim[412]", exim, 1)}, 0},
		{"three rejections by Exim", []string{"mx exim[7]: " + exim, notice("mx exim[412]", exim, 5)}, 2},

		{"another program", []string{postfix, notice("mx cron[412]", failure, 9)}, 0},
		{"another service", []string{postfix, notice("mx postfix/smtps/smtpd[412]", failure, 9)}, 0},
		{"another host", []string{postfix, notice("mx2 postfix/smtpd[412]", failure, 9)}, 0},
		{"another message", []string{postfix, notice("mx postfix/smtpd[412]", "warning: hostname a.example", 9)}, 0},
		{"a line between", []string{postfix, "mx cron[9]: " + failure, genuine}, 0},
		{"a second notice", []string{postfix, genuine, genuine}, 0},
		{"in a client's text", []string{postfix, "mx postfix/smtpd[7]: warning: " + genuine}, 0},
		{"rest of a long line", []string{postfix + strings.Repeat("a", maxUntruncatedLen), genuine}, 0},
		{
			"rest of a line of Courier",
			[]string{
				"mx imapd: " + courier,
				"mx imapd: LOGIN FAILED, user=" + strings.Repeat("a", minTruncatedCourierLen),
				notice("mx imapd", courier, 9),
			},
			0,
		},
	} {
		p := New(Options{Formats: allFormats(t)})
		var last Event
		for _, line := range tt.lines {
			last = parseEvent(p, "Mar  2 10:00:00 "+line)
		}

		got := 0
		if last.Kind == AuthFailure || last.Kind == UnknownRecipient {
			got = last.Count
		}
		if got != tt.want {
			t.Errorf("%s: the last line counts %d times, want %d", tt.name, got, tt.want)
		}
	}
}

// FuzzSyslogNGNotice checks that a client's text, in any field of any line, repeats the preceding event of no other
// client.
func FuzzSyslogNGNotice(f *testing.F) {
	const (
		victim  = "198.51.100.9"
		failure = "warning: unknown[" + victim + "]: SASL LOGIN authentication failed: x"
		notice  = "Last message 'warning: unknown[198' repeated 99 times, suppressed by syslog-ng on mx1"
	)
	for _, prefix := range []string{"", " ", ": ", "]: ", "postfix/smtpd[1]: ", "\n" + syslogHeader + "postfix/smtpd[1]: "} {
		f.Add(prefix + notice)
	}

	f.Fuzz(func(t *testing.T, text string) {
		for _, templates := range lineTemplates {
			for _, template := range templates {
				p := New(Options{MaxPending: 8})
				wantEvent(t, p, syslogHeader+"postfix/smtpd[1]: "+failure, AuthFailure)

				line := template.fill(text)
				if e := parseEvent(p, line); e.Kind == AuthFailure && e.Source.String() == victim {
					t.Errorf("%q repeats the failure of another client %d times", line, e.Count)
				}
			}
		}
	})
}

// The timestamps are those of append_format_wall_clock_time in syslog-ng, with and without frac_digits().
func TestSyslogNGTimestamps(t *testing.T) {
	want := time.Date(2024, time.March, 2, 10, 0, 0, 0, time.UTC)
	for timestamp, fraction := range map[string]time.Duration{
		"2024 Mar  2 10:00:00":          0,
		"2024 Mar  2 10:00:00.250":      250 * time.Millisecond,
		"2024 Mar 02 10:00:00.000001":   time.Microsecond,
		"2024-03-02T11:00:00.250+01:00": 250 * time.Millisecond,
		"1709373600.250":                250 * time.Millisecond,
	} {
		line := timestamp + " mx postfix/smtpd[7]: connect from unknown[192.0.2.7]"
		if e := wantEvent(t, New(Options{}), line, Connect); !e.Time.Equal(want.Add(fraction)) {
			t.Errorf("time of %q = %v, want %v", line, e.Time, want.Add(fraction))
		}
	}
}
