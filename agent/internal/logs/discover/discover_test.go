package discover

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/logs/journal"
	"github.com/mxshield/mxshield/agent/internal/logs/logtest"
	"github.com/mxshield/mxshield/agent/internal/logs/tail"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// A mailHost simulates a host for discovery, with a directory tree of logs and fake commands.
type mailHost struct {
	t    *testing.T
	opts Options
}

func newMailHost(t *testing.T) *mailHost {
	none := filepath.Join(t.TempDir(), "none")
	return &mailHost{t, Options{
		Root:       t.TempDir(),
		Postconf:   none,
		Doveconf:   none,
		Exim:       []string{none},
		Journalctl: []string{none},
	}}
}

// writeFile writes a file with the given lines and sets its modification time to age ago.
func (h *mailHost) writeFile(path string, age time.Duration, lines ...string) {
	h.t.Helper()
	path = h.opts.underRoot(path)
	must(h.t, os.MkdirAll(filepath.Dir(path), 0o755))
	must(h.t, os.WriteFile(path, []byte(strings.Join(append(lines, ""), "\n")), 0o644))
	at := time.Now().Add(-age)
	must(h.t, os.Chtimes(path, at, at))
}

// fakeJournal installs a fake journalctl that lists the units. If last is not zero, it is reported as the time of their
// last record.
func (h *mailHost) fakeJournal(last time.Time, units ...string) {
	printRecord := ":"
	if !last.IsZero() {
		printRecord = fmt.Sprintf(`echo '{"__REALTIME_TIMESTAMP" : "%d"}'`, last.UnixMicro())
	}
	script := fmt.Sprintf(`case "$*" in *--field*) printf '%s\n';; *) %s ;; esac`,
		strings.Join(units, `\n`), printRecord)
	h.opts.Journalctl = []string{logtest.FakeCommand(h.t, script)}
}

func (h *mailHost) commandPrinting(values string) string {
	return logtest.FakeCommand(h.t, "cat <<'END'\n"+values+"\nEND")
}

// wantDiscovered runs Logs and compares the selected and skipped logs. Each expectation has the form
// "NAME|substring of the reason".
func (h *mailHost) wantDiscovered(inputs, skipped []string) Result {
	h.t.Helper()
	found, err := Logs(h.t.Context(), h.opts)
	must(h.t, err)

	var ids, skippedNames []string
	reasons := map[string]string{}
	for i, in := range found.Open(tail.FileOptions{}, tail.GlobOptions{}, journal.Options{}) {
		id := strings.Replace(in.ID(), h.opts.Root, "", 1)
		ids = append(ids, id)
		reasons[id] = found.Inputs[i].Reason
	}
	for _, l := range found.Skipped {
		what := strings.Replace(l.Name, h.opts.Root, "", 1)
		skippedNames = append(skippedNames, what)
		reasons[what] = l.Reason
	}

	compare := func(what string, got, want []string) {
		h.t.Helper()
		var names []string
		for _, expectation := range want {
			name, word, _ := strings.Cut(expectation, "|")
			names = append(names, name)
			if !strings.Contains(reasons[name], word) {
				h.t.Errorf("%s: reason %q does not contain %q", name, reasons[name], word)
			}
		}
		if !slices.Equal(got, names) {
			h.t.Errorf("%s: got %q, want %q\n%+v", what, got, names, found)
		}
	}

	compare("inputs", ids, inputs)
	compare("skipped logs", skippedNames, skipped)
	return found
}

// wantUnits checks that a journal log has all units in included, and does not have the unit excluded.
func wantUnits(t *testing.T, log Log, included []string, excluded string) {
	t.Helper()
	for _, unit := range included {
		if !slices.Contains(log.Units, unit) {
			t.Errorf("Units = %q, want %s among them", log.Units, unit)
		}
	}
	if slices.Contains(log.Units, excluded) {
		t.Errorf("Units = %q, want them without %s", log.Units, excluded)
	}
}

