package maillog

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/internal/parse/format"
	"github.com/mxshield/mxshield/agent/internal/parse/record"
)

func TestFailingSampleShowsWhereMatchStopped(t *testing.T) {
	const at, syslog = "2026-03-02 10:00:00 ", "Mar  2 10:00:00 mx1 gw[7]: "
	for _, c := range []struct{ pattern, sample, want string }{
		{"{time} refused {ip}: no such user {login}", at + "refused 192.0.2.1: no user bob", "line 3 matches up to `refused 192.0.2.1: no ` and then expects `such user `, but finds `user bob`"},
		{"{time} refused {ip} port {number}", at + "refused 192.0.2.1 port x", "and then expects {number}, but finds `x`"},
		{"{time} refused {ip}", at + "refused 192.0.2.1 twice", "expects the end of the line, but finds ` twice`"},
		{"{time} login of {login} from {ip} failed", at + "login of bob at 192.0.2.1 failed", "matches the end of the line, `192.0.2.1 failed`, and expects ` from ` before it, but finds `login of bob at `"},
		{"{time} refused {ip}", at + "denied 192.0.2.1", "at the start of the message, but finds `denied 192.0.2.1`"},
		{"{time} refused {ip}", at + "refused 192.0.2", "`192.0.2` is not a valid client address"},
		{"{time} refused {ip}", "2.3.2026 10:00 refused 192.0.2.1", "does not start with a supported timestamp"},
		{"gw: refused {session}", syslog + "refused a1", "no earlier sample links the session `a1`"},
		{"gateway: refused {ip}", syslog + "refused 192.0.2.1", "from the program `gw`, but the patterns are for gateway"},
		{"gw: refused {ip}", "refused 192.0.2.1", "a syslog header such as `Mar  2 10:00:00 mx1 gw[7]: `"},
		{`gw: "{login}" {ip} {text}`, syslog + `"a\\" 192.0.2.1 x`, "add such a sample and the line `escapes all`"},
	} {
		start, _, _ := strings.Cut(c.pattern, " ")
		_, errs := ReadFormat("x", fmt.Sprintf("read /x\nother %s ready {ip}\nauth_failure %s\n%s\n\t= auth_failure 192.0.2.1", start, c.pattern, c.sample))
		if len(errs) != 1 {
			t.Errorf("%s: got %d errors, want 1", c.sample, len(errs))
		} else if !strings.Contains(errs[0].Text, c.want) {
			t.Errorf("%s:\n got %s\nwant %s", c.sample, errs[0].Text, c.want)
		}
	}
}

// pasteEffects are changes that copying from a terminal or a web page makes to text.
var pasteEffects = map[string]func(string) string{
	"indented":        func(s string) string { return regexp.MustCompile(`(?m)^(.)`).ReplaceAllString(s, "    $1") },
	"no-break spaces": func(s string) string { return strings.ReplaceAll(s, " ", "\u00a0") },
	"colored":         func(s string) string { return strings.ReplaceAll(s, "failed", "\x1b[31mfailed\x1b[0m") },
}

func TestPastedTextGivesSameResult(t *testing.T) {
	formats := allFormats(t)
	for what, paste := range pasteEffects {
		for name, text := range format.Shipped() {
			mustFormat(t, name+", "+what, paste(text))
		}
		for _, text := range []string{gatewayFailure, stalwartFailure, "Mar  2 10:00:00 mx1 maddy[7]: " + maddyFailure} {
			p := New(Options{Formats: formats, MTA: Format})
			line := []byte(paste(text))
			if w := p.DetectWrapper(line, true, record.Options{}); w != nil {
				line, _ = unwrap(w, line)
			}
			if !isExpectedFailure(p, line) {
				t.Errorf("%s: no event in %q", what, line)
			}
		}
	}
}

func TestPatternAcceptsEachSpellingOfTime(t *testing.T) {
	for _, start := range []string{"{time}", "{time}:", "[{time}]", "[{time}]:"} {
		mustFormat(t, start, "read /x\nauth_failure "+start+" no {ip}\n[02-Mar-2026 10:00:00 +0100]: no 192.0.2.1\n= auth_failure 192.0.2.1")
	}
}

// FuzzReadFormat checks that each error names a line of the file, and that indentation does not make a file invalid.
func FuzzReadFormat(f *testing.F) {
	f.Add(gatewayFormat)
	f.Add(strings.ReplaceAll(gatewayFormat, "user bob", "bob"))
	for _, text := range format.Shipped() {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		_, errs := ReadFormat("x", text)
		for _, e := range errs {
			if e.Line < 1 || e.Line > 1+strings.Count(text, "\n") || e.Text == "" {
				t.Errorf("invalid error %+v", e)
			}
		}
		if len(errs) == 0 {
			mustFormat(t, "indented", " \t"+strings.ReplaceAll(text, "\n", "\n \t"))
		}
	})
}
