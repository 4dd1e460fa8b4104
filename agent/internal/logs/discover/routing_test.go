package discover

import (
	"slices"
	"testing"
	"time"
)

func TestJournalReplacesSyslogFileUnlessItLacksLines(t *testing.T) {
	const (
		rsyslog       = "/etc/rsyslog.d/site.conf"
		remote        = `input(type="imtcp" port="514" ruleset="remote")` + "\n"
		file, journal = false, true
	)
	for _, tt := range []struct {
		path, config string
		want         bool
	}{
		{rsyslog, `#input(type="imudp" port="514")`, journal},
		{rsyslog, `module(load="imudp")`, journal},
		{rsyslog, `$AddUnixListenSocket /var/spool/postfix/dev/log`, journal},
		{rsyslog, `input(type="imfile" File="/var/log/app.log" Tag="app")`, journal},
		{rsyslog, remote + `ruleset(name="remote") { if 1 then { ?PerHost } }` + "\nmail.* /var/log/mail.log", journal},
		{rsyslog, remote + `ruleset(name="remote") { if 1 then { stop } mail.* /var/log/mail.log }`, file},
		{rsyslog, "input(\r\n type=\"imudp\"\r\n port=\"514\")", file},
		{rsyslog, `module(load="imjournal")` + "\n$UDPServerRun 514", file},
		{rsyslog, `input(type="imuxsock" Socket="/srv/container/dev/log")`, file},
		{rsyslog, `input(type="imfile" File="/srv/mx2.log" Facility="mail")`, file},
		{"/etc/syslog-ng/syslog-ng.conf", `source s { system(); }; destination d { tcp("h"); };`, journal},
		{"/etc/syslog-ng/syslog-ng.conf", `source s { system(); udp(); };`, file},
		{"/etc/systemd/journald.conf", "#Storage=none", journal},
		{"/etc/systemd/journald.conf", "Storage=none", file},
		{"/etc/systemd/journald.conf.d/a.conf", "MaxLevelStore=notice", file},
	} {
		h := newMailHost(t)
		h.writeFile("/etc/rsyslog.conf", justNow, "$IncludeConfig /etc/rsyslog.d/*.conf")
		h.writeFile(tt.path, justNow, tt.config)
		h.fakeJournal(time.Now(), "postfix.service")

		// Any user can write the line of a server that the journal lacks.
		h.writeFile("/var/log/mail.log", justNow, postfixLine, dovecotSyslogLine)

		found, err := Logs(t.Context(), h.opts)
		must(t, err)
		readsJournal := slices.Contains(found.Inputs[0].Units, "mailscanner.service")
		if readsJournal != tt.want || len(found.Inputs) != 1 {
			t.Errorf("with %q: inputs = %+v, want one, which is the journal: %t", tt.config, found.Inputs, tt.want)
		}
	}
}
