package mtaconf

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// hostWithDovecotFiles returns options for a host on which doveconf fails. included is the text of conf.d/a.conf.
func hostWithDovecotFiles(t *testing.T, config, included string) DiscoverOptions {
	opts := hostWithFiles(t, map[string]string{
		"/etc/dovecot/dovecot.conf":  config,
		"/etc/dovecot/conf.d/a.conf": included,
	})
	opts.Doveconf = fakeCommand(t, "exit 89")
	return opts
}

func TestOnlyTopLevelDovecotLogsApply(t *testing.T) {
	const own, other, partial = "files=[/srv/own.log]", "other=[/srv/own.log]", " partial"

	for _, tt := range []struct {
		name, config, included string
		want                   string
	}{
		{"section", "protocol lda {\n  log_path = /srv/own.log\n}", "", other},
		{"nested section", "protocol lda {\n  plugin {\n  }\n  info_log_path = /srv/own.log\n}", "", other},
		{"one-line section", "protocol lda { log_path = /srv/own.log }", "", other},
		{"include in a section", "protocol lda {\n  !include conf.d/*.conf\n}", "log_path = /srv/own.log", other},
		{"file that is not included", "protocols = imap", "log_path = /srv/own.log", ""},
		{"overridden", "log_path = /srv/own.log\n!include conf.d/*.conf", "log_path = syslog", ""},
		{"continued line", "login_greeting = a \\\n  log_path = /srv/own.log", "", ""},

		{"after a section", "protocol lda {\n  log_path = /a\n}\nlog_path=/srv/own.log", "", own + " other=[/a]"},
		{"after a one-line section", "protocol lda { mail_plugins = sieve }\nlog_path = /srv/own.log", "", own},
		{"braces in text", "a = %{user} {\n# b {\nmailbox \"{#\" { # {\n}\nlog_path = /srv/own.log", "", own},
		{"quoted", `log_path = "/srv/own.log" # logins`, "", own},
		{"list of 2.4", "mail_plugins {\n  quota = yes\n}\n!include_try conf.d/a.conf", "log_path = /srv/own.log", own},
		{"absolute include", "!include /none\n!include /etc/dovecot/conf.d/a.conf", "log_path = /srv/own.log", own},
		{"include of itself", "!include dovecot.conf\nlog_path = /srv/own.log", "", own},

		{"logins in syslog", "log_path = /srv/own.log\ninfo_log_path = syslog", "", own + partial},
		{"errors in syslog", "info_log_path = /srv/own.log", "", own + partial},
	} {
		got := summarizeLogSetting(t, hostWithDovecotFiles(t, tt.config, tt.included), maillog.Dovecot)
		if got != tt.want {
			t.Errorf("%s: got %q, want %q", tt.name, got, tt.want)
		}
	}
}

func TestDovecotProxiesInConfigFiles(t *testing.T) {
	const (
		first   = "login_trusted_networks = 192.0.2.1\n"
		include = "!include conf.d/*.conf\n"
	)

	for _, tt := range []struct {
		name, config, included string
		want                   string // the last byte of each address
	}{
		{"absolute include", "!include_try /etc/dovecot/conf.d/a.conf", first, "1"},
		{"file that is not included", "protocols = imap", first, ""},
		{"comments", "#" + first + "haproxy_trusted_networks = 192.0.2.2 # 192.0.2.3", "", "2"},
		{"continued comment", "# a \\\n" + first, "", "1"},
		{"carriage returns", "login_trusted_networks = 192.0.2.1 \\\r\n 192.0.2.2\r\n", "", "1 2"},
		{"overridden", first + include, "login_trusted_networks = 192.0.2.2", "2"},
		{"extended", first + include, "login_trusted_networks = $login_trusted_networks 192.0.2.2", "1 2"},
		{"extended in 2.4", first + include, "login_trusted_networks = $SET:login_trusted_networks 192.0.2.2", "1 2"},
		{"section", first + "protocol imap {\n" + include + "}", "  login_trusted_networks = '192.0.2.2'", "1 2"},
		{"list of 2.4", "login_trusted_networks {\n 192.0.2.1 = yes # }\n 192.0.2.2 = yes\n}", "", "1 2"},
	} {
		proxies, err := QueryProxies(t.Context(), hostWithDovecotFiles(t, tt.config, tt.included))
		must(t, err)

		var got []string
		for _, proxy := range proxies.Trusted {
			got = append(got, fmt.Sprint(proxy.Prefix.Addr().As4()[3]))
		}
		if !slices.Equal(got, strings.Fields(tt.want)) || len(proxies.Notes) > 0 {
			t.Errorf("%s: got %q with the notes %q, want %q without notes", tt.name, got, proxies.Notes, tt.want)
		}
	}
}

func TestOversizedDovecotConfigHasANote(t *testing.T) {
	for name, config := range map[string]string{
		"includes":  strings.Repeat("!include *.conf\n", 100),
		"variables": "a = b\n" + strings.Repeat("a = $a $a\n", 100),
	} {
		proxies, err := QueryProxies(t.Context(), hostWithDovecotFiles(t, config, ""))
		must(t, err)
		if len(proxies.Notes) != 1 || !strings.Contains(proxies.Notes[0], "ignoring a part of the Dovecot config") {
			t.Errorf("%s: got the notes %q, want one about the limit", name, proxies.Notes)
		}
	}
}
