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

// Dovecot has a syslog facility that only the catch-all file receives.
func TestOverlappingFilesAreReported(t *testing.T) {
	h := newMailHost(t)
	h.writeFile("/var/log/mail.log", justNow, postfixLine)
	h.writeFile("/var/log/syslog", justNow, postfixLine, dovecotSyslogLine)

	both := []wantLog{{"file:/var/log/mail.log", "Postfix"}, {"file:/var/log/syslog", "Dovecot"}}
	got := h.wantDiscovered(both, noneSkipped).Warnings
	want := "`logs: [{file: " + h.opts.Root + "/var/log/syslog}]`"
	if len(got) != 1 || !strings.Contains(got[0], want) {
		t.Errorf("Warnings = %q, want one that advises %s", got, want)
	}
}