const (
	postfixLine       = "Dec 10 08:00:00 mx1 postfix/smtpd[71]: connect from unknown[192.0.2.1]"
	dovecotSyslogLine = "Dec 10 08:00:00 mx1 dovecot: imap-login: Login: user=<anna>, method=PLAIN, " +
		"rip=192.0.2.1, lip=192.0.2.9"
	dovecotDirectLine = "Dec 10 08:00:00 imap-login: Info: Login: user=<x dovecot: y>, method=PLAIN, " +
		"rip=192.0.2.1, lip=192.0.2.9"
	eximLine = "2026-12-10 08:00:00 1tNabc-00000000ABC-1def <= a@example.net H=mail.example.net [203.0.113.1] " +
		"P=esmtp S=3456"
	cronLine = "Dec 10 08:00:00 mx1 CRON[7]: (root) CMD (true) by postfix/smtpd[71]: dovecot: connect"
)

func TestDiscoverFindsLogsOnCommonSetups(t *testing.T) {
	const day = 24 * time.Hour

	t.Run("Debian 12: the journal alone", func(t *testing.T) {
		h := newMailHost(t)
		h.fakeJournal(time.Time{}, "postfix@-.service", "dovecot.service", "ssh.service")
		found := h.wantDiscovered([]string{"journal:mail|postfix@-.service and dovecot.service"}, nil)
		wantUnits(t, found.Inputs[0], []string{"postfix@-.service", "dovecot.service", "exim4.service"}, "ssh.service")
	})

	t.Run("Debian 11: syslog's file, and its copies", func(t *testing.T) {
		h := newMailHost(t)
		h.writeFile("/var/log/mail.log", 0, postfixLine, dovecotSyslogLine)
		h.writeFile("/var/log/mail.info", 0, postfixLine, dovecotSyslogLine)
		h.writeFile("/var/log/syslog", 0, cronLine, postfixLine, dovecotSyslogLine)
		h.fakeJournal(time.Now(), "postfix@-.service", "dovecot.service")
		found := h.wantDiscovered([]string{"file:/var/log/mail.log|Postfix and Dovecot"}, []string{
			"/var/log/mail.info|Postfix is already read from",
			"/var/log/syslog|Dovecot is already read from",
			"journal|Postfix is already read from",
		})
		if len(found.Warnings) > 0 || len(found.Notes) != 1 {
			t.Errorf("Warnings = %q, Notes = %q; want no warning and one note", found.Warnings, found.Notes)
		}
	})

	t.Run("upgraded: syslog is gone, its file is not", func(t *testing.T) {
		h := newMailHost(t)
		h.writeFile("/var/log/mail.log", 90*day, postfixLine, dovecotSyslogLine)
		h.fakeJournal(time.Time{}, "postfix@-.service", "dovecot.service")
		h.wantDiscovered([]string{"journal:mail|postfix@-.service"}, []string{"/var/log/mail.log|90 days ago"})

		h.writeFile("/var/log/mail.log", time.Hour, postfixLine)
		h.fakeJournal(time.Now(), "postfix@-.service")
		h.wantDiscovered([]string{"journal:mail|postfix@-.service"}, []string{"/var/log/mail.log|60 minutes ago"})
	})

	t.Run("a quiet host: the file is as new as the journal", func(t *testing.T) {
		h := newMailHost(t)
		h.writeFile("/var/log/mail.log", 3*day, postfixLine)
		h.fakeJournal(time.Now().Add(-3*day), "postfix@-.service")
		h.wantDiscovered([]string{"file:/var/log/mail.log"}, []string{"journal"})
	})

	t.Run("Postfix by syslog, Dovecot only in the journal", func(t *testing.T) {
		h := newMailHost(t)
		h.writeFile("/var/log/maillog", 0, postfixLine)
		h.fakeJournal(time.Now(), "postfix.service", "dovecot.service")
		found := h.wantDiscovered([]string{"file:/var/log/maillog|Postfix", "journal:mail|dovecot.service"},
			[]string{"journal|Postfix"})
		wantUnits(t, found.Inputs[1], []string{"dovecot.service"}, "postfix.service")
	})

	t.Run("cPanel", func(t *testing.T) {
		h := newMailHost(t)
		h.writeFile("/var/log/exim_mainlog", 0, eximLine)
		h.writeFile("/var/log/exim_rejectlog", 0, eximLine)
		h.writeFile("/var/log/maillog", 0, dovecotSyslogLine)
		h.wantDiscovered([]string{
			"file:/var/log/exim_mainlog|Exim",
			"file:/var/log/exim_rejectlog",
			"file:/var/log/maillog|Dovecot",
		}, nil)
	})

	t.Run("iRedMail: syslog has a file for each service", func(t *testing.T) {
		h := newMailHost(t)
		h.opts.Doveconf = h.commandPrinting("syslog\n")
		h.writeFile("/var/log/maillog", 0, postfixLine)
		h.writeFile("/var/log/dovecot/dovecot.log", 0,
			"Dec 10 08:00:00 mx1 dovecot: master: Dovecot v2.3.21 starting up")
		h.writeFile("/var/log/dovecot/imap.log", 0, dovecotSyslogLine)

		all := []string{
			"file:/var/log/maillog|Postfix",
			"file:/var/log/dovecot/dovecot.log|Dovecot",
			"file:/var/log/dovecot/imap.log|Dovecot",
		}
		h.wantDiscovered(all, nil)

		h.opts.Doveconf = "no-such-doveconf"
		h.wantDiscovered(all, nil)

		h.writeFile("/var/log/dovecot/dovecot.log", 0) // the file is empty right after a rotation
		h.wantDiscovered([]string{all[1], all[0], all[2]}, nil)

		h.writeFile("/var/log/dovecot/dovecot.log", 0, dovecotDirectLine) // this makes imap.log obsolete
		h.wantDiscovered([]string{all[1], all[0]}, []string{"/var/log/dovecot/imap.log|Dovecot is already read from"})
	})

	t.Run("paths from the mail servers' programs", func(t *testing.T) {
		h := newMailHost(t)
		log := func(name string) string { return h.opts.underRoot("/srv/log/" + name) }
		h.writeFile("/srv/log/rejectlog-20261210", 0, eximLine)
		h.writeFile("/var/log/dovecot.log", 0, dovecotSyslogLine)
		h.opts.Postconf = logtest.FakeCommand(t, `[ "$*" = "-x -h maillog_file" ] && echo `+log("postfix.log"))
		exim := `[ "$*" = "-bP log_file_path" ] && echo 'log_file_path = syslog : ` + log("%slog-%D") + `'`
		h.opts.Exim = []string{"no-such-exim", logtest.FakeCommand(t, exim)}
		doveconf := `[ "$*" = "-h log_path info_log_path" ] && printf '/dev/stderr\n` + log("dovecot-info.log") + `\n'`
		h.opts.Doveconf = logtest.FakeCommand(t, doveconf)

		h.wantDiscovered([]string{
			"file:/srv/log/postfix.log|maillog_file",
			"file:/srv/log/mainlog-*|log_file_path",
			"file:/srv/log/rejectlog-*",
			"file:/srv/log/dovecot-info.log|log_path",
		}, []string{"/var/log/dovecot.log|Dovecot is already read from"})
	})

	t.Run("Dovecot uses syslog now, its own file is old", func(t *testing.T) {
		h := newMailHost(t)
		h.opts.Doveconf = h.commandPrinting("syslog\n")
		h.writeFile("/var/log/dovecot.log", 0, dovecotSyslogLine)
		h.writeFile("/var/log/mail.log", 0, dovecotSyslogLine)
		h.wantDiscovered([]string{"file:/var/log/mail.log"},
			[]string{"/var/log/dovecot.log|Dovecot is already read from"})

		h.opts.Doveconf = "no-such-doveconf"
		h.writeFile("/var/log/dovecot.log", 30*day, dovecotDirectLine)
		h.wantDiscovered([]string{"file:/var/log/mail.log"}, []string{"/var/log/dovecot.log|not written recently"})
	})

	t.Run("Dovecot's config, without doveconf", func(t *testing.T) {
		h := newMailHost(t)
		h.writeFile("/etc/dovecot/conf.d/10-logging.conf", 0,
			"# log_path = /no", "log_path = syslog", "  info_log_path = /srv/imap.log # logins")
		h.wantDiscovered([]string{"file:/srv/imap.log|Dovecot"}, nil)
	})

	t.Run("Exim's config, if Exim cannot run", func(t *testing.T) {
		h := newMailHost(t)
		h.opts.Exim = []string{logtest.FakeCommand(t, "exit 1")}
		h.writeFile("/etc/exim/exim.conf", 0, "# log_file_path = /no/%slog", "log_file_path = /srv/%s.log:syslog")
		h.wantDiscovered([]string{"file:/srv/main.log|Exim"}, nil)

		h.writeFile("/etc/exim/exim.conf", 0, "log_file_path = MACRO")
		h.writeFile("/var/log/exim/main.log", 0, eximLine)
		h.wantDiscovered([]string{"file:/var/log/exim/main.log|Exim"}, nil)
	})

	t.Run("Alpine: one file for everything", func(t *testing.T) {
		h := newMailHost(t)
		h.writeFile("/var/log/messages", 0, cronLine,
			"Dec 10 08:00:00 mx1 mail.info postfix/smtpd[71]: connect from unknown[192.0.2.1]")
		h.wantDiscovered([]string{"file:/var/log/messages|Postfix"}, nil)
	})

	t.Run("just rotated", func(t *testing.T) {
		h := newMailHost(t)
		h.writeFile("/var/log/mail.log", 0)
		h.writeFile("/var/log/mail.log.1", time.Hour, postfixLine)
		h.wantDiscovered([]string{"file:/var/log/mail.log|Postfix"}, nil)
	})

	t.Run("nothing yet", func(t *testing.T) {
		h := newMailHost(t)
		h.wantDiscovered([]string{"file:/var/log/mail.log|no mail log or systemd journal"}, nil)

		h.writeFile("/var/log/mail.log", 0, cronLine)
		h.wantDiscovered([]string{"file:/var/log/mail.log|no mail log or systemd journal"},
			[]string{"/var/log/mail.log|no mail server lines"})

		h.fakeJournal(time.Time{}, "ssh.service")
		h.wantDiscovered([]string{"journal:mail|logged to the journal yet"},
			[]string{"/var/log/mail.log|no mail server lines"})
	})

	t.Run("programs that fail", func(t *testing.T) {
		h := newMailHost(t)
		h.opts.Postconf = logtest.FakeCommand(t, "echo broken main.cf >&2; exit 1")
		h.opts.Journalctl = []string{logtest.FakeCommand(t, "echo no >&2; exit 1")}
		must(t, os.MkdirAll(h.opts.underRoot("/run/systemd/journal"), 0o755))
		warnings := h.wantDiscovered([]string{"journal:mail"}, nil).Warnings
		if !slices.EqualFunc(warnings, []string{"broken main.cf", "journal"}, strings.Contains) {
			t.Errorf("Warnings = %q, want one about main.cf and one about the journal", warnings)
		}

		h.opts.Postconf = h.commandPrinting("relative")
		warnings = h.wantDiscovered([]string{"journal:mail"}, nil).Warnings
		logtest.WantContains(t, "first warning", warnings[0], "not an absolute path")
	})
}

func TestFormatPorts(t *testing.T) {
	for want, ports := range map[string][]string{"port 25": {"25"}, "ports 25, 465 and 587": {"25", "465", "587"}} {
		if got := formatPorts(ports); got != want {
			t.Errorf("formatPorts(%q) = %q, want %q", ports, got, want)
		}
	}
}
