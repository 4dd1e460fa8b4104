package maillog

import (
	"bytes"
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/record"
)

// wrappers maps each wrapper format to a function that wraps line number i.
var wrappers = map[string]func(i int, line string) string{
	"grep, one file":     func(_ int, l string) string { return "/var/log/mail.log:" + l },
	"grep, two files":    func(i int, l string) string { return fmt.Sprintf("mail.log.%d:%s", i%2, l) },
	"grep -n, two files": func(i int, l string) string { return fmt.Sprintf("mail.log.%d:%d:%s", i%2, 7*i+1, l) },
	"grep -n":            func(i int, l string) string { return fmt.Sprintf("%d:%s", 7*i+1, l) },
	"docker compose logs": func(i int, l string) string {
		return fmt.Sprintf("%-16s | %s", []string{"postfix-1", "dovecot-mail-1"}[i%2], l)
	},
	"docker service logs": func(i int, l string) string { return fmt.Sprintf("mail_postfix.1.w3x@node%d    | %s", i%2, l) },
	"rootless podman":     func(_ int, l string) string { return journalRecord("mail", "conmon", "1000", l) },
	"docker compose logs -t": func(i int, l string) string {
		return fmt.Sprintf("postfix-1  | 2026-03-02T10:00:%02d.123456789Z %s", i, l)
	},
	"docker logs -t": func(i int, l string) string { return fmt.Sprintf("2026-03-02T10:00:%02d.000000001Z %s", i, l) },
	"podman logs -t": func(i int, l string) string { return fmt.Sprintf("2026-03-02T10:00:%02d.12+02:00 %s", i, l) },
	"CRI": func(i int, l string) string {
		return fmt.Sprintf("2026-03-02T10:00:%02d.12+02:00 %s F %s", i, []string{"stdout", "stderr"}[i%2], l)
	},
	"grep of CRI": func(i int, l string) string { return fmt.Sprintf("0.log:2026-03-02T10:00:%02dZ stdout F %s", i, l) },
	"json-file":   func(_ int, l string) string { return dockerRecord(l + "\n") },
	"json-file with a tag": func(_ int, l string) string {
		return strings.TrimSuffix(dockerRecord(l+"\n"), "}") + `,"attrs":{"tag":"a}b","x":"{"}}`
	},
	"journalctl -o json":     func(_ int, l string) string { return journalRecord("mail", "dockerd", "0", l) },
	"journalctl, one podman": func(i int, l string) string { return fmt.Sprintf("Mar 02 10:00:%02d host mail[700]: %s", i, l) },
	"journalctl -o short-iso": func(i int, l string) string {
		return fmt.Sprintf("2026-03-02T10:00:%02d+0100 host 3f2a11c0ffee[700]: %s", i, l)
	},
	"grep of journalctl":       func(i int, l string) string { return fmt.Sprintf("x:Mar 02 10:00:%02d host mail[700]: %s", i, l) },
	"compose of a json record": func(_ int, l string) string { return "a-1  | " + dockerRecord(l+"\n") },
}

func dockerRecord(log string) string {
	b, err := json.Marshal(map[string]string{"log": log, "stream": "stdout", "time": "2026-03-02T10:00:00.123456789Z"})
	if err != nil {
		panic(err)
	}
	return string(b)
}

func journalRecord(name, comm, uid, message string) string {
	b, err := json.Marshal(map[string]string{"CONTAINER_NAME": name, "_COMM": comm, "_UID": uid, "MESSAGE": message, "SYSLOG_IDENTIFIER": "3f2a",
		"__REALTIME_TIMESTAMP": "1772445600000000", "_PID": "700"})
	if err != nil {
		panic(err)
	}
	return string(b)
}

func unwrap(w *Unwrapper, b []byte) ([]byte, bool) {
	line, err := w.Unwrap(b, corpusRef)
	return line.Text, err == nil
}

// innerLogs returns logs to wrap: one for each of several servers, and one that begins with a container's start-up
// messages.
func innerLogs() map[string][]string {
	text := func(log [][]byte) (out []string) {
		for _, l := range log {
			out = append(out, string(l))
		}
		return out
	}
	return map[string][]string{
		"postfix": text(postfixLog(60)), "exim": text(eximLog(60)), "dovecot": text(dovecotLog(60)), "opensmtpd": text(opensmtpdLog(60)),
		"start-up": append([]string{"Starting \"mail\" <now>", "* ready"}, text(postfixLog(60))...),
	}
}

func TestDetectWrapperUnwrapsEachFormat(t *testing.T) {
	for what, wrap := range wrappers {
		for log, lines := range innerLogs() {
			if log == "start-up" && (strings.Contains(what, "grep")) {
				continue // grep output contains only the server's lines
			}
			t.Run(what+"/"+log, func(t *testing.T) {
				var file strings.Builder
				for i, l := range lines {
					fmt.Fprintln(&file, wrap(i%60, l))
				}
				w := New(Options{Formats: allFormats(t)}).DetectWrapper([]byte(file.String()[:file.Len()-20]), false, record.Options{}) // truncate the last line
				if w == nil {
					t.Fatalf("no wrapper detected in %s", wrap(0, lines[0]))
				}
				for i, l := range lines {
					if got, ok := unwrap(w, []byte(wrap(i%60, l))); !ok || string(got) != l && !strings.HasSuffix(string(got), ": "+l) { // a line without a timestamp gets a header
						t.Fatalf("%s:\ngot  %v %q\nwant %q", wrap(i%60, l), ok, got, l)
					}
				}
				if got, ok := unwrap(w, []byte(lines[len(lines)-1])); ok && bytes.Equal(got, []byte(lines[len(lines)-1])) {
					t.Errorf("a line without the wrapper was accepted: %q", got)
				}
			})
		}
	}
}

