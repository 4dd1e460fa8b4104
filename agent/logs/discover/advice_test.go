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

// Syslog's file is selected for Dovecot. Only Exim's setting shows whether Exim's lines in it are old.
func TestEximLogThatSyslogRepeatsIsReported(t *testing.T) {
	const eximSyslogLine = "Dec 10 08:00:00 mx1 exim[70]: " + eximLine

	for _, tt := range []struct {
		setting, syslogLine string
		hasJournal          bool
		want                string // the advised logs; empty for no warning
	}{
		{"syslog : ROOT/syslog/%slog", eximSyslogLine, false, "{file: /var/log/mail.log}"},
		{"ROOT/syslog/%slog-%D:syslog", eximSyslogLine, false, "{file: /var/log/mail.log}"},
		{
			"syslog : ROOT/syslog/%slog", eximSyslogLine, true,
			"{file: /syslog/mainlog}, {file: /syslog/rejectlog}, {journal: dovecot.service}",
		},
		{"syslog : ROOT/syslog/%slog", cronLine, false, ""}, // Exim has another facility
		{"ROOT/syslog/%slog", eximSyslogLine, false, ""},
		{"ROOT/syslog/%slog", eximSyslogLine, true, ""},
	} {
		h := newMailHost(t)
		setting := strings.Replace(tt.setting, "ROOT", h.opts.Root, 1)
		h.opts.Exim = []string{h.commandPrinting("log_file_path = " + setting)}
		h.writeFile("/syslog/mainlog", justNow, eximLine)
		h.writeFile("/syslog/rejectlog", justNow, eximLine)
		h.writeFile("/var/log/mail.log", justNow, tt.syslogLine, dovecotSyslogLine)
		if tt.hasJournal {
			h.fakeJournal(time.Now(), "exim4.service", "dovecot.service")
		}

		found, err := Logs(t.Context(), h.opts)
		must(t, err)

		got := strings.ReplaceAll(strings.Join(found.Warnings, "\n"), h.opts.Root, "")
		if tt.want == "" && got != "" {
			t.Errorf("%s: Warnings = %q, want none", tt.setting, got)
		}
		if tt.want != "" && strings.Count(got, "`logs: ["+tt.want+"]`") != 1 {
			t.Errorf("%s: Warnings = %q, want one that advises %s", tt.setting, got, tt.want)
		}
	}
}

// If Exim cannot be run, a file at its default path is found although Exim no longer writes it.
func TestEximThatLogsOnlyToSyslogIsNotReported(t *testing.T) {
	h := newMailHost(t)
	h.writeFile("/etc/exim4/exim4.conf", justNow, "log_file_path = syslog")
	h.writeFile("/var/log/exim4/mainlog", 30*24*time.Hour, eximLine)
	h.writeFile("/var/log/mail.log", justNow, "Dec 10 08:00:00 mx1 exim[70]: "+eximLine)

	found, err := Logs(t.Context(), h.opts)
	must(t, err)
	if len(found.Warnings) > 0 {
		t.Errorf("Warnings = %q, want none", found.Warnings)
	}
}
