package config

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
)

// wantEquivalent checks that two config files result in the same config.
func wantEquivalent(t *testing.T, written, meant string) {
	t.Helper()
	got := mustParse(t, written)
	want := mustParse(t, meant)
	if changed := got.ChangedKeys(want); len(changed) > 0 {
		t.Errorf("%q and %q differ in the keys %q, want no difference", written, meant, changed)
	}
}

func TestEveryBooleanKeyAcceptsSameWords(t *testing.T) {
	for _, template := range []string{
		"dry_run: %s\n",
		"tell_blocked: %s\n",
		"big_senders: %s\n",
		"limits: {flood: %s}\n",
		"block: {private: %s}\n",
		"abuseipdb: {key_file: /k, report: %s}\n",
		"dns: {lists: [zen.spamhaus.org], before_accept: %s}\n",
		"dns: {lists: [{zone: zen.spamhaus.org, confirm_only: %s}]}\n",
	} {
		with := func(word string) string { return fmt.Sprintf(template, word) }
		for _, word := range []string{"true", "True", "yes", "Yes", "on", "ON", `"on"`} {
			wantEquivalent(t, with(word), with("true"))
		}
		for _, word := range []string{"false", "FALSE", "no", "No", "off", "Off", "'off'"} {
			wantEquivalent(t, with(word), with("false"))
		}

		on := mustParse(t, with("yes"))
		off := mustParse(t, with("no"))
		if reflect.DeepEqual(on, off) {
			t.Errorf("%q: yes and no produce the same config, want different ones", template)
		}
	}

	wantEquivalent(t, "limits: {flood: auto}\n", "limits: {flood: on}\n")
}

// Lists and mappings have short forms.
func TestShorthandEqualsCanonicalYAML(t *testing.T) {
	for written, meant := range map[string]string{
		"allow: 192.0.2.0/24\n":                           "allow: [192.0.2.0/24]\n",
		"allow: 192.0.2.1, spf:example.org # partners\n":  "allow: [192.0.2.1, 'spf:example.org']\n",
		"allow:\n  192.0.2.1\n  192.0.2.2\nattach: tcx\n": "allow: [192.0.2.1, 192.0.2.2]\nattach: tcx\n",

		"allow: none\n":                                "",
		"traps: x@y.example\n":                         "traps: [x@y.example]\n",
		"interfaces: eth0\n":                           "interfaces: [eth0]\n",
		"interfaces: eth0, ens*\n":                     "interfaces: [eth0, ens*]\n",
		"exempt: 192.0.2.1\n":                          "exempt: [192.0.2.1]\n",
		"own_domains: Example.org\n":                   "own_domains: [example.org]\n",
		"geoip: /var/lib/Geo IP/a.mmdb\n":              "geoip: [/var/lib/Geo IP/a.mmdb]\n",
		"geoip:\n  /a b.mmdb\n  /c.mmdb\n":             "geoip: [/a b.mmdb, /c.mmdb]\n",
		"allow:\n  - 192.0.2.1\n\t# a\n":               "allow:\n  - 192.0.2.1\n",
		"feeds: {name: 01, file: /a}\n":                "feeds: [{name: '01', file: /a}]\n",
		"block: {<<: {private: yes}}\n":                "block: {private: true}\n",
		"ports: {mx: 25}\n":                            "ports: {mx: [25]}\n",
		"ports:\n  mx: 25, 2525\n  submission: none\n": "ports: {mx: [25, 2525], submission: []}\n",

		"logs: /var/log/mail.log\n":                       "logs: [{file: /var/log/mail.log}]\n",
		"logs: [/var/log/mail.log, {journal: mail}]\n":    "logs: [{file: /var/log/mail.log}, {journal: mail}]\n",
		"logs: {journal: mail}\n":                         "logs: [{journal: mail}]\n",
		"logs: {stdin: yes}\n":                            "logs: [{stdin: true}]\n",
		"logs:\n  syslog: unixgram:/a\n  users: syslog\n": "logs: [{syslog: 'unixgram:/a', users: [syslog]}]\n",
		"logs: 'off'\n":                                   "logs: none\n",
		"logs: []\n":                                      "",

		"notify: {mail: me@example.org}\n": "notify: {mail: [me@example.org]}\n",
		"notify: me@example.org\n":         "notify: {mail: [me@example.org]}\n",
		"feeds: spamhaus-drop\n":           "feeds: [spamhaus-drop]\n",
		"feeds: {name: own, file: /a}\n":   "feeds: [{name: own, file: /a}]\n",
		"cluster: {bind: '127.0.0.1:1', peers: 192.0.2.1}\n": "" +
			"cluster: {bind: '127.0.0.1:1', peers: [192.0.2.1]}\n",

		"dns: {resolvers: 127.0.0.1}\n":            "dns: {resolvers: [127.0.0.1]}\n",
		"dns: {lists: zen.spamhaus.org}\n":         "dns: {lists: [zen.spamhaus.org]}\n",
		"dns: {lists: {zone: zen.spamhaus.org}}\n": "dns: {lists: [{zone: zen.spamhaus.org}]}\n",
		"dns: {lists: None}\n":                     "dns: {lists: []}\n",
		"dns: {lists: false}\n":                    "dns: {lists: []}\n",
		"dns: {lists: }\n":                         "",

		"allow: &a 192.0.2.1\nexempt: *a\n": "allow: [192.0.2.1]\nexempt: [192.0.2.1]\n",
		"contact: &a yes\ndry_run: *a\n":    "contact: 'yes'\ndry_run: true\n",
		"allow: &a [192.0.2.1, 192.0.2.2]\nexempt: *a\n": "allow: [192.0.2.1, 192.0.2.2]\n" +
			"exempt: [192.0.2.1, 192.0.2.2]\n",
		"report: {name: no, from: a@example.org}\ncontact: off\n": "report: {name: 'no', from: a@example.org}\n" +
			"contact: 'off'\n",
	} {
		wantEquivalent(t, written, meant)
	}
}

