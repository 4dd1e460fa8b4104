package discover

import (
	"strings"
	"testing"
	"time"
)

func TestAdvisedSettingReadsEachLogOnce(t *testing.T) {
	for _, tt := range []struct {
		path, text string // a second log
		unit       string // a second unit
		want       string
	}{
		{"/var/log/syslog", postfixLine, "cron.service", "{file: /var/log/mail.log}"},
		{"/var/log/syslog", postfixLine, "dovecot.service", "{file: /var/log/mail.log}, {journal: dovecot.service}"},
		{"/var/log/syslog", postfixLine + "\n" + dovecotSyslogLine, "", "{file: /var/log/syslog}"},
		{"/var/log/messages", dovecotSyslogLine, "", "{file: /var/log/mail.log}, {file: /var/log/messages}"},
		{"/var/log/exim4/mainlog", "text", "", "{file: /var/log/exim4/mainlog}, {file: /var/log/mail.log}"},
	} {
		h := newMailHost(t)
		h.fakeJournal(time.Now(), "postfix.service", tt.unit)
		h.writeFile("/var/log/mail.log", justNow, postfixLine)
		h.writeFile(tt.path, justNow, tt.text)

		got := strings.ReplaceAll(settingWithFiles(t.Context(), h.opts), h.opts.Root, "")
		if want := "logs: [" + tt.want + "]"; got != want {
			t.Errorf("settingWithFiles = %q, want %q", got, want)
		}
	}
}

// If Exim's setting is unknown, a file at its default path is found although Exim no longer writes it.
func TestEximThatLogsOnlyToSyslogIsNotReported(t *testing.T) {
	h := newMailHost(t)
	h.writeFile("/var/log/exim4/mainlog", 30*24*time.Hour, eximLine)
	h.writeFile("/var/log/mail.log", justNow, "Dec 10 08:00:00 mx1 exim[70]: "+eximLine)

	found, err := Logs(t.Context(), h.opts)
	must(t, err)
	if len(found.Warnings) > 0 {
		t.Errorf("Warnings = %q, want none", found.Warnings)
	}
}
