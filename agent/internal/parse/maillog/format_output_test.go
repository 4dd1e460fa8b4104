package maillog

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/record"
)

// These lines each report a failed login of 192.0.2.1.
const (
	maddyFailure    = "imap: authentication failed\t" + `{"reason":"unknown credentials","src_ip":"192.0.2.1:39036","username":"bob"}`
	stalwartFailure = `2026-03-02T10:00:00Z INFO Authentication failed (auth.failed) listenerId = "imaptls", localPort = 993, remoteIp = 192.0.2.1, remotePort = 4, accountName = "bob"`
	gatewayFailure  = "2026-03-02 10:00:00 login failed for bob from 192.0.2.1"

	coloredStalwartFailure = "\x1b[37m2026-03-02T10:00:00Z\x1b[0m \x1b[32;1mINFO\x1b[0m \x1b[37;1mAuthentication failed\x1b[0m (auth.failed) \x1b[36mlistenerId\x1b[0m = \"imaptls\", " +
		"\x1b[36mlocalPort\x1b[0m = 993, \x1b[36mremoteIp\x1b[0m = 192.0.2.1, \x1b[36mremotePort\x1b[0m = 4, \x1b[36maccountName\x1b[0m = \"bob\""
)

var formatTestTime = time.Date(2026, 3, 2, 10, 0, 0, 0, time.UTC)

// isExpectedFailure reports whether line yields the event of the lines above.
func isExpectedFailure(p *Parser, line []byte) bool {
	var e Event
	return p.Parse(line, formatTestTime.Add(time.Hour), &e) && e.Kind == AuthFailure && e.Source.String() == "192.0.2.1" && string(e.Login) == "bob" &&
		e.Time.Sub(formatTestTime).Abs() <= 2*time.Hour
}

func TestFormatsApplyToOtherLogs(t *testing.T) {
	const container = "2026-03-02T10:00:00.000000Z localhost mail-1: "
	for _, c := range []struct {
		line         string
		auto, format bool // whether the line is an event if the log has that MTA setting
	}{
		{stalwartFailure, true, true},
		{coloredStalwartFailure, true, true},
		{coloredStalwartFailure + `, details = "` + strings.Repeat("a", 900) + `"`, true, true},
		{container + stalwartFailure, true, true},
		{"2026-03-02T10:00:00.000Z " + maddyFailure, true, true},
		{container + maddyFailure, true, true},
		{"Mar  2 10:00:00 mx1 maddy[7]: " + maddyFailure, true, true},
		{gatewayFailure, false, true},
		{container + "login failed for bob from 192.0.2.1", false, true},
		// Another program has logged text that a client supplied.
		{"Mar  2 10:00:00 localhost web: " + maddyFailure, false, false},
		{"2026-03-02T10:00:00.000000+00:00 localhost web: " + maddyFailure, false, false},
		{"2026-03-02T10:00:00.000000Z localhost web[7]: " + maddyFailure, false, false},
		{"2026-03-02T10:00:00.000000Z mx1 web: " + stalwartFailure, false, false},
		{container + "GET /" + maddyFailure, false, false},
		// The line was truncated inside a login name, which color codes make look short.
		{"2026-03-02 10:00:00 login failed for bob" + strings.Repeat("\x1b[m", 330) + " from 192.0.2.1", false, false},
	} {
		for mta, want := range map[MTA]bool{Auto: c.auto, Format: c.format, Postfix: false} {
			p := New(Options{Formats: allFormats(t)})
			p.SwitchLog("file:/srv/mail/current", mta)
			if got := isExpectedFailure(p, []byte(c.line)); got != want {
				t.Errorf("mta %s: %q: got %v, want %v", mta, c.line, got, want)
			}
		}
	}
}

func TestTimestampIgnoresColor(t *testing.T) {
	if at, ok := New(Options{}).Timestamp([]byte(coloredStalwartFailure), time.Now()); !ok || !at.Equal(formatTestTime) {
		t.Errorf("got %s, %v", at, ok)
	}
}

func TestFormatsWorkBehindEveryWrapper(t *testing.T) {
	all := map[string]func(int, string) string{
		"none":                     func(_ int, l string) string { return l },
		"compose logs -t in color": func(_ int, l string) string { return "\x1b[36mmail-1  | \x1b[0m2026-03-02T10:00:00.000000001Z " + l },
	}
	for what, wrap := range wrappers {
		all[what] = wrap
	}
	for _, c := range []struct {
		other, failure string
		mta            MTA
	}{
		{"2026-03-02T10:00:00Z INFO Starting Stalwart Server (server.startup) ", stalwartFailure, Auto},
		{"\x1b[37m2026-03-02T10:00:00Z\x1b[0m INFO Starting Stalwart Server (server.startup) ", coloredStalwartFailure, Auto},
		{"smtp: listening on tcp://0.0.0.0:25", maddyFailure, Auto},
		{"2026-03-02T10:00:00.000Z smtp: listening on tcp://0.0.0.0:25", "2026-03-02T10:00:00.000Z " + maddyFailure, Auto},
		{"2026-03-02 10:00:00 ready", gatewayFailure, Format},
	} {
		for what, wrap := range all {
			if c.failure == maddyFailure && !strings.Contains(wrap(0, ""), "10:00") && !strings.Contains(wrap(0, ""), "REALTIME") {
				continue // neither the line nor the wrapper has a timestamp
			}
			p := New(Options{Formats: allFormats(t), MTA: c.mta})
			lines := []string{wrap(0, c.other), wrap(1, c.other), wrap(2, c.failure)}
			w := p.DetectWrapper(fmt.Appendln(nil, strings.Join(lines, "\n")), true, record.Options{})
			line := []byte(lines[2])
			if w != nil {
				line, _ = unwrap(w, line)
			}
			if !isExpectedFailure(p, line) {
				t.Errorf("%s: no event in %q, unwrapped to %q", what, lines[2], line)
			}
		}
	}
}
