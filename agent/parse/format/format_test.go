package format

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

const authFailure, unknownRecipient = 1, 2

func testKinds(name string) (uint8, bool) {
	n, ok := map[string]uint8{"auth_failure": authFailure, "unknown_recipient": unknownRecipient}[name]
	return n, ok
}

func mustRead(t *testing.T, name, text string) *Format {
	t.Helper()
	f, errs := Read(name, text, testKinds)
	if len(errs) > 0 {
		t.Fatalf("Read(%s): line %d: %s", name, errs[0].Line, errs[0].Text)
	}
	return f
}

func TestReadParsesDirectivesAndSamples(t *testing.T) {
	f := mustRead(t, "gateway", `# comment
read /var/log//gateway/*.log
read journal gateway.service gateway
missing auth_failure raise the log level
auth_failure	gw: no {ip}
unknown_recipient gw: unknown {ip}
auth_failure {time} no {ip}
sample with a result
	= auth_failure   192.0.2.1
sample without a result`)

	wantLogs := []Log{{File: "/var/log/gateway/*.log"}, {Unit: "gateway.service", User: "gateway"}}
	if diff := cmp.Diff(wantLogs, f.Logs); diff != "" {
		t.Errorf("Logs mismatch (-want +got):\n%s", diff)
	}

	wantMissing := []MissingHint{{Kind: "auth_failure", Hint: "raise the log level"}}
	if diff := cmp.Diff(wantMissing, f.Missing); diff != "" {
		t.Errorf("Missing mismatch (-want +got):\n%s", diff)
	}

	wantSamples := []Sample{
		{Number: 8, Line: "sample with a result", Want: "auth_failure 192.0.2.1"},
		{Number: 10, Line: "sample without a result"},
	}
	if diff := cmp.Diff(wantSamples, f.Samples); diff != "" {
		t.Errorf("Samples mismatch (-want +got):\n%s", diff)
	}

	if got := f.Tags(); !slices.Equal(got, []string{"gw"}) {
		t.Errorf("Tags() = %q, want gw", got)
	}
}

// TestReadReportsLineErrors checks the line number and the error text for invalid files.
func TestReadReportsLineErrors(t *testing.T) {
	const read = "read /var/log/x.log\n"
	tests := []struct{ text, want string }{
		// Errors in the file as a whole.
		{"", "1: the format has no patterns"},
		{
			"auth_failure {time} no {ip}\n2026-03-02 10:00:00 no 192.0.2.1\n\t= auth_failure 192.0.2.1",
			"1: patterns that start with {time} apply only to the logs given with `read`",
		},
		{"auth_failure x: {ip}\nescapes all", "2: no sample shows that the program escapes backslashes"},
		{strings.Repeat("auth_failure x: {ip}\n", maxPatterns+1), "1: too many patterns or samples (101 and"},

		// Errors in directives and samples.
		{"read mail.log", `1: invalid log location "mail.log"`},
		{"read journal x", `1: invalid log location "journal x"`},
		{read + "auth_fail {time} no {ip}", `2: unknown event kind "auth_fail"`},
		{"auth_failure x: {ip}\nescapes quotes", `2: unknown kind of escaping "quotes"`},
		{"\t= none", "expected result without a sample line"},
		{"missing auth_failure", "`missing` requires an event kind and a remedy"},
		{strings.Repeat("x", maxLineLen+1), "1: line too long (2001 bytes"},

		// Errors in patterns.
		{read + "auth_failure no {ip}", "2: a pattern must start with {time}, or with a syslog tag"},
		{read + "auth_failure {time} no {login}", "2: the pattern does not identify the client"},
		{"session x: {ip}", "the pattern does not identify the client"},
		{read + "auth_failure {time} {ip} {ip}", "2: {ip} appears twice"},
		{"auth_failure x: {ip} {login} {login}", "1: {login} appears twice"},
		{read + "auth_failure {time} {user} {ip}", "2: unknown or misplaced placeholder {user}"},
		{"auth_failure x: {ip:word}", "unknown or misplaced placeholder {ip:word}"},
		{read + "auth_failure {time} {ip}{login}", "2: {ip} and {login} must be separated"},
		{"auth_failure x: {word}:{ip}", "the end of {word} is ambiguous"},
		{read + "auth_failure {time} {login} from {ip}", "2: the pattern starts with client-controlled text"},
		{
			read + "auth_failure {time} {id}-{ip}",
			`2: the end of {id} is ambiguous, because its value can contain the '-' that follows it`,
		},
		{
			read + "auth_failure {time} {login} {ip} {text}",
			"2: client-controlled text appears both before and after the IP address",
		},
		{
			read + "auth_failure {time} x {login}:{ip}",
			`2: the start of {ip} is ambiguous, because its value can contain the ":" that precedes it`,
		},
	}
	for _, tt := range tests {
		_, errs := Read("x", tt.text, testKinds)

		var got []string
		for _, err := range errs {
			got = append(got, fmt.Sprintf("%d: %s", err.Line, err.Text))
		}
		if !strings.Contains(strings.Join(got, "\n"), tt.want) {
			t.Errorf("Read(%q) reports %q, want an error with %q", tt.text, got, tt.want)
		}
	}
}

// TestCheckCoverageRequiresSamples checks that each pattern needs a sample, and that a quoted field needs one with an
// escaped quote.
func TestCheckCoverageRequiresSamples(t *testing.T) {
	f := mustRead(t, "x", `auth_failure gw: user "{login}" from {ip}: {text}`)
	for line, want := range map[string]string{
		`other line`:                     "no sample matches",
		`user "a" from 192.0.2.1: no`:    "no sample shows",
		`user "a\"b" from 192.0.2.1: no`: "",
	} {
		var found Match
		Patterns(f.patterns).Match([]byte(line), &found)

		got := ""
		for _, lineErr := range f.CheckCoverage([]Match{found}) {
			got += lineErr.Text
		}
		if (got == "") != (want == "") || !strings.Contains(got, want) {
			t.Errorf("CheckCoverage with the sample %q reports %q, want %q", line, got, want)
		}
	}
}

func TestShippedFormatsAreValid(t *testing.T) {
	texts := Shipped()
	if len(texts) == 0 {
		t.Fatal("Shipped() is empty, want the formats in the directory shipped")
	}

	kindName := regexp.MustCompile(`^[a-z_]+$`)
	kinds := func(word string) (uint8, bool) { // the real kind names are defined in package maillog
		return 1, word != "session" && kindName.MatchString(word)
	}
	for name, text := range texts {
		f, errs := Read(name, text, kinds)
		if len(errs) > 0 {
			t.Errorf("Read(%s) reports %+v, want no error", name, errs[0])
		}
		if len(f.Samples) == 0 {
			t.Errorf("%s has no samples, want some", name)
		}
	}
}

func TestNoteAsksForBackslashSample(t *testing.T) {
	const quoted = `auth_failure gw: user "{login}" from {ip}: {text}`
	for text, want := range map[string]bool{
		quoted:                              true,
		quoted + "\nescapes all\n" + `a\\b`: false,
		`auth_failure gw: {ip} "{login}"`:   false,
	} {
		note := mustRead(t, "x", text).Note()
		if got := strings.Contains(note, "escapes all"); got != want {
			t.Errorf("Note() of %q = %q; it suggests `escapes all`: %t, want %t", text, note, got, want)
		}
	}
}
