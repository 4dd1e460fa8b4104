package config

import (
	"errors"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
)

func TestShorthandEqualsCanonicalYAML(t *testing.T) {
	same := func(written, meant string) {
		t.Helper()
		got, err := Parse("f", []byte(written))
		want, werr := Parse("f", []byte(meant))
		if err != nil || werr != nil || len(got.ChangedKeys(want)) > 0 {
			t.Errorf("%q: %v; %q: %v; they differ in %q", written, err, meant, werr, got.ChangedKeys(want))
		}
	}
	const lists = "dns: {lists: [zen.spamhaus.org], before_accept: "
	for _, key := range []string{"dry_run: ", "tell_blocked: ", "big_senders: ", "limits: {flood: ", "block: {private: ", "abuseipdb: {key_file: /k, report: ", lists} {
		end := strings.Repeat("}", strings.Count(key, "{")) + "\n"
		for _, word := range []string{"true", "True", "yes", "Yes", "on", "ON", `"on"`, "!!bool yes"} {
			same(key+word+end, key+"true"+end)
		}
		for _, word := range []string{"false", "FALSE", "no", "No", "off", "Off", "'off'"} {
			same(key+word+end, key+"false"+end)
		}
		on, _ := Parse("f", []byte(key+"yes"+end))
		off, _ := Parse("f", []byte(key+"no"+end))
		if reflect.DeepEqual(on, off) {
			t.Errorf("%s: yes and no produce the same config", key)
		}
	}
	same("limits: {flood: auto}\n", "limits: {flood: on}\n")
	for written, meant := range map[string]string{
		"allow: 192.0.2.0/24\n":                           "allow: [192.0.2.0/24]\n",
		"allow: 192.0.2.1, spf:example.org # partners\n":  "allow: [192.0.2.1, 'spf:example.org']\n",
		"allow:\n  192.0.2.1\n  192.0.2.2\nattach: tcx\n": "allow: [192.0.2.1, 192.0.2.2]\nattach: tcx\n",
		"allow: none\n":                                           "",
		"traps: x@y.example\n":                                    "traps: [x@y.example]\n",
		"interfaces: eth0\n":                                      "interfaces: [eth0]\n",
		"interfaces: eth0, ens*\n":                                "interfaces: [eth0, ens*]\n",
		"exempt: 192.0.2.1\n":                                     "exempt: [192.0.2.1]\n",
		"own_domains: Example.org\n":                              "own_domains: [example.org]\n",
		"geoip: /var/lib/Geo IP/a.mmdb\n":                         "geoip: [/var/lib/Geo IP/a.mmdb]\n",
		"ports: {mx: 25}\n":                                       "ports: {mx: [25]}\n",
		"ports:\n  mx: 25, 2525\n  submission: none\n":            "ports: {mx: [25, 2525], submission: []}\n",
		"logs: /var/log/mail.log\n":                               "logs: [{file: /var/log/mail.log}]\n",
		"logs: [/var/log/mail.log, {journal: mail}]\n":            "logs: [{file: /var/log/mail.log}, {journal: mail}]\n",
		"logs: {journal: mail}\n":                                 "logs: [{journal: mail}]\n",
		"logs: {stdin: yes}\n":                                    "logs: [{stdin: true}]\n",
		"logs:\n  syslog: unixgram:/a\n  users: syslog\n":         "logs: [{syslog: 'unixgram:/a', users: [syslog]}]\n",
		"logs: 'off'\n":                                           "logs: none\n",
		"logs: []\n":                                              "",
		"notify: {mail: me@example.org}\n":                        "notify: {mail: [me@example.org]}\n",
		"notify: me@example.org\n":                                "notify: {mail: [me@example.org]}\n",
		"feeds: spamhaus-drop\n":                                  "feeds: [spamhaus-drop]\n",
		"feeds: {name: own, file: /a}\n":                          "feeds: [{name: own, file: /a}]\n",
		"cluster: {bind: '127.0.0.1:1', peers: 192.0.2.1}\n":      "cluster: {bind: '127.0.0.1:1', peers: [192.0.2.1]}\n",
		"dns: {resolvers: 127.0.0.1}\n":                           "dns: {resolvers: [127.0.0.1]}\n",
		"dns: {lists: zen.spamhaus.org}\n":                        "dns: {lists: [zen.spamhaus.org]}\n",
		"dns: {lists: {zone: zen.spamhaus.org}}\n":                "dns: {lists: [{zone: zen.spamhaus.org}]}\n",
		"dns: {lists: None}\n":                                    "dns: {lists: []}\n",
		"dns: {lists: false}\n":                                   "dns: {lists: []}\n",
		"dns: {lists: }\n":                                        "",
		"allow: &a 192.0.2.1\nexempt: *a\n":                       "allow: [192.0.2.1]\nexempt: [192.0.2.1]\n",
		"contact: &a yes\ndry_run: *a\n":                          "contact: 'yes'\ndry_run: true\n",
		"allow: &a [192.0.2.1, 192.0.2.2]\nexempt: *a\n":          "allow: [192.0.2.1, 192.0.2.2]\nexempt: [192.0.2.1, 192.0.2.2]\n",
		"report: {name: no, from: a@example.org}\ncontact: off\n": "report: {name: 'no', from: a@example.org}\ncontact: 'off'\n",
	} {
		same(written, meant)
	}
	for text, find := range map[string]bool{"": true, "dns: {lists: none}\n": false, "dns: {lists: []}\n": false} {
		if c, err := Parse("f", []byte(text)); err != nil || c.DNS.DetectLists != find {
			t.Errorf("%q: %v, DetectLists = %v", text, err, c.DNS.DetectLists)
		}
	}
}

