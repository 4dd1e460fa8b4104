package maillog

import (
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
		{line: "postfix/smtpd[7]: warning: database /etc/aliases.db is older than source file", want: smtp},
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
