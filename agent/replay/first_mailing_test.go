package replay

import (
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
)

// withEarlyQueueID writes the log of a Postfix with smtpd_delay_open_until_valid_rcpt = no.
func withEarlyQueueID(l *serverLog, tx *transaction) {
	start := len(l.lines)
	writePostfixLog(l, tx)
	for i := start; i < len(l.lines); i++ {
		l.lines[i] = strings.Replace(l.lines[i], "NOQUEUE", fmt.Sprintf("7C%08X", tx.serial), 1)
	}
}

// withLoginOnPort25 writes the log of a Postfix before 3.10 whose client has logged in if it has no name.
func withLoginOnPort25(l *serverLog, tx *transaction) {
	start := len(l.lines)
	writePostfixLog(l, tx)

	client := regexp.MustCompile(`: client=unknown\[.*`)
	for i := start; i < len(l.lines) && tx.host == ""; i++ {
		l.lines[i] = client.ReplaceAllString(l.lines[i], "$0, sasl_method=PLAIN, sasl_username=anna")
		l.lines[i] = strings.Replace(l.lines[i], " ehlo=1 ", " ehlo=1 auth=1 ", 1)
	}
}

func TestMailingsAndGuessesOnPostfix(t *testing.T) {
	const name = "mail.newcomer.example"
	guesses := func(n int) func(*mailSite) {
		return func(s *mailSite) { s.sendSingly(s.unknownNames(n)) }
	}
	mixed := func(s *mailSite) { s.send(interleave(mailboxes(0, 48), s.unknownNames(12))...) }
	deferred := func(valid, stale int) func(*mailSite) {
		return func(s *mailSite) {
			s.greylistsMessages = true
			s.send(slices.Concat(s.unknownNames(stale), mailboxes(100, valid))...)
		}
	}
	retries := func(s *mailSite) {
		for range 5 {
			deferred(3, 6)(s)
		}
	}
	typos := func(s *mailSite) {
		s.send(mailboxes(0, 1)...)
		s.send(slices.Concat(s.unknownNames(15), mailboxes(0, 1))...)
		s.send(s.unknownNames(15)...)
	}
	guessesBesideUser := func(s *mailSite) {
		s.send(mailboxes(0, 1)...)
		s.server = &mailServer{write: writePostfixLog}
		guesses(15)(s)
	}

	for _, tt := range []struct {
		name      string
		write     func(*serverLog, *transaction)
		host      string
		play      func(*mailSite)
		wantBlock bool
	}{
		{"early queue ID, 11 guesses without a name", withEarlyQueueID, "", guesses(11), true},
		{"early queue ID, 11 guesses with a name", withEarlyQueueID, name, guesses(11), true},
		{"early queue ID, 9 guesses without a name", withEarlyQueueID, "", guesses(9), false},
		{"early queue ID, 9 guesses with a name", withEarlyQueueID, name, guesses(9), false},
		{"early queue ID, mixed mailing without a name", withEarlyQueueID, "", mixed, false},
		{"deferred message to 10 valid and 18 stale addresses", writePostfixLog, name, deferred(10, 18), false},
		{"the same without a name", writePostfixLog, "", deferred(10, 18), true},
		{"deferred message to 2 valid and 18 stale addresses", writePostfixLog, name, deferred(2, 18), true},
		{"new guesses in each retry of a deferred message", writePostfixLog, name, retries, true},
		{"typos of a user on port 25", withLoginOnPort25, "", typos, false},
		{"guesses without a login from a user's address", withLoginOnPort25, "", guessesBesideUser, true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			scenario := clientScenario{play: func(s *mailSite) {
				tt.play(s)
				s.now = s.now.Add(time.Minute)
				s.receiveFromPartners(1, 0)
			}}
			for _, client := range []string{"198.18.7.7", "2001:db8:7::7"} {
				got := scenario.isBlockedOn(t, &mailServer{write: tt.write}, netip.MustParseAddr(client), tt.host)
				if got != tt.wantBlock {
					t.Errorf("%s is blocked: %t, want %t", client, got, tt.wantBlock)
				}
			}
		})
	}
}

func TestEximRejectLogShowsRecipientsOfDeferredMessage(t *testing.T) {
	const envelope = "Envelope-from: <a@example.net>\nEnvelope-to: <u1@example.org>\n"
	const further = "    <u2@example.org>\n    <u3@example.org>\n    <u4@example.org>\n    <u5@example.org>\n    ...\n"
	const header = "P Received: from helo.example\n"
	const named = "mail.newcomer.example"

	for name, tt := range map[string]struct {
		host, details string
		stale         int
		wantBlock     bool
	}{
		"many recipients":        {named, envelope + further + header, 21, false},
		"too many stale ones":    {named, envelope + further + header, 23, true},
		"no name":                {"(helo.example)", envelope + further + header, 12, true},
		"one recipient":          {named, envelope + header, 13, true},
		"one repeated recipient": {named, envelope + strings.Repeat("    <u2@example.org>\n", 4) + header, 15, true},
		"recipients in a header": {named, envelope + header + envelope + further, 13, true},
	} {
		client := fmt.Sprintf("H=%s [198.18.7.7] F=<a@example.net>", tt.host)
		mainLog := ""
		for i := range tt.stale {
			mainLog += fmt.Sprintf("2026-03-02 10:00:00 %s rejected RCPT <x%d@example.org>: Unknown user\n", client, i)
		}
		mainLog += "2026-03-02 10:00:01 1vQa7d-000001-3K " + client + " temporarily rejected after DATA: Greylisted\n"

		rejectLog := writeTempFile(t, "rejectlog", mainLog+tt.details)
		result := replayFiles(t, "-o", "json", writeTempFile(t, "mainlog", mainLog), rejectLog)
		if got := strings.Contains(result.stdout, `"prefix":"198.18.7.7/32"`); got != tt.wantBlock {
			t.Errorf("%s: the client is blocked: %t, want %t", name, got, tt.wantBlock)
		}
	}
}

func TestHeldRejectionIsOneEvent(t *testing.T) {
	const line = "2026-03-02 10:00:00 H=mx.example.net [198.18.7.7] F=<a@example.net> rejected RCPT <x@example.org>: " +
		"Unrouteable address\n"
	result := replayFiles(t, "-o", "json", writeTempFile(t, "mainlog", line))
	wantText(t, result.stdout, `"events":1,`)
}
