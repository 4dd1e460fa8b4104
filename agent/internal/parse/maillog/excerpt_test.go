package maillog

import (
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
)

func TestPublicExcerptOmitsPrivateData(t *testing.T) {
	for _, c := range []struct {
		line, source, text string
		port               uint16
		login              bool
	}{
		{
			`Mar  2 10:00:51 mx1 postfix/smtpd[4242]: NOQUEUE: reject: RCPT from unknown[192.0.2.3]:49152: 550 5.1.1 <bob@example.org>: Recipient address rejected: User unknown in local recipient table; from=<s@example.com> to=<bob@example.org> proto=ESMTP helo=<h>`,
			"192.0.2.3", "postfix: NOQUEUE: reject: RCPT from [...] 192.0.2.3:49152 550 5.1.1 [...] Recipient address rejected: User unknown in local recipient table [...]", 49152, false,
		},
		{
			`Mar  2 10:02:38 mx1 postfix/smtpd[4242]: warning: unknown[192.0.2.4]: SASL PLAIN authentication failed: , sasl_username=bob`,
			"192.0.2.4", "postfix: [...] 192.0.2.4 SASL PLAIN authentication failed [...]", 0, true,
		},
		{
			`2026-03-02 10:00:30 H=(h) [192.0.2.30]:4711 F=<s@example.com> rejected RCPT <bob@example.org>: Unrouteable address`,
			"192.0.2.30", "exim: [...] 192.0.2.30:4711 [...] rejected RCPT [...] Unrouteable address", 4711, false,
		},
		{
			`Mar  2 10:00:24 mx1 dovecot: imap-login: Aborted login (auth failed, 1 attempts in 2 secs): user=<bob@example.org>, method=PLAIN, rip=192.0.2.24, lip=192.0.2.250, TLS, session=<abcdEFGH+/12>`,
			"192.0.2.24", "dovecot: [...] auth failed, [...] 192.0.2.24 [...]", 0, true,
		},
		{
			`Mar  2 10:00:43 mx1 smtpd[4711]: 7f3a90bc5e1d000f smtp failed-command command="AUTH LOGIN (password)" result="535 Authentication failed"`,
			"192.0.2.24", "opensmtpd: [...] smtp failed-command [...] 535 Authentication failed", 0, true,
		},
		// A DNSBL listing is not direct evidence.
		{line: `Mar  2 10:00:51 mx1 postfix/smtpd[4242]: NOQUEUE: reject: RCPT from unknown[192.0.2.3]: 554 5.7.1 Service unavailable; Client host [192.0.2.3] blocked using bl.example.net; from=<s@example.com> to=<bob@example.org> proto=ESMTP helo=<User unknown>`, source: "192.0.2.3"},
		// The line is about a different address.
		{line: `Mar  2 10:02:38 mx1 postfix/smtpd[4242]: warning: unknown[192.0.2.40]: SASL PLAIN authentication failed: `, source: "192.0.2.4"},
		{line: `bob wrote to carol`, source: "192.0.2.4"},
	} {
		x, ok := PublicExcerpt(Redact([]byte(c.line)), corpusRef, netip.MustParseAddr(c.source))
		if !ok {
			x = Excerpt{}
		}
		if ok != (c.text != "") || x.Text != c.text || x.Port != c.port || x.Login != c.login {
			t.Errorf("%s\ngot %v %+v", c.line, ok, x)
		}
		if ok && (x.Time.Before(corpusRef.Add(-3*time.Hour)) || x.Time.After(corpusRef)) {
			t.Errorf("%s: unexpected time %s", c.line, x.Time)
		}
	}
}

// FuzzForOutside checks that an excerpt contains only public phrases, reply codes and the source address.
func FuzzForOutside(f *testing.F) {
	source := netip.MustParseAddr("192.0.2.3")
	for _, file := range corpora {
		for _, line := range readCorpus(f, file) {
			f.Add(string(line))
		}
	}
	words := []string{source.String(), omissionMarker}
	for _, p := range publicPhrases {
		words = append(words, p.text)
	}
	slices.SortFunc(words, func(a, b string) int { return len(b) - len(a) })
	rest := regexp.MustCompile(`^(postfix|exim|sendmail|opensmtpd|dovecot|courier):|:\d{1,5}|[45]\d\d [45]\.\d\.\d{1,3}| `)
	f.Fuzz(func(t *testing.T, line string) {
		x, ok := PublicExcerpt(line, corpusRef, source)
		if !ok {
			return
		}
		left := x.Text
		for _, w := range words {
			left = strings.ReplaceAll(left, w, "")
		}
		left = rest.ReplaceAllString(left, "")
		if left != "" {
			t.Errorf("%q has the excerpt %q, which leaks %q", line, x.Text, left)
		}
	})
}
