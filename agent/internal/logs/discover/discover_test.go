package discover

import (
	"cmp"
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
func (w *mailHost) writeFile(path string, age time.Duration, lines ...string) {
	w.t.Helper()
	path = w.opts.underRoot(path)
	must(w.t, os.MkdirAll(filepath.Dir(path), 0o755))
	must(w.t, os.WriteFile(path, []byte(strings.Join(append(lines, ""), "\n")), 0o644))
	at := time.Now().Add(-age)
	must(w.t, os.Chtimes(path, at, at))
}

// fakeJournal installs a fake journalctl that lists the units. If last is not zero, it is reported as the time of their
// last record.
func (w *mailHost) fakeJournal(last time.Time, units ...string) {
	record := ""
	if !last.IsZero() {
		record = fmt.Sprintf(`echo '{"__REALTIME_TIMESTAMP" : "%d"}'`, last.UnixMicro())
	}
	w.opts.Journalctl = []string{logtest.FakeCommand(w.t, fmt.Sprintf(`case "$*" in *--field*) printf '%s\n';; *) %s ;; esac`, strings.Join(units, `\n`), cmp.Or(record, ":")))}
}

func (w *mailHost) commandPrinting(values string) string {
	return logtest.FakeCommand(w.t, "cat <<'END'\n"+values+"\nEND")
}

// wantDiscovered runs Logs and compares the selected and skipped logs. Each expectation has the form
// "NAME|substring of the reason".
func (w *mailHost) wantDiscovered(inputs, left []string) Result {
	w.t.Helper()
	d, err := Logs(w.t.Context(), w.opts)
	must(w.t, err)
	var ids, out []string
	why := map[string]string{}
	for i, in := range d.Open(tail.FileOptions{}, tail.GlobOptions{}, journal.Options{}) {
		id := strings.Replace(in.ID(), w.opts.Root, "", 1)
		ids = append(ids, id)
		why[id] = d.Inputs[i].Reason
	}
	for _, l := range d.Skipped {
		what := strings.Replace(l.Name, w.opts.Root, "", 1)
		out = append(out, what)
		why[what] = l.Reason
	}
	compare := func(what string, got, want []string) {
		w.t.Helper()
		var names []string
		for _, x := range want {
			name, word, _ := strings.Cut(x, "|")
			names = append(names, name)
			if !strings.Contains(why[name], word) {
				w.t.Errorf("%s: reason %q does not contain %q", name, why[name], word)
			}
		}
		if !slices.Equal(got, names) {
			w.t.Errorf("%s: got %q, want %q\n%+v", what, got, names, d)
		}
	}
	compare("inputs", ids, inputs)
	compare("left", out, left)
	return d
}

const (
	postfixLine       = "Dec 10 08:00:00 mx1 postfix/smtpd[71]: connect from unknown[192.0.2.1]"
	dovecotSyslogLine = "Dec 10 08:00:00 mx1 dovecot: imap-login: Login: user=<anna>, method=PLAIN, rip=192.0.2.1, lip=192.0.2.9"
	dovecotDirectLine = "Dec 10 08:00:00 imap-login: Info: Login: user=<x dovecot: y>, method=PLAIN, rip=192.0.2.1, lip=192.0.2.9"
	eximLine          = "2026-12-10 08:00:00 1tNabc-00000000ABC-1def <= a@example.net H=mail.example.net [203.0.113.1] P=esmtp S=3456"
	cronLine          = "Dec 10 08:00:00 mx1 CRON[7]: (root) CMD (true) by postfix/smtpd[71]: dovecot: connect"
)

func TestDiscoverFindsLogsOnCommonSetups(t *testing.T) {
	const day = 24 * time.Hour
	t.Run("Debian 12: the journal alone", func(t *testing.T) {
		w := newMailHost(t)
		w.fakeJournal(time.Time{}, "postfix@-.service", "dovecot.service", "ssh.service")
		d := w.wantDiscovered([]string{"journal:mail|postfix@-.service and dovecot.service"}, nil)
		if u := d.Inputs[0].Units; !slices.Contains(u, "postfix@-.service") || !slices.Contains(u, "dovecot.service") || !slices.Contains(u, "exim4.service") || slices.Contains(u, "ssh.service") {
			t.Errorf("units %q", u)
		}
	})
	t.Run("Debian 11: syslog's file, and its copies", func(t *testing.T) {
		w := newMailHost(t)
		w.writeFile("/var/log/mail.log", 0, postfixLine, dovecotSyslogLine)
		w.writeFile("/var/log/mail.info", 0, postfixLine, dovecotSyslogLine)
		w.writeFile("/var/log/syslog", 0, cronLine, postfixLine, dovecotSyslogLine)
		w.fakeJournal(time.Now(), "postfix@-.service", "dovecot.service")
		d := w.wantDiscovered([]string{"file:/var/log/mail.log|Postfix and Dovecot"},
			[]string{"/var/log/mail.info|Postfix is already read from", "/var/log/syslog|Dovecot is already read from", "journal|Postfix is already read from"})
		if len(d.Warnings) > 0 || len(d.Notes) != 1 {
			t.Errorf("warnings %q, notes %q", d.Warnings, d.Notes)
		}
	})
	t.Run("upgraded: syslog is gone, its file is not", func(t *testing.T) {
		w := newMailHost(t)
		w.writeFile("/var/log/mail.log", 90*day, postfixLine, dovecotSyslogLine)
		w.fakeJournal(time.Time{}, "postfix@-.service", "dovecot.service")
		w.wantDiscovered([]string{"journal:mail|postfix@-.service"}, []string{"/var/log/mail.log|90 days ago"})
		w.writeFile("/var/log/mail.log", time.Hour, postfixLine)
		w.fakeJournal(time.Now(), "postfix@-.service")
		w.wantDiscovered([]string{"journal:mail|postfix@-.service"}, []string{"/var/log/mail.log|60 minutes ago"})
	})
	t.Run("a quiet host: the file is as new as the journal", func(t *testing.T) {
		w := newMailHost(t)
		w.writeFile("/var/log/mail.log", 3*day, postfixLine)
		w.fakeJournal(time.Now().Add(-3*day), "postfix@-.service")
		w.wantDiscovered([]string{"file:/var/log/mail.log"}, []string{"journal"})
	})
	t.Run("Postfix by syslog, Dovecot only in the journal", func(t *testing.T) {
		w := newMailHost(t)
		w.writeFile("/var/log/maillog", 0, postfixLine)
		w.fakeJournal(time.Now(), "postfix.service", "dovecot.service")
		d := w.wantDiscovered([]string{"file:/var/log/maillog|Postfix", "journal:mail|dovecot.service"}, []string{"journal|Postfix"})
		if u := d.Inputs[1].Units; slices.Contains(u, "postfix.service") || !slices.Contains(u, "dovecot.service") {
			t.Errorf("units %q", u)
		}
	})
	t.Run("cPanel", func(t *testing.T) {
		w := newMailHost(t)
		w.writeFile("/var/log/exim_mainlog", 0, eximLine)
		w.writeFile("/var/log/exim_rejectlog", 0, eximLine)
		w.writeFile("/var/log/maillog", 0, dovecotSyslogLine)
		w.wantDiscovered([]string{"file:/var/log/exim_mainlog|Exim", "file:/var/log/exim_rejectlog", "file:/var/log/maillog|Dovecot"}, nil)
	})
	t.Run("iRedMail: syslog has a file for each service", func(t *testing.T) {
		w := newMailHost(t)
		w.opts.Doveconf = w.commandPrinting("syslog\n")
		w.writeFile("/var/log/maillog", 0, postfixLine)
		w.writeFile("/var/log/dovecot/dovecot.log", 0, "Dec 10 08:00:00 mx1 dovecot: master: Dovecot v2.3.21 starting up")
		w.writeFile("/var/log/dovecot/imap.log", 0, dovecotSyslogLine)
		all := []string{"file:/var/log/maillog|Postfix", "file:/var/log/dovecot/dovecot.log|Dovecot", "file:/var/log/dovecot/imap.log|Dovecot"}
		w.wantDiscovered(all, nil)
		w.opts.Doveconf = "no-such-doveconf"
		w.wantDiscovered(all, nil)
		w.writeFile("/var/log/dovecot/dovecot.log", 0) // the file is empty right after a rotation
		w.wantDiscovered([]string{all[1], all[0], all[2]}, nil)
		w.writeFile("/var/log/dovecot/dovecot.log", 0, dovecotDirectLine) // this makes imap.log obsolete
		w.wantDiscovered([]string{all[1], all[0]}, []string{"/var/log/dovecot/imap.log|Dovecot is already read from"})
	})
	t.Run("what the programs say", func(t *testing.T) {
		w := newMailHost(t)
		log := func(name string) string { return w.opts.underRoot("/srv/log/" + name) }
		w.writeFile("/srv/log/rejectlog-20261210", 0, eximLine)
		w.writeFile("/var/log/dovecot.log", 0, dovecotSyslogLine)
		w.opts.Postconf = logtest.FakeCommand(t, `[ "$*" = "-x -h maillog_file" ] && echo `+log("postfix.log"))
		w.opts.Exim = []string{"no-such-exim", logtest.FakeCommand(t, `[ "$*" = "-bP log_file_path" ] && echo 'log_file_path = syslog : `+log("%slog-%D")+`'`)}
		w.opts.Doveconf = logtest.FakeCommand(t, `[ "$*" = "-h log_path info_log_path" ] && printf '/dev/stderr\n`+log("dovecot-info.log")+`\n'`)
		w.wantDiscovered([]string{"file:/srv/log/postfix.log|maillog_file", "file:/srv/log/mainlog-*|log_file_path", "file:/srv/log/rejectlog-*", "file:/srv/log/dovecot-info.log|log_path"},
			[]string{"/var/log/dovecot.log|Dovecot is already read from"})
	})
	t.Run("Dovecot uses syslog now, its own file is old", func(t *testing.T) {
		w := newMailHost(t)
		w.opts.Doveconf = w.commandPrinting("syslog\n")
		w.writeFile("/var/log/dovecot.log", 0, dovecotSyslogLine)
		w.writeFile("/var/log/mail.log", 0, dovecotSyslogLine)
		w.wantDiscovered([]string{"file:/var/log/mail.log"}, []string{"/var/log/dovecot.log|Dovecot is already read from"})
		w.opts.Doveconf = "no-such-doveconf"
		w.writeFile("/var/log/dovecot.log", 30*day, dovecotDirectLine)
		w.wantDiscovered([]string{"file:/var/log/mail.log"}, []string{"/var/log/dovecot.log|not written recently"})
	})
	t.Run("Dovecot's config, without doveconf", func(t *testing.T) {
		w := newMailHost(t)
		w.writeFile("/etc/dovecot/conf.d/10-logging.conf", 0, "# log_path = /no", "log_path = syslog", "  info_log_path = /srv/imap.log # logins")
		w.wantDiscovered([]string{"file:/srv/imap.log|Dovecot"}, nil)
	})
	t.Run("Exim's config, without an answer of Exim's", func(t *testing.T) {
		w := newMailHost(t)
		w.opts.Exim = []string{logtest.FakeCommand(t, "exit 1")}
		w.writeFile("/etc/exim/exim.conf", 0, "# log_file_path = /no/%slog", "log_file_path = /srv/%s.log:syslog")
		w.wantDiscovered([]string{"file:/srv/main.log|Exim"}, nil)
		w.writeFile("/etc/exim/exim.conf", 0, "log_file_path = MACRO")
		w.writeFile("/var/log/exim/main.log", 0, eximLine)
		w.wantDiscovered([]string{"file:/var/log/exim/main.log|Exim"}, nil)
	})
	t.Run("Alpine: one file for everything", func(t *testing.T) {
		w := newMailHost(t)
		w.writeFile("/var/log/messages", 0, cronLine, "Dec 10 08:00:00 mx1 mail.info postfix/smtpd[71]: connect from unknown[192.0.2.1]")
		w.wantDiscovered([]string{"file:/var/log/messages|Postfix"}, nil)
	})
	t.Run("just rotated", func(t *testing.T) {
		w := newMailHost(t)
		w.writeFile("/var/log/mail.log", 0)
		w.writeFile("/var/log/mail.log.1", time.Hour, postfixLine)
		w.wantDiscovered([]string{"file:/var/log/mail.log|Postfix"}, nil)
	})
	t.Run("nothing yet", func(t *testing.T) {
		w := newMailHost(t)
		w.wantDiscovered([]string{"file:/var/log/mail.log|no mail log or systemd journal"}, nil)
		w.writeFile("/var/log/mail.log", 0, cronLine)
		w.wantDiscovered([]string{"file:/var/log/mail.log|no mail log or systemd journal"}, []string{"/var/log/mail.log|no mail server lines"})
		w.fakeJournal(time.Time{}, "ssh.service")
		w.wantDiscovered([]string{"journal:mail|logged to the journal yet"}, []string{"/var/log/mail.log|no mail server lines"})
	})
	t.Run("programs that fail", func(t *testing.T) {
		w := newMailHost(t)
		w.opts.Postconf = logtest.FakeCommand(t, "echo broken main.cf >&2; exit 1")
		w.opts.Journalctl = []string{logtest.FakeCommand(t, "echo no >&2; exit 1")}
		must(t, os.MkdirAll(w.opts.underRoot("/run/systemd/journal"), 0o755))
		if d := w.wantDiscovered([]string{"journal:mail"}, nil); len(d.Warnings) != 2 || !strings.Contains(d.Warnings[0], "broken main.cf") || !strings.Contains(d.Warnings[1], "journal") {
			t.Errorf("warnings %q", d.Warnings)
		}
		w.opts.Postconf = w.commandPrinting("relative")
		if d := w.wantDiscovered([]string{"journal:mail"}, nil); !strings.Contains(d.Warnings[0], "not an absolute path") {
			t.Errorf("warnings %q", d.Warnings)
		}
	})
}

func TestFormatPorts(t *testing.T) {
	for want, ports := range map[string][]string{"port 25": {"25"}, "ports 25, 465 and 587": {"25", "465", "587"}} {
		if got := formatPorts(ports); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
