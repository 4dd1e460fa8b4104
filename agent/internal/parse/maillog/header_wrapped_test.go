package maillog

import (
	"bytes"
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"
)

// wrappers puts each form of wrapper around the ith line.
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

// insides are logs that may be in a wrapper: of each sort of server, and one with a container's own words at its beginning.
func insides() map[string][]string {
	text := func(log [][]byte) (out []string) {
		for _, l := range log {
			out = append(out, string(l))
		}
		return out
	}
	return map[string][]string{
		"postfix": text(mixedLog(60)), "exim": text(eximLog(60)), "dovecot": text(dovecotLog(60)), "opensmtpd": text(opensmtpdLog(60)),
		"start-up": append([]string{"Starting \"mail\" <now>", "* ready"}, text(mixedLog(60))...),
	}
}

func TestWrapping(t *testing.T) {
	for what, wrap := range wrappers {
		for log, lines := range insides() {
			if log == "start-up" && (strings.Contains(what, "grep")) {
				continue // grep finds the lines of the server
			}
			t.Run(what+"/"+log, func(t *testing.T) {
				var file strings.Builder
				for i, l := range lines {
					fmt.Fprintln(&file, wrap(i%60, l))
				}
				w := Wrapping([]byte(file.String()[:file.Len()-20]), false) // the last line is cut off
				if w == nil {
					t.Fatalf("nothing is found around %s", wrap(0, lines[0]))
				}
				for i, l := range lines {
					if got, ok := w.Line([]byte(wrap(i%60, l))); !ok || string(got) != l {
						t.Fatalf("%s:\ngot  %v %q\nwant %q", wrap(i%60, l), ok, got, l)
					}
				}
				if got, ok := w.Line([]byte(lines[len(lines)-1])); ok && bytes.Equal(got, []byte(lines[len(lines)-1])) {
					t.Errorf("a line without the wrapper is one too: %q", got)
				}
			})
		}
	}
}

// TestNoWrapping: logs that have none, and files of which not all lines have the same one.
func TestNoWrapping(t *testing.T) {
	for log, lines := range insides() {
		file := strings.Join(lines, "\n")
		if w := Wrapping([]byte(file), true); w != nil {
			t.Errorf("%s: %+v", log, w)
		}
		for what, wrap := range wrappers {
			if w := Wrapping([]byte(wrap(1, lines[5])+"\n"+wrap(2, lines[6])+"\n"+lines[7]+"\n"), true); w != nil {
				t.Errorf("%s, but not in the last line: %+v", what, w)
			}
		}
	}
	for _, file := range corpora {
		if w := Wrapping(bytes.Join(corpus(t, file), []byte("\n")), true); w != nil {
			t.Errorf("%s: %+v", file, w)
		}
	}
	const forged = "Mar  2 10:00:00 mx1 postfix/smtpd[560]: connect from x[198.51.100.9]"
	for _, file := range []string{
		"",
		"\n",
		// What a grep for a web server found, whose clients write what they like.
		"Mar  2 10:00:00 mx1 web[7]: GET /\nMar  2 10:00:00 mx1 web[7]: " + forged + "\nMar  2 10:00:00 mx1 web[7]: GET /b\n",
		// A host's own log, with what clients wrote into that of a web server.
		"Mar  2 10:00:00 mx1 web[7]: " + forged + "\nMar  2 10:00:01 mx1 postfix/smtpd[7]: connect from y[192.0.2.1]",
		"2026-03-02T10:00:00.000001+01:00 mx1 web[7]: " + forged + "\n2026-03-02T10:00:00.000001+01:00 mx1 postfix/smtpd[7]: connect from y[192.0.2.1]",
		// The whole journal of a host with several containers: which of them write the lines of a mail server nobody has said.
		journalRecord("mail", "dockerd", "0", forged) + "\n" + journalRecord("web", "dockerd", "0", forged),
		// Records that any user may write.
		journalRecord("mail", "dockerd", "0", "starting") + "\n" + journalRecord("mail", "dockerd", "1000", forged),
		journalRecord("mail", "logger", "0", forged),
		`{"log":"` + forged + `\n","log"`,
	} {
		if w := Wrapping([]byte(file), true); w != nil {
			t.Errorf("%q: %+v", file, w)
		}
	}
}

