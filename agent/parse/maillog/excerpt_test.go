package maillog

import (
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

// An excerpt is quoted in abuse reports. It keeps the client's address and the server's own phrases, and no other text.
func TestPublicExcerptOmitsPrivateData(t *testing.T) {
	for _, tt := range []struct {
		line, source string
		want         Excerpt // without its time; zero if the line must have no excerpt
	}{
		{
			line:   `Mar  2 10:00:51 mx1 postfix/smtpd[4242]: NOQUEUE: reject: RCPT from unknown[192.0.2.3]:49152: 550 5.1.1 <bob@example.org>: Recipient address rejected: User unknown in local recipient table; from=<s@example.com> to=<bob@example.org> proto=ESMTP helo=<h>`,
			source: "192.0.2.3",
			want: Excerpt{
				Text: "postfix: NOQUEUE: reject: RCPT from [...] 192.0.2.3:49152 550 5.1.1 [...] " +
					"Recipient address rejected: User unknown in local recipient table [...]",
				Port: 49152,
			},
		},
		{
			line:   `Mar  2 10:02:38 mx1 postfix/smtpd[4242]: warning: unknown[192.0.2.4]: SASL PLAIN authentication failed: , sasl_username=bob`,
			source: "192.0.2.4",
			want:   Excerpt{Text: "postfix: [...] 192.0.2.4 SASL PLAIN authentication failed [...]", Login: true},
		},
		{
			line:   `2026-03-02 10:00:30 H=(h) [192.0.2.30]:4711 F=<s@example.com> rejected RCPT <bob@example.org>: Unrouteable address`,
			source: "192.0.2.30",
			want: Excerpt{
				Text: "exim: [...] 192.0.2.30:4711 [...] rejected RCPT [...] Unrouteable address",
				Port: 4711,
			},
		},
		{
			line:   `Mar  2 10:00:24 mx1 dovecot: imap-login: Aborted login (auth failed, 1 attempts in 2 secs): user=<bob@example.org>, method=PLAIN, rip=192.0.2.24, lip=192.0.2.250, TLS, session=<abcdEFGH+/12>`,
			source: "192.0.2.24",
			want:   Excerpt{Text: "dovecot: [...] auth failed, [...] 192.0.2.24 [...]", Login: true},
		},
		{
			line:   `Mar  2 10:00:43 mx1 smtpd[4711]: 7f3a90bc5e1d000f smtp failed-command command="AUTH LOGIN (password)" result="535 Authentication failed"`,
			source: "192.0.2.24",
			want:   Excerpt{Text: "opensmtpd: [...] smtp failed-command [...] 535 Authentication failed", Login: true},
		},

		// A DNSBL listing is not direct evidence.
		{line: `Mar  2 10:00:51 mx1 postfix/smtpd[4242]: NOQUEUE: reject: RCPT from unknown[192.0.2.3]: 554 5.7.1 Service unavailable; Client host [192.0.2.3] blocked using bl.example.net; from=<s@example.com> to=<bob@example.org> proto=ESMTP helo=<User unknown>`, source: "192.0.2.3"},
		// The line is about a different address.
		{line: `Mar  2 10:02:38 mx1 postfix/smtpd[4242]: warning: unknown[192.0.2.40]: SASL PLAIN authentication failed: `, source: "192.0.2.4"},
		{line: `bob wrote to carol`, source: "192.0.2.4"},
	} {
		got, ok := PublicExcerpt(Redact([]byte(tt.line)), corpusRef, netip.MustParseAddr(tt.source))
		if wantOK := tt.want.Text != ""; ok != wantOK {
			t.Errorf("PublicExcerpt(%q) reports %t, want %t", tt.line, ok, wantOK)
		}
		if !ok {
			continue
		}

		// The lines were logged about two hours before corpusRef.
		if age := corpusRef.Sub(got.Time); age < 0 || age > 3*time.Hour {
			t.Errorf("PublicExcerpt(%q) has the time %s, want at most 3h before %s", tt.line, got.Time, corpusRef)
		}
		got.Time = time.Time{}
		if diff := cmp.Diff(tt.want, got); diff != "" {
			t.Errorf("PublicExcerpt(%q) mismatch (-want +got):\n%s", tt.line, diff)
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

	// Longer phrases are removed first, because they may contain shorter ones.
	words := append([]string{source.String(), omissionMarker}, publicPhrases...)
	slices.SortFunc(words, func(a, b string) int { return len(b) - len(a) })
	rest := regexp.MustCompile(`^(postfix|exim|sendmail|opensmtpd|dovecot|courier):` + // the server
		`|:\d{1,5}|[45]\d\d [45]\.\d\.\d{1,3}| `) // a port, reply codes or a space

	f.Fuzz(func(t *testing.T, line string) {
		excerpt, ok := PublicExcerpt(line, corpusRef, source)
		if !ok {
			return
		}

		left := excerpt.Text
		for _, word := range words {
			left = strings.ReplaceAll(left, word, "")
		}
		left = rest.ReplaceAllString(left, "")
		if left != "" {
			t.Errorf("%q has the excerpt %q, which leaks %q, want only public text", line, excerpt.Text, left)
		}
	})
}
