package check

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/logs/discover"
	"github.com/mxshield/mxshield/agent/logs/logtest"
	"github.com/mxshield/mxshield/agent/logs/mtaconf"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

func TestForgeryByKindOfLog(t *testing.T) {
	dir := t.TempDir()
	setgid := filepath.Join(dir, "postlog")
	if err := errors.Join(os.WriteFile(setgid, nil, 0o755), os.Chmod(setgid, fs.ModeSetgid|0o755)); err != nil {
		t.Fatal(err)
	}

	postconf := logtest.FakeCommand(t,
		`case "$*" in *maillog_file*) echo maillog_file = /srv/postfix.log; echo command_directory = `+dir+`;; esac`)
	found, err := discover.Logs(t.Context(), discover.Options{
		DiscoverOptions: mtaconf.DiscoverOptions{Root: dir, Postconf: postconf, Doveconf: "/none", Exim: []string{}},
		Journalctl:      []string{"/none"},
	})
	if err != nil {
		t.Fatal(err)
	}
	f := forgeryCheck{found: found}
	f.found.Inputs = []discover.Log{{File: "/var/log/mail.info"}}

	for _, tt := range []struct {
		log  config.Log
		want string
	}{
		{config.Log{Journal: "mail"}, cannotForge},
		{config.Log{Syslog: "127.0.0.1:5514", Network: "udp"}, "UDP port"},
		{config.Log{Syslog: "/run/mxshield/log", Network: "unixgram"}, "if a syslog daemon forwards"},
		{config.Log{File: "/var/log/mail.log"}, "through syslog"},
		{config.Log{File: "/var/log/mail.info"}, useDirectLog},
		{config.Log{File: "/srv/postfix.log"}, "chmod g-s " + setgid},
		{config.Log{File: "/srv/other/*.log"}, "if syslog writes it"},
		{config.Log{File: "/srv/php.log", MTA: maillog.PHP}, "cannot get a client blocked"},
	} {
		if got := f.describe(t.Context(), tt.log); len(got) != 1 || !strings.Contains(got[0], tt.want) {
			t.Errorf("describe(%+v) = %q, want one line with %q", tt.log, got, tt.want)
		}
	}

	if err := os.Chmod(setgid, 0o755); err != nil {
		t.Fatal(err)
	}
	if got := f.describe(t.Context(), config.Log{File: "/srv/postfix.log"}); !slices.Equal(got, []string{cannotForge}) {
		t.Errorf("describe(maillog_file) with a plain postlog = %q, want %q", got, cannotForge)
	}
}
