package discover

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/mxshield/mxshield/scripts/testenv"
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
		{rsyslog, `$AddUnixListenSocket /var/run/rsyslog/dev/log`, file},
		{rsyslog, `input(type="imuxsock" Socket="/srv/sftp/anna/dev/log")`, journal},
		{rsyslog, `$AddUnixListenSocket /var/named/chroot/dev/log`, journal},
		{rsyslog, `$AddUnixListenSocket /var/lib/ntp/dev/log`, journal},
		{rsyslog, `$AddUnixListenSocket /srv/bindmounts/mail/dev/log`, file},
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

// readsSyslogFile reports whether discovery selects /var/log/mail.log.
func readsSyslogFile(t *testing.T, opts Options) bool {
	t.Helper()
	found, err := Logs(t.Context(), opts)
	must(t, err)

	path := opts.underRoot("/var/log/mail.log")
	return slices.ContainsFunc(found.Inputs, func(log Log) bool { return log.File == path })
}

func TestSyslogFileIsReadBesideEximOnlyForOtherServer(t *testing.T) {
	listener := func(addr string, uid int) string {
		raw := netip.MustParseAddr(addr).As4()
		const format = "   0: %08X:0019 00000000:0000 0A 00000000:00000000 00:00000000 00000000 %5d        0 4711 1"
		return fmt.Sprintf(format, binary.NativeEndian.Uint32(raw[:]), uid)
	}
	const mainLog, user = "/var/log/exim4/mainlog", 61003
	for _, tt := range []struct {
		name      string
		log       string
		listeners []string
		want      bool
	}{
		{"Exim receives the mail", mainLog, []string{listener("0.0.0.0", 0)}, false},
		{"its log has just been rotated", mainLog + ".1", []string{listener("0.0.0.0", 0)}, false},
		{"Exim is stopped", mainLog, nil, false},
		{"a user on loopback", mainLog, []string{listener("192.0.2.1", 0), listener("127.0.0.2", user)}, false},
		{"a rootless container", mainLog, []string{listener("0.0.0.0", user)}, true},
		{"Exim only sends", mainLog, []string{listener("127.0.0.1", 0)}, true},
	} {
		h := newMailHost(t)
		h.opts.Exim = []string{h.commandPrinting("log_file_path = " + h.opts.underRoot("/var/log/exim4/%slog"))}
		h.writeFile("/proc/self/net/tcp", justNow, tt.listeners...)
		h.writeFile(tt.log, justNow, "2026-03-02 12:00:00 Start queue run: pid=7")
		h.writeFile("/var/log/mail.log", justNow, postfixLine)
		h.fakeJournal(time.Now(), "cron.service")

		if got := readsSyslogFile(t, h.opts); got != tt.want {
			t.Errorf("%s: the syslog file is read: %t, want %t", tt.name, got, tt.want)
		}
	}
}

// newHostWithSocket returns a host with Postfix whose rsyslog has a socket below dir.
func newHostWithSocket(t *testing.T, dir string) *mailHost {
	h := newMailHost(t)
	h.writeFile("/etc/rsyslog.conf", justNow, "$AddUnixListenSocket "+dir+"/dev/log")
	h.writeFile("/var/log/mail.log", justNow, postfixLine)
	h.fakeJournal(time.Now(), "postfix.service")
	return h
}

func TestSocketOfConfiguredChrootKeepsJournal(t *testing.T) {
	for _, tt := range []struct {
		path, config string
		wantFile     bool
	}{
		{"/etc/ssh/sshd_config", "Match Group upload\n  ChrootDirectory /data/Sites/%u", false},
		{"/etc/php/8.2/fpm/pool.d/shop.conf", "chroot = /data/Sites/$pool/", false},
		{"/etc/php/8.2/fpm/pool.d/shop.conf", ";chroot = /data/Sites/$pool", true},
		{"/etc/ssh/sshd_config", "ChrootDirectory /data/other/%u", true},
	} {
		h := newHostWithSocket(t, "/data/Sites/shop")
		h.writeFile(tt.path, justNow, tt.config)
		if got := readsSyslogFile(t, h.opts); got != tt.wantFile {
			t.Errorf("with %q: the syslog file is read: %t, want %t", tt.config, got, tt.wantFile)
		}
	}
}

func TestSocketOfChrootWithMailServerSelectsFile(t *testing.T) {
	testenv.Require(t, testenv.Root)
	const program = "/srv/chroot/mail/usr/sbin/postfix"
	h := newHostWithSocket(t, "/srv/chroot/mail")
	h.writeFile(program, justNow, "")
	if !readsSyslogFile(t, h.opts) {
		t.Error("the syslog file is not read, although root has installed Postfix in the chroot")
	}

	must(t, os.Chown(h.opts.underRoot(program), 61003, 61003))
	if readsSyslogFile(t, h.opts) {
		t.Error("the syslog file is read, although a user has created the program")
	}
}

func TestSkippedFilesNameTheJournalIfItReplacesTheMailLog(t *testing.T) {
	h := newMailHost(t)
	h.writeFile("/etc/rsyslog.conf", justNow, `module(load="imuxsock")`)
	h.writeFile("/var/log/mail.log", justNow, postfixLine)
	h.writeFile("/var/log/syslog", justNow, cronLine, postfixLine)
	h.fakeJournal(time.Now(), "postfix.service")

	h.wantDiscovered(selected("journal:mail", "postfix.service"), []wantLog{
		{"/var/log/syslog", "Postfix is already read from the journal"},
		{"/var/log/mail.log", "a copy of the journal"},
	})
}

func TestSyslogFileIsKeptWithoutMailUnit(t *testing.T) {
	h := newMailHost(t)
	h.writeFile("/etc/rsyslog.conf", justNow, `module(load="imjournal")`)
	h.writeFile("/var/log/maillog", justNow, postfixLine)
	h.fakeJournal(time.Now(), "user@1003.service")

	found, err := Logs(t.Context(), h.opts)
	must(t, err)
	if len(found.Inputs) != 1 || found.Inputs[0].File == "" {
		t.Errorf("inputs = %+v, want only the file", found.Inputs)
	}
}

func TestJournaldSettingsFollowSystemdPrecedence(t *testing.T) {
	const main, a, b = "/systemd/journald.conf", "/systemd/journald.conf.d/a.conf", "/systemd/journald.conf.d/b.conf"
	for _, tt := range []struct {
		files map[string]string
		want  bool
	}{
		{map[string]string{"/usr/lib" + main: "Storage=none"}, false},
		{map[string]string{"/usr/local/lib" + a: "MaxLevelStore=notice"}, false},
		{map[string]string{"/usr/lib" + main: "Storage=none", "/etc" + main: ""}, true},
		{map[string]string{"/usr/lib" + a: "Storage=none", "/etc" + main: "Storage=auto"}, false},
		{map[string]string{"/usr/lib" + a: "Storage=none", "/run" + a: ""}, true},
		{map[string]string{"/run" + b: "Storage=none", "/etc" + a: "Storage=auto"}, false},
		{map[string]string{"/usr/lib" + b: "Storage=auto", "/etc" + a: "Storage=none"}, true},
	} {
		h := newMailHost(t)
		for path, text := range tt.files {
			h.writeFile(path, justNow, text)
		}
		if got := storesSyslog(&h.opts); got != tt.want {
			t.Errorf("with %q: storesSyslog = %t, want %t", tt.files, got, tt.want)
		}
	}
}
