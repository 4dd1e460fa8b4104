package mtaconf

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// containerWithFiles returns options for a Postfix in a container, whose config is in /p.
func containerWithFiles(t *testing.T, files map[string]string) DiscoverOptions {
	files["/p/master.cf"] = ""
	snapshot, err := ReadSnapshot("/p", func(path string) ([]byte, error) {
		if text, ok := files[path]; ok {
			return []byte(text), nil
		}
		return nil, os.ErrNotExist
	})
	must(t, err)
	return DiscoverOptions{Container: snapshot}
}

func matchesForeignDomain(settings maillog.ServerSettings) bool {
	matches := func(p *regexp.Regexp) bool { return p.MatchString("Foreign.com") }
	return slices.ContainsFunc(settings.DomainPatterns, matches)
}

func TestDomainPatternsOfPostfix(t *testing.T) {
	for _, tt := range []struct {
		setting, table string
		want           bool
	}{
		{"mydestination = regexp:/p/table", "/.*/ OK", true},
		{"virtual_alias_maps = mysql:/p/sql.cf, proxy:pcre:/p/table", "# all\n|^foreign\\.|i\n anna", true},
		{"mydestination = regexp:/p/table", `!/\.test$/ OK`, true},
		{"mydestination = regexp:/p/table", "if !/^owner-/\n/./ OK\nendif", true},
		{"mydestination = regexp:/p/table", "if /@/\nif /a/\nendif\nendif\n/./ OK", true},
		{"mydestination = pcre:/p/table", `/^(?!test)/ OK`, true},
		{"mydestination = regexp:/p/missing", "", true},
		{"virtual_mailbox_domains = static:all", "", true},
		{"mydestination = regexp:/p/table", `/^example\.org$/ OK`, false},
		{"virtual_alias_maps = pcre:/p/table", "/^(?!x)(.*)@example\\.org$/ anna\n/^a\\/b@/ anna", false},
		{"virtual_alias_maps = regexp:/p/table", "if /@example\\.org$/\nif /a/\nendif\n/.*/ anna\nendif", false},
		{"virtual_mailbox_domains = mysql:/p/sql.cf", "", false},
	} {
		opts := containerWithFiles(t, map[string]string{"/p/main.cf": tt.setting, "/p/table": tt.table})
		if got := matchesForeignDomain(ServerSettings(t.Context(), opts)); got != tt.want {
			t.Errorf("%s with %q: got %t, want %t", tt.setting, tt.table, got, tt.want)
		}
	}
}

func TestDomainPatternsOfOtherServers(t *testing.T) {
	const exim = "/etc/exim.conf:domainlist all = *\ndomainlist local_domains = "
	for config, want := range map[string]bool{
		exim + "+all":                   true,
		exim + "@mx_primary":            true,
		exim + `\N^\S+$\N`:              true,
		exim + "*.com":                  true,
		exim + "nwildlsearch;/etc/keys": true,
		exim + `example.org : *.example.org : ^example\.net$ : mysql;SELECT 1`: false,

		"/etc/smtpd.conf:match from any for any action local":                 true,
		`/etc/smtpd.conf:match from any for domain "*" action local`:          true,
		"/etc/smtpd.conf:match from any auth for any action relay":            false,
		"/etc/smtpd.conf:match from any for any rcpt-to <users> action local": false,

		"/etc/mail/sendmail.cf:Kbestmx bestmx": true,
		"/etc/mail/sendmail.cf:Cwexample.org":  false,
	} {
		path, text, _ := strings.Cut(config, ":")
		opts := hostWithFiles(t, map[string]string{path: text, "/etc/keys": "^.*$: all"})
		if got := matchesForeignDomain(ServerSettings(t.Context(), opts)); got != want {
			t.Errorf("%q: got %t, want %t", config, got, want)
		}
	}
}

func TestLogShowsRelayDomains(t *testing.T) {
	const inSQL = "relay_domains = mysql:/p/sql.cf\n"
	for config, want := range map[string]bool{
		inSQL:                            true,
		inSQL + "relayhost = [10.0.0.9]": false,
		inSQL + "default_transport = smtp:[10.0.0.9]": false,
		"relay_domains = example.org":                 false,
	} {
		opts := containerWithFiles(t, map[string]string{"/p/main.cf": config})
		if got := ServerSettings(t.Context(), opts).LogShowsRelayDomains; got != want {
			t.Errorf("%q: got %t, want %t", config, got, want)
		}
	}
}
