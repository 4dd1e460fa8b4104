package maillog

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

// TestOutboundDeliveryRequiresLocalSender checks that an event is produced when a public host accepts mail from an
// authenticated user or local mailbox. Forwarded external mail, local deliveries and internal relays produce none.
func TestOutboundDeliveryRequiresLocalSender(t *testing.T) {
	const (
		login     = "postfix/submission/smtpd[7]: 4A00000001: client=phone.example.net[198.51.100.1], sasl_method=PLAIN, sasl_username=anna"
		webmail   = "postfix/smtpd[7]: 4A00000001: client=localhost[127.0.0.1]"
		external  = "postfix/smtpd[7]: 4A00000001: client=mail.example.net[198.51.100.1]"
		queued    = "postfix/qmgr[7]: 4A00000001: from=<%s@example.org>, size=300, nrcpt=1 (queue active)"
		sent      = "postfix/smtp[7]: 4A00000001: to=<bob@friends.example>, relay=mx.friends.example[203.0.113.9]:25, delay=1, delays=0/0/0/1, dsn=2.0.0, status=sent (250 2.0.0 Ok)"
		exim      = "2026-03-02 10:00:01 1abcde-000001-AA <= anna@example.org H=phone [198.51.100.1] P=esmtpsa X=TLS1.3 A=plain:anna S=300"
		delivered = "2026-03-02 10:00:02 1abcde-000001-AA => bob@friends.example R=dnslookup T=remote_smtp H=mx.friends.example [203.0.113.9] X=TLS1.3 C=\"250 ok\""
	)
	for name, c := range map[string]struct {
		lines []string
		want  string
	}{
		"login":                   {[]string{login, fmt.Sprintf(queued, "anna"), sent}, "203.0.113.9 login"},
		"login, number in sender": {[]string{login, fmt.Sprintf(queued, "anna7"), sent}, "203.0.113.9 login"},
		"webmail":                 {[]string{webmail, fmt.Sprintf(queued, "anna"), sent}, "203.0.113.9 mailbox"},
		"webmail, counted up":     {[]string{webmail, fmt.Sprintf(queued, "user17"), sent}, ""},
		"webmail, a bounce":       {[]string{webmail, "postfix/qmgr[7]: 4A00000001: from=<>, size=300, nrcpt=1 (queue active)", sent}, ""},
		"report to an abuse desk": {[]string{webmail, fmt.Sprintf(queued, "Abuse"), sent}, ""},
		"sent on for a stranger":  {[]string{external, fmt.Sprintf(queued, "anna"), sent}, ""},
		"refused there":           {[]string{login, fmt.Sprintf(queued, "anna"), strings.Replace(sent, "status=sent (250", "status=bounced (host mx said: 550", 1)}, ""},
		"to a mailbox here":       {[]string{login, fmt.Sprintf(queued, "anna"), strings.Replace(sent, "relay=mx.friends.example[203.0.113.9]:25", "relay=mx[private/dovecot-lmtp]", 1)}, ""},
		"to a host behind us":     {[]string{login, fmt.Sprintf(queued, "anna"), strings.Replace(sent, "203.0.113.9", "10.0.0.9", 1)}, ""},
		"exim":                    {[]string{exim, delivered}, "203.0.113.9 login"},
		"exim, to a mailbox here": {[]string{exim, "2026-03-02 10:00:02 1abcde-000001-AA => bob <bob@example.org> R=local T=maildir"}, ""},
		"exim, for a stranger":    {[]string{strings.Replace(strings.Replace(exim, "esmtpsa", "esmtps", 1), " A=plain:anna", "", 1), delivered}, ""},
	} {
		t.Run(name, func(t *testing.T) {
			p := New(Options{Seed: 1, Recipients: true, AbuseReportSender: "abuse@Example.org"})
			got := ""
			var e Event
			for _, l := range c.lines {
				if !strings.HasPrefix(l, "2026") {
					l = "2026-03-02T10:00:00+00:00 mx1 " + l
				}
				if p.Parse([]byte(l), time.Date(2026, 3, 2, 10, 0, 0, 0, time.UTC), &e) && e.Kind == OutboundDelivery {
					got += e.Source.String() + map[bool]string{true: " login", false: " mailbox"}[e.Submission]
				}
			}
			if got != c.want {
				t.Errorf("%q, want %q", got, c.want)
			}
		})
	}

	// A user and a domain must have the same hashes in inbound and outbound events.
	p := New(Options{Seed: 1, Recipients: true})
	see := func(l string) (e Event) {
		p.Parse([]byte("2026-03-02T10:00:00+00:00 mx1 "+l), time.Date(2026, 3, 2, 10, 0, 0, 0, time.UTC), &e)
		return e
	}
	see(strings.Replace(external, "4A00000001", "4A00000002", 1))
	in := see("postfix/qmgr[7]: 4A00000002: from=<bob@friends.example>, size=300, nrcpt=1 (queue active)")
	got := see("postfix/lmtp[7]: 4A00000002: to=<anna@example.org>, relay=mx[private/dovecot-lmtp], delay=1, dsn=2.0.0, status=sent (250 2.0.0 Saved)")
	see(webmail)
	see(fmt.Sprintf(queued, "anna"))
	out := see(sent)
	if got.Kind != Recipient || out.Kind != OutboundDelivery || in.Kind != Delivered || out.User>>32 != got.OrigRecipient>>32 || uint32(in.User) != uint32(out.OrigRecipient) {
		t.Errorf("in %+v\ngot %+v\nout %+v", in, got, out)
	}
}
