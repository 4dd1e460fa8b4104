package maillog

import (
	"testing"
	"time"
)

func tallyWithSettings(server ServerSettings, prefix string, lines []string) (sum recipientTally) {
	p := New(Options{Recipients: true, HoldEvents: true, Domains: []string{"example.org"}, Server: server})
	for _, line := range lines {
		e := parseEvent(p, prefix+line)
		for more := true; more; more = p.ReleaseAt(time.Time{}, &e) != nil {
			sum.add(&e)
		}
	}
	return sum
}

func TestEximCopyIsNoRecipient(t *testing.T) {
	const (
		arrival = "<= s@example.com H=(h) [192.0.2.7] P=esmtp S=9"
		stored  = "=> anna@example.org R=store T=lmtp"
		bounced = "** anna@example.org R=store T=lmtp: LMTP error after RCPT TO:<anna@example.org>: 550 No such user"
		prefix  = "2026-03-02 10:00:00 1vAAAA-000001-AA "
	)
	copies := EximCopies{Routers: []string{"keep"}, Addresses: []string{"archive@example.org"}}
	server := ServerSettings{EximCopies: copies}
	hit := recipientTally{delivered: 1}
	miss := recipientTally{unknown: 1, revoked: 1}

	for _, copied := range []string{
		"=> anna <anna@example.org> R=keep T=file",
		"=> archive <anna@example.org> R=localuser T=maildir",
		"=> archive@example.org <anna@example.org> R=store T=lmtp",
		"=> /var/mail/all (archive@example.org) <anna@example.org> R=aliases T=address_file",
		"=> audit@example.org <system-filter> R=store T=lmtp",
		"== archive@example.org <anna@example.org> R=store T=lmtp defer (-1): down",
	} {
		for result, want := range map[string]recipientTally{stored: hit, bounced: miss} {
			if got := tallyWithSettings(server, prefix, []string{arrival, copied, result, "Completed"}); got != want {
				t.Errorf("%q and %q: got %+v, want %+v", copied, result, got, want)
			}
		}
	}

	for _, result := range []string{
		"=> archive <archive@example.org> R=localuser T=maildir",
		"=> archive@example.org R=store T=lmtp",
		"=> archivist <info@example.org> R=localuser T=maildir",
	} {
		if got := tallyWithSettings(server, prefix, []string{arrival, result, "Completed"}); got != hit {
			t.Errorf("%q: got %+v, want %+v", result, got, hit)
		}
	}
}

func TestLocalUserWithNameOfExternalEximCopyIsRecipient(t *testing.T) {
	const prefix = "2026-03-02 10:00:00 1vAAAA-000001-AA "
	server := ServerSettings{EximCopies: EximCopies{Addresses: []string{"anna@example.net"}}}
	want := recipientTally{delivered: 1}

	for _, recipient := range []string{"anna@example.org", "info@example.org"} {
		lines := []string{
			"<= s@example.com H=(h) [192.0.2.7] P=esmtp S=9",
			"=> anna <" + recipient + "> R=localuser T=maildir",
			"=> anna@example.net <" + recipient + "> R=dnslookup T=remote_smtp H=mx.example.net [203.0.113.9]",
			"Completed",
		}
		if got := tallyWithSettings(server, prefix, lines); got != want {
			t.Errorf("%s: got %+v, want %+v", recipient, got, want)
		}
	}
}

func TestUnqualifiedEximCopyAddressCanBeRecipient(t *testing.T) {
	const prefix = "2026-03-02 10:00:00 1vAAAA-000001-AA "
	server := ServerSettings{EximCopies: EximCopies{Addresses: []string{"anna"}}}

	for recipient, want := range map[string]recipientTally{"anna@example.org": {delivered: 1}, "x@example.org": {}} {
		lines := []string{
			"<= s@example.com H=(h) [192.0.2.7] P=esmtp S=9",
			"=> anna <" + recipient + "> R=localuser T=maildir",
			"Completed",
		}
		if got := tallyWithSettings(server, prefix, lines); got != want {
			t.Errorf("%s: got %+v, want %+v", recipient, got, want)
		}
	}
}

func TestBCCEarnsNothingForTwoGuesses(t *testing.T) {
	lines := []string{
		"smtpd[1]: 4AB001: client=unknown[192.0.2.7]",
		"qmgr[2]: 4AB001: from=<s@example.org>, size=1, nrcpt=3 (queue active)",
		"virtual[3]: 4AB001: to=<archive@example.org>, relay=virtual, status=sent (ok)",
		`virtual[3]: 4AB001: to=<x@example.org>, relay=virtual, status=bounced (unknown user: "x")`,
		`virtual[3]: 4AB001: to=<y@example.org>, relay=virtual, status=bounced (unknown user: "y")`,
		"qmgr[2]: 4AB001: removed",
	}
	archive := []string{"archive@example.org"}
	want := recipientTally{unknown: 2, revoked: 1}

	for _, server := range []ServerSettings{{BCCAddresses: archive}, {SenderBCCAddresses: archive}} {
		if got := tallyWithSettings(server, syslogLine("postfix/"), lines); got != want {
			t.Errorf("%+v: got %+v, want %+v", server, got, want)
		}
	}
}
