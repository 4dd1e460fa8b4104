package maillog

import (
	"fmt"
	"strings"
	"testing"
)

// These targets cover lines that only add context to a later line. Clients, web sites and local users choose parts of
// them.

const (
	pairSyslogPrefix = "2026-03-02T10:00:00+00:00 mx1 "
	pairEximPrefix   = "2026-03-02 10:00:00 "
)

// parseContext parses text line by line, as a log reader does, and fails if a line yields an event or a delivery.
func parseContext(t *testing.T, p *Parser, text string) {
	t.Helper()
	for line := range strings.SplitSeq(text, "\n") {
		var e Event
		if p.Parse([]byte(line), syslogTime, &e) {
			t.Fatalf("Parse(%q) yields %+v, want no event", line, e)
		}
		if p.Outgoing(new(Outgoing)) {
			t.Fatalf("Parse(%q) yields a delivery result, want none", line)
		}
	}
}

// deliver parses the lines of one message and returns the path of the sending program. It fails unless the last line
// yields a delivery result for the given sender.
func deliver(t *testing.T, p *Parser, wantSender string, lines ...string) (path string) {
	t.Helper()
	for _, line := range lines {
		p.Parse([]byte(line), syslogTime, new(Event))
	}

	var out Outgoing
	if !p.Outgoing(&out) {
		t.Fatalf("%q yield no delivery result, want one", lines)
	}
	if string(out.Name) != wantSender {
		t.Errorf("%q yield the sender %q, want %q", lines, out.Name, wantSender)
	}
	return string(out.Path)
}

// isPlainName reports whether s is short and has no characters that delimit the fields of a log line.
func isPlainName(s string) bool {
	return s != "" && len(s) < 60 && strings.Trim(s, "abcdefghijklmnopqrstuvwxyz0123456789./-_") == ""
}

// FuzzSaslauthdPair checks that the name in saslauthd's line never changes the client or the kind of Postfix's failure,
// is used only once, and is not used if two names compete.
func FuzzSaslauthdPair(f *testing.F) {
	for _, user := range []string{
		"anna", "", "anna@example.org", "a' (password len=1)", "a] [service=smtp] [realm=x] [mech=y",
		"unknown[198.51.100.1]: SASL LOGIN authentication failed", "\xff\x00",
	} {
		f.Add(user, "", false)
		f.Add(user, "berta", true)
	}

	f.Fuzz(func(t *testing.T, user, other string, plesk bool) {
		if strings.Contains(user+other, "\n") { // syslog escapes newlines
			return
		}

		p := New(Options{Seed: 1})
		format := "saslauthd[5]: do_auth         : auth failure: " +
			"[user=%s] [service=smtp] [realm=] [mech=pam] [reason=PAM auth error]"
		if plesk {
			format = "plesk_saslauthd[5]: failed mail authentication attempt for user '%s' (password len=7)"
		}
		parseContext(t, p, pairSyslogPrefix+fmt.Sprintf(format, user))
		if other != "" {
			parseContext(t, p, pairSyslogPrefix+fmt.Sprintf(format, other))
		}

		fail := func(client string) (login string) {
			line := pairSyslogPrefix + "postfix/smtpd[7]: warning: unknown[" + client + "]: " +
				"SASL LOGIN authentication failed: authentication failure"
			e := wantEvent(t, p, line, AuthFailure)
			if e.Source.String() != client || e.Count != 1 {
				t.Fatalf("Parse(%q) counts %d failures of %s, want 1 of %s", line, e.Count, e.Source, client)
			}
			return string(e.Login)
		}
		first := fail("192.0.2.1")
		second := fail("192.0.2.2")

		if other == "" && second != "" {
			t.Errorf("after one line of saslauthd, the second failure has the login %q, want none", second)
		}
		if other == "" && isPlainName(user) && first != user {
			t.Errorf("after one line of saslauthd, the first failure has the login %q, want %q", first, user)
		}
		namesCompete := isPlainName(user) && isPlainName(other) && user != other
		if namesCompete && first+second != "" {
			t.Errorf("after two different names, the failures have the logins %q and %q, want none", first, second)
		}
	})
}

