package mtaconf

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// summarizeLogSetting returns the fields of a server's LogSetting that are set, and a word for each error.
func summarizeLogSetting(t *testing.T, opts DiscoverOptions, server maillog.MTA) string {
	settings, errs := LogSettings(t.Context(), opts)
	s := settings[slices.IndexFunc(settings, func(s LogSetting) bool { return s.Server == server })]

	var words []string
	add := func(isSet bool, word string) {
		if isSet {
			words = append(words, word)
		}
	}
	add(len(s.Files) > 0, fmt.Sprint("files=", s.Files))
	add(len(s.Files) == 0 && s.IsKnown, "no-files")
	add(len(s.OtherFiles) > 0, fmt.Sprint("other=", s.OtherFiles))
	add(s.IsCopiedToSyslog, "copied")
	add(s.IsPartial, "partial")
	add(s.WritesRejectLog != nil && *s.WritesRejectLog, "reject-log")
	add(s.WritesRejectLog != nil && !*s.WritesRejectLog, "no-reject-log")
	add(len(errs) > 0, "error")
	return strings.Join(words, " ")
}

func TestEximLogsInConfigFile(t *testing.T) {
	const path, own = "log_file_path = /srv/%slog\n", "files=[/srv/mainlog]"

	for _, tt := range []struct{ name, config, want string }{
		{"not set", "smtp_accept_max = 20", ""},
		{"macro", "DIR = /srv\nlog_file_path = DIR/%slog", own},
		{"undefined macro", "log_file_path = LOGS", ""},
		{"conditional", ".ifdef TEST\nlog_file_path = /test/%slog\n.else\n" + path + ".endif", own},
		{"include", ".include site.conf", own},
		{"quoted and continued", "log_file_path = \"/srv/%slog : \\\n  syslog\"", own + " copied"},
		{"date", "log_file_path = /srv/%s-%D", "files=[/srv/main-*]"},
		{"only syslog", "log_file_path = syslog", "no-files copied"},
		{"compiled-in path", "log_file_path = : syslog", "copied"},

		{"reject log", path + "write_rejectlog = yes", own + " reject-log"},
		{"negated reject log", path + "no_write_rejectlog", own + " no-reject-log"},
		{"false reject log", path + "write_rejectlog = false", own + " no-reject-log"},
	} {
		opts := hostWithFiles(t, map[string]string{"/etc/exim4/exim4.conf": tt.config, "/etc/exim4/site.conf": path})
		if got := summarizeLogSetting(t, opts, maillog.Exim); got != tt.want {
			t.Errorf("%s: got %q, want %q", tt.name, got, tt.want)
		}
	}
}

func TestLogsOfPostfixInstances(t *testing.T) {
	const enabled, own = "echo multi_instance_enable = yes; ", "echo maillog_file = /srv/own.log"

	for _, tt := range []struct {
		name        string
		first, next string // the commands that print the main.cf of each instance
		want        string
	}{
		{"two files", own, enabled + "echo maillog_file = /srv/in.log", "files=[/srv/own.log /srv/in.log]"},
		{"the first uses syslog", ":", enabled + own, "files=[/srv/own.log] partial"},
		{"the next uses stdout", own, enabled + "echo maillog_file = /dev/stdout", "files=[/srv/own.log] partial"},
		{"enabled in capitals", ":", "echo multi_instance_enable = YES; " + own, "files=[/srv/own.log] partial"},
		{"the next is disabled", own, ":", "files=[/srv/own.log]"},
		{"the next fails", own, "exit 1", "files=[/srv/own.log] partial error"},
	} {
		// The queries for master.cf fail, as they do if that file is unreadable.
		opts := hostWithFiles(t, nil)
		opts.Postconf = fakeCommand(t, `case "$*" in
			*multi_instance_directories) echo /etc/postfix-in;;
			-c*maillog_file*) `+tt.next+`;;
			*maillog_file*) `+tt.first+`;;
			*) exit 1;;
			esac`)
		if got := summarizeLogSetting(t, opts, maillog.Postfix); got != tt.want {
			t.Errorf("%s: got %q, want %q", tt.name, got, tt.want)
		}
	}
}

func TestEximOutsideThePathStillNamesItsLog(t *testing.T) {
	t.Setenv("PATH", t.TempDir())
	opts := DiscoverOptions{Root: t.TempDir()}
	writeUnderRoot(t, opts.Root, "/etc/exim4/exim4.conf", "log_file_path = /var/log/mx/%slog\n")

	if got := summarizeLogSetting(t, opts, maillog.Exim); strings.Contains(got, "/var/log/mx/") {
		t.Errorf("the config of an uninstalled Exim gives %q, want no log", got)
	}

	writeUnderRoot(t, opts.Root, "/usr/sbin/exim4", "")
	if got := summarizeLogSetting(t, opts, maillog.Exim); !strings.Contains(got, "/var/log/mx/mainlog") {
		t.Errorf("the config of an installed Exim gives %q, want its main log", got)
	}
}