func TestFallbackAcceptsAllDryRunSpellings(t *testing.T) {
	path := filepath.Join(t.TempDir(), "f")
	for text, want := range map[string]bool{"dry_run: true": true, "dry_run: Yes # for a week": true, "dry_run: 'on'": true, "dry_run: off": false, "dry_run: one": false} {
		if err := os.WriteFile(path, []byte("block: [\n"+text+"\nallow: 192.0.2.1, 192.0.2.2\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		if m := ReadFallback(path); m.DryRun != want || len(m.Allow) != 2 {
			t.Errorf("%s: %+v", text, m)
		}
	}
}

// A value that cannot be coerced must be reported with its line number and the correct notation, and must not hide
// other errors.
func TestTypeErrorsSuggestCorrectNotation(t *testing.T) {
	for _, c := range []struct {
		src            string
		line           int
		wantText, hint string
	}{
		{"attach: tcx\ntell_blocked: sometimes\n", 2, `tell_blocked: expected true or false, got "sometimes"`, "write tell_blocked: true or tell_blocked: false"},
		{"abuseipdb:\n  key_file: /k\n  report: [yes]\n", 3, "abuseipdb.report: expected true or false, got a list", "write report: true"},
		{"allow:\n  192.0.2.0/24:\n  192.0.2.1:\n", 2, "allow: expected a list, got a mapping", "write allow: [192.0.2.0/24, 192.0.2.1]"},
		{"allow:\n  192.0.2.1\n  192.0.2.300\n", 3, "192.0.2.300", "an IP address"},
		{"cluster: mx2.example.org\n", 1, `cluster: expected a mapping, got "mx2.example.org"`, "write cluster: {KEY: mx2.example.org}, where KEY is one of name, bind, advertise, peers"},
		{"ports: [25]\n", 1, "ports: expected a mapping, got a list", "mx, submission"},
		{"limits: {syn_total: many}\n", 1, "expected a number, got a string", "syn_total: 10"},
		{"metrics: [9725]\n", 1, "expected a string, got a list", "metrics: VALUE"},
		{"limits: off\n", 1, "limits: expected a mapping", "syn_per_source, syn_total, flood"},
		{"dry_run: maybe\nattach: x\n", 1, "dry_run", "dry_run: true"},
		{"dry_run: maybe\nattach: x\n", 2, `unknown attach mode "x"`, "use auto"},
	} {
		_, err := Parse("f", []byte(c.src))
		all := []error{err}
		if many, ok := err.(interface{ Unwrap() []error }); ok {
			all = many.Unwrap()
		}
		found := false
		for _, err := range all {
			var e *Error
			found = found || errors.As(err, &e) && e.File == "f" && e.Line == c.line && strings.Contains(e.Text, c.wantText) && strings.Contains(e.Hint, c.hint)
		}
		if !found {
			t.Errorf("%q: %v, want line %d, %q and %q", c.src, err, c.line, c.wantText, c.hint)
		}
	}
}
