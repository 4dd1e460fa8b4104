package maillog

import (
	"strings"
	"testing"
)

func TestPostfixRevokesUnlessRecipientWasReached(t *testing.T) {
	const (
		lmtp    = "relay=mx[private/dovecot-lmtp], status=bounced (host mx[private/dovecot-lmtp] said: "
		remote  = "relay=mx[198.51.100.1]:25, status=bounced (host mx[198.51.100.1] said: "
		amavis  = "relay=127.0.0.1[127.0.0.1]:10024, status=sent (250 "
		spam    = amavis + "2.5.0 Ok <a@example.org>, DSN suppressed (554 5.7.0 Bounce, id=1-1 - spam))"
		atRCPT  = " (in reply to RCPT TO command))"
		atData  = " (in reply to end of DATA command))"
		unknown = "550 5.1.1 User unknown"
	)
	ownStore := strings.Replace(remote, ":25", ":24", 1)
	twice := func(result string) []string { return []string{result, result} }

	for name, tt := range map[string]struct {
		results []string
		want    recipientTally
	}{
		"Sieve":              {[]string{lmtp + "550 5.7.1 Not from you" + atData}, recipientTally{}},
		"Sieve over TCP":     {[]string{remote + "550 5.7.1 Not from you" + atData}, recipientTally{}},
		"remote quota":       {[]string{remote + "552 Mailbox is full" + atRCPT}, recipientTally{}},
		"forward":            {[]string{"orig_to=<a@example.org>, " + remote + unknown + atRCPT}, recipientTally{}},
		"any text":           {[]string{lmtp + "550 No" + atRCPT}, recipientTally{revoked: 1}},
		"echoed address":     {[]string{remote + "550 <quota@example.org>: No" + atRCPT}, recipientTally{revoked: 1}},
		"public LMTP port":   {[]string{ownStore + unknown + atRCPT}, recipientTally{unknown: 1, revoked: 1}},
		"LMTP after DATA":    {twice(ownStore + unknown + atData), recipientTally{unknown: 2, revoked: 1}},
		"port 25 after DATA": {twice(remote + unknown + atData), recipientTally{revoked: 1}},
		"spam for all":       {[]string{spam, spam}, recipientTally{revoked: 1}},
		"spam for one":       {[]string{spam, amavis + "2.0.0 Ok: queued as 4AB002)"}, recipientTally{delivered: 1}},
	} {
		lines := testMail{"s@example.com", tt.results}.queued("4AB001", "unknown[192.0.2.7]")
		for _, result := range tt.results {
			daemon := "lmtp"
			if name == "forward" {
				daemon = "smtp"
			}
			lines = append(lines, daemon+"[4]: 4AB001: to=<a@example.net>, "+result)
		}
		if got := tallyRecipients(t, syslogLine("postfix/"), append(lines, "qmgr[2]: 4AB001: removed")); got != tt.want {
			t.Errorf("%s: got %+v, want %+v", name, got, tt.want)
		}
	}
}

func TestEximKeepsCreditIfClientIsNotAtFault(t *testing.T) {
	for _, results := range [][]string{
		{"** a@example.org: retry timeout exceeded"},
		{"** a@example.org R=store T=smtp: all hosts for 'example.org' have been failing for a long time"},
		{"** a@example.org R=user T=lda: Child process of lda transport returned 77 from command: /bin/lda"},
		{"** a@example.com <a@example.org> R=dns T=smtp H=mx [198.51.100.1]: SMTP error: 550 SPF failed"},
		{"** a@example.org R=user T=lmtp H=store [10.0.0.2]: LMTP error after DATA: 550 5.7.1 Not from you"},
		{"=> discarded <a@example.org> R=userforward"},
		{"=> /dev/null <a@example.org> R=userforward T=**bypassed**"},
		{"=> :blackhole: <noreply@example.org> R=aliases", "=> a <a@example.org> R=user T=maildir"},
	} {
		lines := append([]string{"<= s@example.com H=(h) [192.0.2.7] P=esmtp S=9"}, results...)
		got := tallyRecipients(t, "2026-03-02 10:00:00 1vAAAA-000001-AA ", append(lines, "Completed"))
		if got.revoked != 0 || got.unknown != 0 {
			t.Errorf("%q: got %+v, want nothing revoked or unknown", results, got)
		}
	}
}

func TestEximRevokesUndeliveredMessage(t *testing.T) {
	const prefix = "2026-03-02 10:00:00 1vAAAA-000001-AA "
	for _, sender := range []string{"s@example.com", "postmaster@example.com", "<>"} {
		arrival := "<= " + sender + " H=(h) [192.0.2.7] P=esmtp S=9"
		want := recipientTally{revoked: 1}

		for _, result := range []string{
			"=> blackhole (DATA ACL discarded recipients)",
			"=> blackhole (DATA ACL discarded recipients): score 20",
			"=> blackhole (local_scan discarded recipients)",
			"=> discarded (system filter)",
			"** a@example.org R=list T=lmtp H=localhost [127.0.0.1]: LMTP error after DATA: 550 Not available",
		} {
			if got := tallyRecipients(t, prefix, []string{arrival, result, "Completed"}); got != want {
				t.Errorf("%q from %s: got %+v, want %+v", result, sender, got, want)
			}
		}
	}
}

// A mail store that denies relaying by mistake must not make every sender look like a dictionary attack.
func TestSendmailNeedsReplyForRemoteUnknownRecipient(t *testing.T) {
	const store = "mailer=relay, relay=store. [10.0.0.2], "
	for fields, unknown := range map[string]int{
		store + "dsn=5.7.1":                          0,
		store + "dsn=5.1.1":                          0, // also for a reply without an enhanced status code
		store + "dsn=5.1.1, reply=550 No such user":  1,
		"mailer=cyrusv2, relay=localhost, dsn=5.7.1": 0,
		"mailer=local, dsn=5.1.1":                    1,
	} {
		got := tallyRecipients(t, syslogLine("sm-mta[1]: 622A1abC012345: "), []string{
			"from=<s@example.com>, size=9, class=0, nrcpts=1, msgid=<1@h>, proto=ESMTP, daemon=MTA, relay=[192.0.2.7]",
			"to=<a@example.org>, delay=00:00:01, " + fields + ", stat=User unknown",
		})
		if want := (recipientTally{unknown: unknown, revoked: 1}); got != want {
			t.Errorf("%s: got %+v, want %+v", fields, got, want)
		}
	}
}
