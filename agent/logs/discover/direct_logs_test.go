package discover

import (
	"testing"

	"github.com/mxshield/mxshield/agent/logs/logtest"
)

func TestDovecotSettingsSelectLogs(t *testing.T) {
	const syslog, own = "file:/var/log/mail.log", "file:/srv/own.log"

	for _, tt := range []struct{ name, config, want string }{
		{"own file", "log_path = /srv/own.log", own},
		{"logins in syslog", "log_path = /srv/own.log\ninfo_log_path = syslog", own + " " + syslog},
		{"section with a default path", "protocol lda {\n  log_path = /var/log/dovecot-info.log\n}", syslog},
	} {
		h := newMailHost(t)
		h.writeFile("/etc/dovecot/dovecot.conf", justNow, tt.config)
		h.writeFile("/var/log/mail.log", justNow, dovecotSyslogLine)
		h.writeFile("/var/log/dovecot-info.log", justNow, "Dec 10 08:00:00 lda(anna): Info: saved mail to INBOX")

		if got := h.names(h.search().Inputs); got != tt.want {
			t.Errorf("%s: selected %q, want %q", tt.name, got, tt.want)
		}
	}
}

func TestSyslogIsReadBesideTheFileOfOnePostfixInstance(t *testing.T) {
	h := newMailHost(t)
	h.writeFile("/var/log/mail.log", justNow, postfixLine)
	h.opts.Postconf = logtest.FakeCommand(t, `case "$*" in
		*multi_instance_directories) echo /etc/postfix-in;;
		-c*maillog_file*) echo multi_instance_enable = yes; echo maillog_file = /srv/in.log;;
		esac`)

	want := []wantLog{{"file:/srv/in.log", "maillog_file"}, {"file:/var/log/mail.log", "Postfix"}}
	h.wantDiscovered(want, noneSkipped)
}