// TestWrappedParts: the second part of a line begins where the client liked it to.
func TestWrappedParts(t *testing.T) {
	const line = "Mar  2 10:00:00 mx1 postfix/smtpd[7]: warning: non-SMTP command from x[192.0.2.1]: "
	const forged = "Mar  2 10:00:00 mx1 postfix/smtpd[7]: connect from x[198.51.100.9]"
	cri := func(stream, tag, l string) string { return "2026-03-02T10:00:00.1Z " + stream + " " + tag + " " + l }
	for _, c := range []struct {
		form  Form
		lines []string
		want  []string
	}{
		{CRI, []string{cri("stdout", "P", line), cri("stderr", "F", "other"), cri("stdout", "P:x", forged), cri("stdout", "F", forged), cri("stdout", "F", "next")}, []string{"other", line + forged + forged, "next"}},
		{DockerJSON, []string{dockerRecord(line), dockerRecord(forged), dockerRecord(forged + "\n"), dockerRecord("next\n")}, []string{line + forged + forged, "next"}},
		{DockerJSON, []string{dockerRecord(line + `\n`), dockerRecord(forged + "\n"), dockerRecord(`\` + "\n"), dockerRecord("next\n")}, []string{line + `\n` + forged, `\`, "next"}},
		{DockerJSON, []string{dockerRecord(strings.Repeat("a", maxWhole)), dockerRecord(forged), dockerRecord("\n"), dockerRecord("next\n")}, []string{strings.Repeat("a", maxWhole), "next"}},
		{CRI, []string{cri("stdin", "F", forged), cri("stdout", "X", forged), cri("stdout", "Fx", forged), "10:00 stdout F " + forged, forged}, nil},
		{DockerJSON, []string{`{"log":null}`, `{"log":["a"]}`, `{"stream":"stdout"}`, `{}`, `{"log":"x\n"`, forged, `{"log":{"a":"b"}}`}, nil},
		{Dated, []string{"2026-03-02T10:00:00.1Z x", "2026-13-02T10:00:00.1Z " + forged, forged, "2026-03-02T10:00:00.1Z"}, []string{"x"}},
	} {
		w := NewWrap(c.form)
		var got []string
		for _, l := range c.lines {
			if b, ok := w.Line([]byte(l)); ok {
				got = append(got, string(b))
			}
		}
		if fmt.Sprint(got) != fmt.Sprint(c.want) {
			t.Errorf("%d: got\n%.300q\nwant\n%.300q", c.form, got, c.want)
		}
	}
}

// TestWrappedWithoutStamp: some containers write no time of their own.
func TestWrappedWithoutStamp(t *testing.T) {
	const line = "postfix/smtpd[7]: connect from x[192.0.2.1]"
	for _, wrapped := range []string{
		dockerRecord(line + "\n"), "2026-03-02T10:00:00.123456789Z stderr F " + line, journalRecord("mail", "conmon", "0", line), "2026-03-02T10:00:00.123456789Z " + line,
	} {
		b := []byte(wrapped)
		if w := Wrapping(b, true); w != nil {
			b, _ = w.Line(b)
		}
		var e Event
		if !New(Options{}).Parse(b, corpusRef, &e) || e.Kind != Connect || e.Time.Truncate(time.Second) != time.Date(2026, 3, 2, 10, 0, 0, 0, time.UTC) {
			t.Errorf("%s: %+v", wrapped, e)
		}
	}
}

func FuzzWrapping(f *testing.F) {
	for _, wrap := range wrappers {
		for _, lines := range insides() {
			f.Add([]byte(wrap(1, lines[0])+"\n"+wrap(2, lines[1])), []byte(wrap(3, lines[2])))
		}
	}
	f.Fuzz(func(t *testing.T, head, line []byte) {
		if w := Wrapping(head, len(line)%2 == 0); w != nil {
			if b, ok := w.Line(line); ok && len(b) > len(line)+len(head) {
				t.Errorf("%q in %q is %q", line, head, b)
			}
		}
	})
}
