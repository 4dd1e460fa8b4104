package maillog

import (
	"math"
	"strings"
	"testing"
)

func TestLinesWithoutEventProveTheirLog(t *testing.T) {
	const (
		iso       = "2026-03-02 10:00:00 "
		smtp      = CoversMail | CoversSMTP
		mailboxes = CoversMail | CoversMailboxes
		stalwart  = "file:/var/log/stalwart/stalwart.log"
	)
	formats := allFormats(t)
	formats.Named("stalwart").Shipped = true

	for _, tt := range []struct {
		log  string
		mta  MTA
		line string // gets a syslog header unless it has a timestamp
		want Coverage
	}{
		{line: iso + "1aBcDe-000001-2b Message is frozen", want: smtp},
		{line: iso + "Start queue run: pid=700", want: smtp},
		{line: iso + "[700] End queue run: pid=700", want: smtp},
		{line: "exim[7]: 1aBcDe-000001-2b Message is frozen", want: smtp},
		{line: "postfix/qmgr[7]: 4AB001: removed", want: CoversMail},
		{line: "postfix/smtpd[7]: warning: database /etc/aliases.db is older than source file", want: CoversMail},
		{line: "postfix/anvil[7]: statistics: max cache size 1 at Mar  2 09:55:00", want: CoversMail},
		{line: "outbound/smtp[7]: connect to mx.example.net[192.0.2.9]:25: Connection timed out", want: CoversMail},
		{line: "sm-mta[7]: starting daemon (8.17.1): SMTP+queueing@00:10:00", want: smtp},
		{line: "smtpd[7]: info: OpenSMTPD 7.4.0 starting", want: smtp},
		{line: "courierd: Waiting.  shutdown time=none, wakeup time=none", want: smtp},
		{line: "dovecot: imap(anna)<7><a1>: Disconnected: Logged out in=9 out=500", want: mailboxes},
		{line: "cyrus/imap[7]: USAGE anna user: 0.01 sys: 0.00", want: mailboxes},
		{line: "dovecot: lmtp(7): Connect from local", want: CoversMail},
		{line: "MailScanner[7]: New Batch: Scanning 1 messages, 900 bytes", want: CoversMail},
		{line: "maddy[7]: queue: delivered\t{}", want: smtp | OmitsMailboxes},
		{line: `mox[7]: l=info m="delivered from queue" pkg=queue`, want: smtp | mailboxes},
		{log: stalwart, line: "2026-03-02T10:00:00Z INFO Task run (housekeeper.run)", want: smtp | mailboxes},

		// These lines do not show that the right log is read.
		{line: "systemd[1]: Started session-1.scope - Session 1 of User root."},
		{line: "gdm/session[7]: opened"},
		{line: iso + "status installed exim4-base:amd64 4.96-15"},
		{line: iso + "status installed exim4-base:amd64 4.96-15", mta: Exim},
		{line: iso + "status installed exim4-base:amd64 4.96-15", mta: Format},
		{line: iso + "status installed exim4-base:amd64 4.96-15", log: "file:/var/log/gateway.log"},
		{line: "postfix/qmgr[7]: 4AB001: removed", mta: Exim},
	} {
		p := New(Options{Formats: formats})
		parseEvent(p, syslogHeader+"dovecot: master: Dovecot v2.3.19 starting up") // must not affect the next line
		p.SwitchLog(tt.log, tt.mta)
		for mta := range NumMTAs {
			p.streams.current.showedClientsAt[mta] = math.MaxInt64 // the log has had recent events
		}

		line := tt.line
		if !strings.HasPrefix(line, "2026") {
			line = syslogHeader + line
		}
		wantEvent(t, p, line, None)
		if got := p.Coverage(); got != tt.want {
			t.Errorf("after %q in %q as %s, Coverage() = %04b, want %04b", line, tt.log, tt.mta, got, tt.want)
		}
	}
}

func TestOnlyLogWithRecentEventShowsClients(t *testing.T) {
	const (
		today     = "2026-03-02T10:00:00Z mx1 "
		lastWeek  = "2026-02-23T10:00:00Z mx1 "
		eximToday = "2026-03-02 10:00:00 "

		postfixEvent   = "postfix/smtpd[7]: warning: x[192.0.2.7]: SASL LOGIN authentication failed: x"
		postfixWarning = "postfix/smtpd[7]: warning: database /etc/aliases.db is older than source file"
		dovecotEvent   = "dovecot: imap-login: Login: user=<anna>, method=PLAIN, rip=192.0.2.7, lip=192.0.2.25, TLS"
		dovecotWarning = "dovecot: imap(anna)<7><a1>: Warning: Inotify instance limit for user 5000 exceeded"
		eximEvent      = "1aBcDe-000001-2b <= kim@example.net H=(pc) [192.0.2.7] P=esmtp S=500"
		eximError      = "1aBcDe-000001-2b malware acl condition: clamd: unable to connect"
		maddyEvent     = "maddy[7]: smtp: incoming message\t" +
			`{"msg_id":"3c350b01","sender":"kim@example.net","src_host":"pc","src_ip":"192.0.2.7:41234"}`
		maddyUnknown = `maddy[7]: {"module":"smtp","msg":"incoming message","src_ip":"192.0.2.7:41234"}`
	)
	formats := allFormats(t)

	for name, tt := range map[string]struct {
		lines []string
		want  bool // for the last line
	}{
		"an event of Postfix":       {[]string{today + postfixEvent}, true},
		"Postfix in mail.warn":      {[]string{today + postfixEvent, today + postfixWarning}, false},
		"Dovecot's whole log":       {[]string{today + dovecotEvent, today + dovecotWarning}, true},
		"Dovecot in mail.warn":      {[]string{today + postfixEvent, today + dovecotWarning}, false},
		"Exim's main log":           {[]string{eximToday + eximEvent, eximToday + eximError}, true},
		"a queue run of Exim":       {[]string{eximToday + "Start queue run: pid=700", eximToday + eximError}, true},
		"Exim's panic log":          {[]string{eximToday + eximError}, false},
		"a known format":            {[]string{today + maddyEvent, today + maddyUnknown}, true},
		"an unknown format":         {[]string{today + maddyUnknown}, false},
		"a format that has changed": {[]string{lastWeek + maddyEvent, today + maddyUnknown}, false},
	} {
		p := New(Options{Formats: formats})
		for _, line := range tt.lines {
			parseEvent(p, line)
		}

		got := p.Coverage()
		if !got.Has(CoversMail) || got.Has(CoversSMTP|CoversMailboxes) != tt.want {
			t.Errorf("%s: Coverage() = %04b, want a mail log that shows clients: %t", name, got, tt.want)
		}
	}
}