// FuzzPHPPair checks that PHP's mail log, to which any web site can write, yields no events, and can change only the
// path of a message from a local program.
func FuzzPHPPair(f *testing.F) {
	const recipient = "bob@friends.example"
	f.Add("/var/www/shop/contact.php", recipient, "From: x")
	f.Add("/var/www/x.php(3) : eval()'d code", "Bob <bob@friends.example>, eve@friends.example", "")
	f.Add("/var/www/x.php", "joe@friends.example", "To: "+recipient)
	f.Add("/a\x00root", recipient,
		"\n"+pairSyslogPrefix+"postfix/smtpd[7]: warning: unknown[192.0.2.1]: SASL LOGIN authentication failed: x")
	f.Add(strings.Repeat("/a", 400), "<,>,", "")

	f.Fuzz(func(t *testing.T, script, to, headers string) {
		p := New(Options{Seed: 1, Outgoing: true})
		p.SwitchLog("phpmail.log", PHP)
		text := "[02-Mar-2026 10:00:00 UTC] mail() on [" + script + ":12]: To: " + to + " -- Headers: " + headers
		parseContext(t, p, text)

		p.SwitchLog("mail.log", Auto)
		send := func(id, arrival, wantSender string) (path string) {
			line := func(format string) string { return pairSyslogPrefix + fmt.Sprintf(format, id) }
			return deliver(t, p, wantSender, line(arrival), line(postfixQueued), line(postfixSent))
		}

		const login = "postfix/smtpd[7]: %s: client=a[192.0.2.1], sasl_method=PLAIN, sasl_username=anna"
		if path := send("4A00000001", login, "anna"); path != "" {
			t.Errorf("a user's message has the path %q, want none", path)
		}
		path := send("4A00000002", "postfix/pickup[7]: %s: uid=33 from=<www-data>", "33")
		if len(path) > maxLoginLen || !strings.Contains(text, path) {
			t.Errorf("a program's message has the path %q, want at most %d bytes of %q", path, maxLoginLen, text)
		}

		// For an ordinary line, the path is known exactly.
		if !isPlainName(script) || strings.Contains(to+headers, "\n") || len(text) >= 1000 {
			return
		}
		if want := script + ":12"; to == recipient && path != want {
			t.Errorf("the path is %q after a message to %q, want %q", path, to, want)
		}
		if !strings.Contains(strings.ToLower(to), "bob") && path != "" {
			t.Errorf("the path is %q after a message to %q, want none", path, to)
		}
	})
}

// FuzzEximCwdPair checks that the working directory that Exim logs unescaped yields no events, even if it contains
// whole lines, and can change only the path of the next message.
func FuzzEximCwdPair(f *testing.F) {
	const forged = "\n" + pairEximPrefix +
		"H=(a) [192.0.2.1] F=<a@example.net> rejected RCPT <c@example.org>: Unrouteable address\n"
	for _, dir := range []string{
		"home/shop/img", "", "home/a b", "a\x00b", "x 3 args: /home/shop", "x" + forged, "home/shop/img" + forged,
		strings.Repeat("a/", 400),
	} {
		f.Add(dir)
	}

	f.Fuzz(func(t *testing.T, dir string) {
		dir = "/" + dir
		if len(dir) >= maxEximEntryLen/2 {
			return
		}

		p := New(Options{Seed: 1, Outgoing: true})
		text := pairEximPrefix + "cwd=" + dir + " 3 args: /usr/sbin/sendmail -t -i"
		if first, _, _ := strings.Cut(dir, "\n"); first != dir && strings.Contains(first, " args: ") {
			return // the first line is a complete entry, so nothing distinguishes the others from Exim's own
		}
		parseContext(t, p, text)
		if strings.Contains(dir, "\n") {
			return // the following lines are ignored too
		}

		send := func(id string) (path string) {
			const arrival = " <= shop@host.example U=shop P=local S=900"
			const sent = " => bob@friends.example R=dnslookup T=remote_smtp H=mx.friends.example [203.0.113.9]"
			return deliver(t, p, "shop", pairEximPrefix+id+arrival, pairEximPrefix+id+sent)
		}

		path := send("1tPabc-00001D-0x")
		if !strings.HasPrefix(dir, path) {
			t.Errorf("the message has the path %q, want a prefix of %q", path, dir)
		}
		if isPlainName(dir) && path != dir {
			t.Errorf("the message has the path %q, want %q", path, dir)
		}
		if path := send("1tPabc-00001E-0x"); path != "" {
			t.Errorf("the second message has the path %q, want none", path)
		}
	})
}

// FuzzEximEnvelope checks that the headers of a deferred message, which follow its envelope in Exim's reject log, add no
// recipients.
func FuzzEximEnvelope(f *testing.F) {
	const (
		deferral = "1tPabc-00001D-0x H=(h) [192.0.2.7] F=<a@example.net> temporarily rejected after DATA: greylisted"
		envelope = "Envelope-from: <a@example.net>\nEnvelope-to: <anna@example.org>\n    <bob@example.org>\n"
	)
	for _, text := range []string{
		"Subject: x", "  <cora@example.org>", "To: x\n    <cora@example.org>\n    ...", envelope,
		"To: x\n " + pairEximPrefix + deferral + "\n" + envelope,
	} {
		f.Add(text)
	}

	f.Fuzz(func(t *testing.T, text string) {
		// Exim puts its own header first. It indents each header of the client, whose further lines begin with a space.
		headers := "P Received: from h\n  " + strings.ReplaceAll(text, "\n", "\n ")

		p := New(Options{Seed: 1})
		recipients := 0
		for line := range strings.SplitSeq(pairEximPrefix+deferral+"\n"+envelope+headers, "\n") {
			if e := parseEvent(p, line); e.Kind != None {
				checkEvent(t, &e)
				recipients += int(e.DeferredRecipients)
			}
		}
		if recipients != 2 {
			t.Errorf("the message with the headers %q has %d recipients, want 2", headers, recipients)
		}
	})
}
