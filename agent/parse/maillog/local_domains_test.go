package maillog

import (
	"slices"
	"testing"
	"time"
)

func TestOpenSMTPDReportsTheDomainOfAnAlias(t *testing.T) {
	var domains []string
	p := New(Options{
		Recipients:    true,
		HoldEvents:    true,
		OnLocalDomain: func(domain string, _ time.Time) { domains = append(domains, domain) },
	})

	const envelope = "evpid=df34707f2fb582f1 from=<news@example.com>"
	for _, line := range []string{
		"8c24a8fb7028e01e smtp connected address=192.0.2.7 host=<unknown>",
		"8c24a8fb7028e01e smtp message msgid=df34707f size=256 nrcpt=1 proto=ESMTP",
		"8c24a8fb7028e01e smtp envelope " + envelope + " to=<anna@example.net>",
		"8c24a8f9aead0d3c mda delivery " + envelope + " to=<anna@example.org> rcpt=<anna@example.net> " +
			"user=vmail delay=0s result=Ok stat=Delivered",
	} {
		parseEvent(p, syslogLine("smtpd[33]: ")+line)
	}

	if want := []string{"example.net"}; !slices.Equal(domains, want) {
		t.Errorf("got the domains %q, want %q", domains, want)
	}
}
