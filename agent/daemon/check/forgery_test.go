package check

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/logs/discover"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

func TestForgeryByKindOfLog(t *testing.T) {
	dir := t.TempDir()
	plain, setgid := filepath.Join(dir, "plain"), filepath.Join(dir, "setgid")
	err := errors.Join(os.WriteFile(plain, nil, 0o755), os.WriteFile(setgid, nil, 0o755),
		os.Chmod(setgid, fs.ModeSetgid|0o755))
	if err != nil {
		t.Fatal(err)
	}
	f := forgeryCheck{postlogByFile: map[string]string{"/var/log/maillog": plain, "/srv/postfix.log": setgid}}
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
		{config.Log{File: "/var/log/maillog"}, cannotForge},
		{config.Log{File: "/srv/postfix.log"}, "chmod g-s " + setgid},
		{config.Log{File: "/srv/other/*.log"}, "if syslog writes it"},
		{config.Log{File: "/srv/php.log", MTA: maillog.PHP}, "cannot get a client blocked"},
	} {
		if got := f.describe(t.Context(), tt.log); len(got) != 1 || !strings.Contains(got[0], tt.want) {
			t.Errorf("describe(%+v) = %q, want one line with %q", tt.log, got, tt.want)
		}
	}
}
