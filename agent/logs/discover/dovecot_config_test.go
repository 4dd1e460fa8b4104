package discover

import (
	"strings"
	"testing"
)

func TestOnlyTopLevelDovecotSettingsApply(t *testing.T) {
	const syslog, own = "file:/var/log/mail.log", "file:/srv/own.log"

	for _, tt := range []struct {
		name, config, included string
		want                   string
	}{
		{"section", "protocol lda {\n  log_path = /srv/own.log\n}", "", syslog},
		{"section with a default path", "protocol lda {\n  log_path = /var/log/dovecot-info.log\n}", "", syslog},
		{"nested section", "protocol lda {\n  plugin {\n  }\n  info_log_path = /srv/own.log\n}", "", syslog},
		{"one-line section", "protocol lda { log_path = /var/log/dovecot-info.log }", "", syslog},
		{"include in a section", "protocol lda {\n  !include conf.d/*.conf\n}", "log_path = /srv/own.log", syslog},
		{"file that is not included", "protocols = imap", "log_path = /srv/own.log", syslog},
		{"overridden", "log_path = /srv/own.log\n!include conf.d/*.conf", "log_path = syslog", syslog},
		{"continued line", "login_greeting = a \\\n  log_path = /srv/own.log", "", syslog},

		{"after a section", "protocol lda {\n  log_path = /srv/lda.log\n}\nlog_path=/srv/own.log", "", own},
		{"after a one-line section", "protocol lda { mail_plugins = sieve }\nlog_path = /srv/own.log", "", own},
		{"braces in text", "a = %{user} {\n# b {\nmailbox \"{#\" { # {\n}\nlog_path = /srv/own.log", "", own},
		{"quoted", `log_path = "/srv/own.log" # logins`, "", own},
		{"list of 2.4", "mail_plugins {\n  quota = yes\n}\n!include_try conf.d/a.conf", "log_path = /srv/own.log", own},
		{"absolute include", "!include /none\n!include /etc/dovecot/conf.d/a.conf", "log_path = /srv/own.log", own},
		{"include of itself", "!include dovecot.conf\nlog_path = /srv/own.log", "", own},

		{"logins in syslog", "log_path = /srv/own.log\ninfo_log_path = syslog", "", own + " " + syslog},
		{"errors in syslog", "info_log_path = /srv/own.log", "", own + " " + syslog},
	} {
		h := newMailHost(t)
		h.writeFile("/etc/dovecot/dovecot.conf", justNow, tt.config)
		h.writeFile("/etc/dovecot/conf.d/a.conf", justNow, tt.included)
		h.writeFile("/var/log/mail.log", justNow, dovecotSyslogLine)
		if strings.Contains(tt.config, "dovecot-info.log") {
			h.writeFile("/var/log/dovecot-info.log", justNow, "Dec 10 08:00:00 lda(anna): Info: saved mail to INBOX")
		}

		if got := h.names(h.search().Inputs); got != tt.want {
			t.Errorf("%s: selected %q, want %q", tt.name, got, tt.want)
		}
	}
}
