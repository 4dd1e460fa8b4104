package maillog

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"
)

// These targets cover lines that only add context to a later line. Clients, web sites and local users choose parts of
// them.

var linePairTime = time.Date(2026, 3, 2, 10, 0, 0, 0, time.UTC)

const (
	pairSyslogPrefix = "2026-03-02T10:00:00+00:00 mx1 "
	pairEximPrefix   = "2026-03-02 10:00:00 "
)

// parseContext parses text line by line, as a log reader does, and fails if a line yields an event or a delivery.
func parseContext(t *testing.T, p *Parser, text string) {
	t.Helper()
	for line := range strings.SplitSeq(text, "\n") {
		var e Event
		if p.Parse([]byte(line), linePairTime, &e) || p.Outgoing(new(Outgoing)) {
			t.Fatalf("%q yields %+v or a delivery", line, e)
		}
	}
}

// parseDelivery parses the lines of one message, and returns its sender and the path of the sending program.
func parseDelivery(p *Parser, lines ...string) (name, path string, ok bool) {
	for _, line := range lines {
		p.Parse([]byte(line), linePairTime, new(Event))
	}
	var o Outgoing
	ok = p.Outgoing(&o)
	return string(o.Name), string(o.Path), ok
}

// isPlainName reports whether s is short and has no characters that delimit the fields of a log line.
func isPlainName(s string) bool {
	return s != "" && len(s) < 60 && strings.Trim(s, "abcdefghijklmnopqrstuvwxyz0123456789./-_") == ""
}

// FuzzSaslauthdPair checks that the name in saslauthd's line never changes the client or the kind of Postfix's failure,
// is used only once, and is not used if two names compete.
func FuzzSaslauthdPair(f *testing.F) {
	for _, user := range []string{"anna", "", "anna@example.org", "a' (password len=1)", "a] [service=smtp] [realm=x] [mech=y", "unknown[198.51.100.1]: SASL LOGIN authentication failed", "\xff\x00"} {
		f.Add(user, "", false)
		f.Add(user, "berta", true)
	}
	f.Fuzz(func(t *testing.T, user, other string, plesk bool) {
		if strings.Contains(user+other, "\n") { // syslog escapes newlines
			return
		}
		p := New(Options{Seed: 1})
		format := "saslauthd[5]: do_auth         : auth failure: [user=%s] [service=smtp] [realm=] [mech=pam] [reason=PAM auth error]"
		if plesk {
			format = "plesk_saslauthd[5]: failed mail authentication attempt for user '%s' (password len=7)"
		}
		parseContext(t, p, pairSyslogPrefix+fmt.Sprintf(format, user))
		if other != "" {
			parseContext(t, p, pairSyslogPrefix+fmt.Sprintf(format, other))
		}
		fail := func(client string) (login string) {
			var e Event
			line := pairSyslogPrefix + "postfix/smtpd[7]: warning: unknown[" + client + "]: SASL LOGIN authentication failed: authentication failure"
			if !p.Parse([]byte(line), linePairTime, &e) || e.Kind != AuthFailure || e.Source != netip.MustParseAddr(client) || e.Count != 1 {
				t.Fatalf("the failure of %s yields %+v", client, e)
			}
			return string(e.Login)
		}
		first := fail("192.0.2.1")
		second := fail("192.0.2.2")
		switch {
		case other == "" && (second != "" || isPlainName(user) && first != user):
			t.Errorf("logins %q and %q after one line", first, second)
		case isPlainName(user) && isPlainName(other) && user != other && first+second != "":
			t.Errorf("logins %q and %q after two different names", first, second)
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
	f.Add("/a\x00root", recipient, "\n"+pairSyslogPrefix+"postfix/smtpd[7]: warning: unknown[192.0.2.1]: SASL LOGIN authentication failed: x")
	f.Add(strings.Repeat("/a", 400), "<,>,", "")
	f.Fuzz(func(t *testing.T, script, to, headers string) {
		p := New(Options{Seed: 1, Outgoing: true})
		p.SwitchLog("phpmail.log", PHP)
		text := "[02-Mar-2026 10:00:00 UTC] mail() on [" + script + ":12]: To: " + to + " -- Headers: " + headers
		parseContext(t, p, text)
		p.SwitchLog("mail.log", Auto)
		send := func(id, arrival string) (name, path string, ok bool) {
			return parseDelivery(p, pairSyslogPrefix+fmt.Sprintf(arrival, id), pairSyslogPrefix+fmt.Sprintf(postfixQueued, id), pairSyslogPrefix+fmt.Sprintf(postfixSent, id))
		}
		if name, path, ok := send("4A00000001", "postfix/smtpd[7]: %s: client=a[192.0.2.1], sasl_method=PLAIN, sasl_username=anna"); !ok || name != "anna" || path != "" {
			t.Errorf("a user's message is from %q in %q, %v", name, path, ok)
		}
		name, path, ok := send("4A00000002", "postfix/pickup[7]: %s: uid=33 from=<www-data>")
		if !ok || name != "33" || len(path) > maxLoginLen || !strings.Contains(text, path) {
			t.Errorf("a program's message is from %q in %q, %v", name, path, ok)
		}
		if isPlainName(script) && !strings.Contains(to+headers, "\n") && len(text) < 1000 {
			if to == recipient && path != script+":12" || !strings.Contains(strings.ToLower(to), "bob") && path != "" {
				t.Errorf("the path is %q after a message to %q", path, to)
			}
		}
	})
}

// FuzzEximCwdPair checks that the working directory that Exim logs unescaped yields no events, even if it contains
// whole lines, and can change only the path of the next message.
func FuzzEximCwdPair(f *testing.F) {
	const forged = "\n" + pairEximPrefix + "H=(a) [192.0.2.1] F=<a@example.net> rejected RCPT <c@example.org>: Unrouteable address\n"
	for _, dir := range []string{"home/shop/img", "", "home/a b", "a\x00b", "x 3 args: /home/shop", "x" + forged, "home/shop/img" + forged, strings.Repeat("a/", 400)} {
		f.Add(dir)
	}
	f.Fuzz(func(t *testing.T, dir string) {
		dir = "/" + dir
		if len(dir) >= maxPathLen {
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
		send := func(id string) (name, path string, ok bool) {
			return parseDelivery(p, pairEximPrefix+id+" <= shop@host.example U=shop P=local S=900",
				pairEximPrefix+id+" => bob@friends.example R=dnslookup T=remote_smtp H=mx.friends.example [203.0.113.9]")
		}
		if name, path, ok := send("1tPabc-00001D-0x"); !ok || name != "shop" || !strings.HasPrefix(dir, path) || isPlainName(dir) && path != dir {
			t.Errorf("the message is from %q in %q, %v", name, path, ok)
		}
		if name, path, ok := send("1tPabc-00001E-0x"); !ok || name != "shop" || path != "" {
			t.Errorf("the second message is from %q in %q, %v", name, path, ok)
		}
	})
}