func TestDNSBLsAreDetectedOnlyIfListsIsOmitted(t *testing.T) {
	for text, want := range map[string]bool{"": true, "dns: {lists: none}\n": false, "dns: {lists: []}\n": false} {
		if got := mustParse(t, text).DNS.DetectLists; got != want {
			t.Errorf("Parse(%q): DetectLists = %t, want %t", text, got, want)
		}
	}
}

// ReadFallback takes dry_run and the allowlist from a file that is not valid YAML.
func TestFallbackAcceptsAllDryRunSpellings(t *testing.T) {
	path := filepath.Join(t.TempDir(), "f")
	for text, want := range map[string]bool{
		"dry_run: true":             true,
		"dry_run: Yes # for a week": true,
		"dry_run: on\t# for a week": true,
		"dry_run: 'on'":             true,
		"dry_run: off":              false,
		"dry_run: one":              false,
	} {
		const syntaxError = "block: [\n"
		writeTestFile(t, path, syntaxError+text+"\nallow: 192.0.2.1, 192.0.2.2\t# not 192.0.2.3\n")

		fallback := ReadFallback(path)
		if fallback.DryRun != want {
			t.Errorf("with %q, DryRun = %t, want %t", text, fallback.DryRun, want)
		}
		if len(fallback.Allow) != 2 {
			t.Errorf("with %q, Allow = %v, want 2 entries", text, fallback.Allow)
		}
	}
}

// A value that cannot be coerced must be reported with its line number and the correct notation, and must not hide
// other errors.
func TestTypeErrorsSuggestCorrectNotation(t *testing.T) {
	for _, tt := range []struct {
		src            string
		line           int
		wantText, hint string
	}{
		{"attach: tcx\ntell_blocked: sometimes\n", 2, `tell_blocked: expected true or false, got "sometimes"`,
			"set tell_blocked to true or false"},
		{"abuseipdb:\n  key_file: /k\n  report: [yes]\n", 3, "abuseipdb.report: expected true or false, got a list",
			"set report to true or false"},
		{"allow:\n  192.0.2.0/24:\n  192.0.2.1:\n", 2, "allow: expected a list, got a mapping",
			"write allow: [A, B]"},
		{"allow:\n  192.0.2.1\n  192.0.2.300\n", 3, "192.0.2.300", "an IP address"},
		{"cluster: mx2.example.org\n", 1, `cluster: expected a mapping, got "mx2.example.org"`,
			"write cluster: {KEY: mx2.example.org}, where KEY is one of name, bind, advertise, peers"},
		{"ports: [25]\n", 1, "ports: expected a mapping, got a list", "mx, submission"},
		{"limits: {syn_total: many}\n", 1, `expected a number, got "many"`, "syn_total to a number"},
		{"metrics: [9725]\n", 1, "got a list", "metrics to a single value"},
		{"limits: off\n", 1, "limits: expected a mapping", "syn_per_source, syn_total, flood"},
		{"dry_run: maybe\nattach: x\n", 1, "dry_run", "true or false"},
		{"dry_run: maybe\nattach: x\n", 2, `unknown attach mode "x"`, "use auto"},
	} {
		_, err := Parse("f", []byte(tt.src))

		found := slices.ContainsFunc(splitErrors(err), func(err error) bool {
			e, ok := errors.AsType[*Error](err)
			isInLine := ok && e.File == "f" && e.Line == tt.line
			return isInLine && strings.Contains(e.Text, tt.wantText) && strings.Contains(e.Hint, tt.hint)
		})
		if !found {
			t.Errorf("Parse(%q) = %v, want line %d, %q and the hint %q", tt.src, err, tt.line, tt.wantText, tt.hint)
		}
	}
}

// The fallback must read every encoding that Read accepts.
func TestFallbackReadsUTF16(t *testing.T) {
	src := []byte{0xff, 0xfe} // the byte order mark of UTF-16LE
	for _, char := range []byte("dry_run: true\r\nallow: [192.0.2.7]\r\nblock: {\r\n") {
		src = append(src, char, 0)
	}
	path := filepath.Join(t.TempDir(), "mxshield.yaml")
	if err := os.WriteFile(path, src, 0o600); err != nil {
		t.Fatal(err)
	}

	fallback := ReadFallback(path)

	if !fallback.DryRun {
		t.Error("ReadFallback returned no dry run, want one")
	}
	if got, want := fmt.Sprint(fallback.Allow), "[192.0.2.7/32]"; got != want {
		t.Errorf("ReadFallback allows %s, want %s", got, want)
	}
}
