package tail

import (
	"encoding/json"
	"errors"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/record"
)

const sampleCursor = "s=aa5d661adee7435abea9033bde357fba;i=3;b=eb9d18c88ec94262a4fd1e5c5b857de2;m=31170de6;t=660d4c55c8fb2;x=36e846a2247fd1da"

// journalJSON returns a line of journalctl -o json output. fields holds name-value pairs that override the defaults.
func journalJSON(fields ...any) string {
	m := map[string]any{"__CURSOR": sampleCursor, "__REALTIME_TIMESTAMP": "1795316820774834", "_UID": "0",
		"_HOSTNAME": "mx1", "_PID": "4711", "SYSLOG_IDENTIFIER": "postfix/smtpd", "MESSAGE": "hello"}
	for i := 0; i < len(fields); i += 2 {
		if fields[i+1] == nil {
			delete(m, fields[i].(string))
		} else {
			m[fields[i].(string)] = fields[i+1]
		}
	}
	b, err := json.Marshal(m)
	if err != nil {
		panic(err)
	}
	return string(b) + "\n"
}

func FuzzMark(f *testing.F) {
	f.Add([]byte(`{"v":1,"time":5,"files":[{"dev":1,"ino":2,"off":3,"n":256,"head":"` + strings.Repeat("ab", headHashDigits/2) + `"}]}`))
	f.Add(checkpoint{Time: 7, Cursor: sampleCursor}.encode())
	f.Add([]byte(`{"v":1}`))
	f.Add([]byte(`{"v":1,"files":[{"off":-1}]}`))
	f.Fuzz(func(t *testing.T, b []byte) {
		m, err := decodeCheckpoint(b)
		if err != nil {
			if !errors.Is(err, errBadCheckpoint) {
				t.Errorf("error %v", err)
			}
			return
		}
		if len(m.Files) == 0 {
			m.Files = nil
		}
		again, err := decodeCheckpoint(m.encode())
		if err != nil || !reflect.DeepEqual(m, again) {
			t.Errorf("%s -> %s: %v", b, m.encode(), err)
		}
		for _, p := range m.Files {
			if p.Offset < 0 || p.N < 0 || p.N > maxHeadSize {
				t.Errorf("position %+v", p)
			}
		}
	})
}

func TestScanEntriesContinuesAfterMalformedLines(t *testing.T) {
	in := "-- Boot 1 --\n" + journalJSON() + "{broken\n" + "{" + strings.Repeat("x", 10<<20) + "\n" +
		journalJSON("__CURSOR", "a b") + journalJSON("__CURSOR", "s=2") + `{"cut`
	var got []string
	scanEntries(strings.NewReader(in), func(r record.Record) bool {
		got = append(got, r.Cursor)
		return true
	})
	if want := []string{sampleCursor, "", "", "", "s=2"}; !slices.Equal(got, want) {
		t.Errorf("got records with the cursors %q, want %q", got, want)
	}
}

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
	var logOutput syncBuffer
	w := suppressionMonitor{log: testLog(&logOutput)}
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
	line := []byte(numberedLine(12345))
	b.ReportAllocs()
	for b.Loop() {
		parseSuppressionNotice(line)
	}
}

var logLinePattern = regexp.MustCompile(`^\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{6}Z [!-9;-Z\\^-~]{1,255} [!-9;-Z\\^-~]{1,64}(\[\d{1,10}\])?: [^\x00-\x1f\x7f]*$`)
