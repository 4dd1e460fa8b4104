//go:build linux

package e2e

import (
	"cmp"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// manualExample returns the indented example on a page of the manual whose text starts with first.
func manualExample(t *testing.T, page, first string) string {
	t.Helper()
	_, text, ok := strings.Cut(readFile(t, "../../ctl/manual/"+page+".md"), "\n\n    "+first)
	if !ok {
		t.Fatalf("%s.md has no example that begins with %q", page, first)
	}
	text = "    " + first + text

	var example strings.Builder
	for line := range strings.Lines(text) {
		line, ok := strings.CutPrefix(line, "    ")
		if !ok {
			break
		}
		example.WriteString(line)
	}
	return example.String()
}

// postfixSettings parses an excerpt of main.cf, in which an indented line continues the previous one.
func postfixSettings(text string) map[string]string {
	settings := map[string]string{}
	for line := range strings.Lines(strings.ReplaceAll(text, "\n ", " ")) {
		name, value, _ := strings.Cut(line, "=")
		settings[strings.TrimSpace(name)] = strings.TrimSpace(value)
	}
	return settings
}

// dovecotCheckScript validates a config on top of Debian's default Dovecot setup, which uses system accounts and has no
// vmail user. It also starts Dovecot, because doveconf does not check that users exist.
const dovecotCheckScript = `
	sed -i /^vmail/d /etc/passwd
	cp -rn /usr/share/dovecot/dovecot.conf /usr/share/dovecot/conf.d /etc/dovecot/
	rm -f /etc/dovecot/conf.d/10-ssl.conf
	said=$(doveconf -n 2>&1 >/dev/null)
	[ -z "$said" ] || { echo "doveconf: $said"; exit 1; }
	mkdir -p /run/dovecot
	dovecot || exit
	sievec /etc/dovecot/complain/junk.sieve && sievec /etc/dovecot/complain/not-junk.sieve
	status=$?
	doveadm stop && exit $status`

// A serverExample is a configuration example in the manual, and the way to have its server check it.
type serverExample struct {
	name          string
	kind          lab.Kind
	page, first   string            // arguments of manualExample
	file          string            // where the server reads the example; etc/snippet by default
	before, after string            // complete the example to a config file
	otherFiles    map[string]string // by path
	checkCommand  string
}

// serverExamples returns the examples to check.
func serverExamples(t *testing.T) []serverExample {
	sieveScripts := map[string]string{
		"etc/dovecot/complain/junk.sieve":     complaintsExample(t, "`/etc/dovecot/complain/junk.sieve`"),
		"etc/dovecot/complain/not-junk.sieve": complaintsExample(t, "`/etc/dovecot/complain/not-junk.sieve`"),
	}

	return []serverExample{
		{
			name:         "Dovecot 2.3",
			kind:         lab.KindSieve,
			page:         "abuse",
			first:        "protocol imap {\n      mail_plugins = ",
			file:         "etc/dovecot/conf.d/99-complain.conf",
			otherFiles:   sieveScripts,
			checkCommand: dovecotCheckScript,
		},
		{
			name:         "Dovecot 2.4",
			kind:         lab.KindSieve24,
			page:         "abuse",
			first:        "protocol imap {\n      mail_plugins {",
			file:         "etc/dovecot/conf.d/99-complain.conf",
			otherFiles:   sieveScripts,
			checkCommand: dovecotCheckScript,
		},
		{
			name:         "syslog-ng",
			kind:         lab.KindConfigs,
			page:         "logs",
			first:        "destination d_mxshield",
			before:       "@version: 3.38\nsource s_src { internal(); };\n",
			checkCommand: "mkdir -p /var/lib/syslog-ng && syslog-ng --syntax-only --no-caps --cfgfile=/etc/snippet",
		},
		{
			name:         "rsyslog",
			kind:         lab.KindDovecot,
			page:         "logs",
			first:        `module(load="omuxsock")`,
			checkCommand: "rsyslogd -N1 -f /etc/snippet",
		},
		{
			name:         "unbound",
			kind:         lab.KindDNS,
			page:         "integrations",
			first:        "server:\n",
			after:        "server:\n    chroot: \"\"\n    username: \"\"\n    directory: \"/tmp\"\n",
			checkCommand: "unbound-checkconf /etc/snippet",
		},
	}
}

// TestManualExamplesAreValidServerConfigs checks that configuration examples in the manual are accepted unchanged by
// their servers. An example that grants or restricts access needs a test that runs it instead.
func TestManualExamplesAreValidServerConfigs(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	t.Parallel()
	for _, tt := range serverExamples(t) {
		t.Run(tt.name, func(t *testing.T) {
			text := tt.before + manualExample(t, tt.page, tt.first) + tt.after
			root := requireRootFS(t, tt.kind)
			files := map[string]string{cmp.Or(tt.file, "etc/snippet"): text}
			maps.Copy(files, tt.otherFiles)

			output, err := lab.RunInRoot(t.Context(), root, files, tt.checkCommand)
			if err != nil {
				t.Fatalf("%s rejects the example: %v\n%s", tt.name, err, text)
			}
			t.Log(output)
		})
	}
}

// TestManualExamplesAreValidSystemdUnits checks the unit file examples in the manual with systemd-analyze.
func TestManualExamplesAreValidSystemdUnits(t *testing.T) {
	testenv.Require(t, testenv.Program("systemd-analyze"))
	dir := t.TempDir()
	for name, text := range map[string]string{
		"mxshield-agent.service":              "[Service]\nExecStart=/bin/true\n",
		"mxshield-agent.socket":               manualExample(t, "integrations", "[Socket]\n"),
		"mxshield-agent.service.d/proxy.conf": manualExample(t, "feeds", "[Service]\n"),
	} {
		path := filepath.Join(dir, name)
		mustSucceed(t, os.MkdirAll(filepath.Dir(path), 0o755))
		mustSucceed(t, os.WriteFile(path, []byte(text), 0o644))
	}

	out, err := exec.Command("systemd-analyze", "verify", "--man=no",
		filepath.Join(dir, "mxshield-agent.socket"), filepath.Join(dir, "mxshield-agent.service")).CombinedOutput()

	// Ignore problems in the machine's own units.
	for line := range strings.Lines(string(out)) {
		if strings.Contains(line, dir) || strings.Contains(line, "mxshield-agent") {
			t.Errorf("systemd-analyze rejects an example: %s", line)
		}
	}
	if err != nil && !t.Failed() {
		t.Logf("systemd-analyze: %v, about other units", err)
	}
}