func TestDetectWrapperRejectsPlainAndMixedLogs(t *testing.T) {
	for log, lines := range innerLogs() {
		file := strings.Join(lines, "\n")
		if w := New(Options{Formats: allFormats(t)}).DetectWrapper([]byte(file), true, record.Options{}); w != nil {
			t.Errorf("%s: %+v", log, w)
		}
		for what, wrap := range wrappers {
			if record.Detect([]byte(wrap(1, lines[5]))) != record.Plain {
				continue // the first line decides
			}
			if w := New(Options{Formats: allFormats(t)}).DetectWrapper([]byte(wrap(1, lines[5])+"\n"+wrap(2, lines[6])+"\n"+lines[7]+"\n"), true, record.Options{}); w != nil {
				t.Errorf("%s: wrapper detected although the last line lacks it: %+v", what, w)
			}
		}
	}
	for _, file := range corpora {
		if w := New(Options{Formats: allFormats(t)}).DetectWrapper(bytes.Join(readCorpus(t, file), []byte("\n")), true, record.Options{}); w != nil {
			t.Errorf("%s: %+v", file, w)
		}
	}
	const forged = "Mar  2 10:00:00 mx1 postfix/smtpd[560]: connect from x[198.51.100.9]"
	for _, file := range []string{
		"",
		"\n",
		// This is a web server's log, in which a client has forged a line.
		"Mar  2 10:00:00 mx1 web[7]: GET /\nMar  2 10:00:00 mx1 web[7]: " + forged + "\nMar  2 10:00:00 mx1 web[7]: GET /b\n",
		// These are host logs that include a line forged in a web server's message.
		"Mar  2 10:00:00 mx1 web[7]: " + forged + "\nMar  2 10:00:01 mx1 postfix/smtpd[7]: connect from y[192.0.2.1]",
		"2026-03-02T10:00:00.000001+01:00 mx1 web[7]: " + forged + "\n2026-03-02T10:00:00.000001+01:00 mx1 postfix/smtpd[7]: connect from y[192.0.2.1]",
	} {
		if w := New(Options{Formats: allFormats(t)}).DetectWrapper([]byte(file), true, record.Options{}); w != nil {
			t.Errorf("%q: %+v", file, w)
		}
	}
}

// nginx's lines in one container must not hide the lines of another.
func TestUnwrapDecodesEachContainerSeparately(t *testing.T) {
	const connect = "Mar  2 10:00:00 mx1 postfix/smtpd[7]: connect from x[192.0.2.1]"
	lines := []string{
		"front-1  | 2026-03-02T10:00:00.1Z 2026/03/02 10:00:00 [info] 22#22: *7 client 192.0.2.66:40000 connected to 0.0.0.0:25",
		"smtp-1   | 2026-03-02T10:00:00.1Z " + connect,
		"front-1  | 2026-03-02T10:00:00.1Z " + connect,
	}
	w := New(Options{}).DetectWrapper([]byte(strings.Join(lines, "\n")), true, record.Options{})
	for i, want := range []string{"", connect, ""} {
		if got, _ := unwrap(w, []byte(lines[i])); string(got) != want {
			t.Errorf("Unwrap(%q) = %q, want %q", lines[i], got, want)
		}
	}
}

// TestUnwrapAddsMissingTimestamp covers containers that log without a timestamp.
func TestUnwrapAddsMissingTimestamp(t *testing.T) {
	const line = "postfix/smtpd[7]: connect from x[192.0.2.1]"
	for _, wrapped := range []string{
		dockerRecord(line + "\n"), "2026-03-02T10:00:00.123456789Z stderr F " + line, journalRecord("mail", "conmon", "0", line), "2026-03-02T10:00:00.123456789Z " + line,
	} {
		b := []byte(wrapped)
		if w := New(Options{Formats: allFormats(t)}).DetectWrapper(b, true, record.Options{}); w != nil {
			b, _ = unwrap(w, b)
		}
		var e Event
		if !New(Options{}).Parse(b, corpusRef, &e) || e.Kind != Connect || e.Time.Truncate(time.Second) != time.Date(2026, 3, 2, 10, 0, 0, 0, time.UTC) {
			t.Errorf("%s: %+v", wrapped, e)
		}
	}
}

func FuzzWrapping(f *testing.F) {
	for _, wrap := range wrappers {
		for _, lines := range innerLogs() {
			f.Add([]byte(wrap(1, lines[0])+"\n"+wrap(2, lines[1])), []byte(wrap(3, lines[2])))
		}
	}
	f.Fuzz(func(t *testing.T, head, line []byte) {
		if w := New(Options{Formats: allFormats(t)}).DetectWrapper(head, len(line)%2 == 0, record.Options{}); w != nil {
			if b, ok := unwrap(w, line); ok && len(b) > 3*(len(line)+len(head))+400 {
				t.Errorf("%q in %q is %q", line, head, b)
			}
		}
	})
}
