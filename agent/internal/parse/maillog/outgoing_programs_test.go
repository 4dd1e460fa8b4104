package maillog

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

// TestOutgoingReportsSendingProgramPath checks that the directory or script of a sending program is reported, unless it
// is ambiguous.
func TestOutgoingReportsSendingProgramPath(t *testing.T) {
	const (
		shop   = " cwd=/home/shop/public_html/img 3 args: /usr/sbin/sendmail -t -i\n"
		blog   = " cwd=/home/blog/public_html 4 args: /usr/sbin/sendmail -t -i -fblog@blog.example\n"
		queue  = " cwd=/var/spool/exim4 3 args: /usr/sbin/exim4 -Mc 1tPabc-00001D-0x\n"
		bounce = " cwd=/var/spool/exim4 7 args: /usr/sbin/exim4 -t -oem -oi -f <> -E1tPabc-00001D-0x\n"
		sent   = " => bob@friends.example R=dnslookup T=remote_smtp H=mx.friends.example [203.0.113.9]\n"
		pickup = "postfix/pickup[7]: 4A00000001: uid=33 from=<www-data>\n"
	)
	arrival := func(id, user string) string {
		return " " + id + " <= " + user + "@host.example U=" + user + " P=local S=900\n"
	}
	const one, two = "1tPabc-00001D-0x", "1tPabc-00001E-0x"
	for name, c := range map[string]struct{ lines, want string }{
		"by process":                  {" [4]" + shop + " [5]" + blog + " [4]" + arrival(one, "www-data") + " [4] " + one + sent + " [5]" + arrival(two, "www-data") + " [5] " + two + sent, "www-data in /home/shop/public_html/img, www-data in /home/blog/public_html"},
		"another process":             {" [5]" + shop + " [4]" + arrival(one, "www-data") + " [4] " + one + sent, "www-data in "},
		"one call":                    {queue + shop + bounce + arrival(one, "www-data") + " " + one + sent, "www-data in /home/shop/public_html/img"},
		"two calls from one":          {shop + shop + arrival(one, "www-data") + " " + one + sent, "www-data in /home/shop/public_html/img"},
		"two sites":                   {shop + blog + arrival(one, "www-data") + " " + one + sent, "www-data in "},
		"two sites, with users":       {shop + blog + arrival(one, "blog") + " " + one + sent, "blog in /home/blog/public_html"},
		"an older call":               {shop + arrival(one, "www-data") + arrival(two, "www-data") + " " + two + sent, "www-data in "},
		"a misleading directory name": {" cwd=/home/evil/x 3 args: /home/shop 3 args: /usr/sbin/sendmail -t\n" + arrival(one, "www-data") + " " + one + sent, "www-data in "},
		"PHP's header, by Postfix":    {pickup + "postfix/cleanup[7]: 4A00000001: info: header X-PHP-Originating-Script: 33:contact.php from local; from=<www-data@host.example> to=<bob@friends.example>\n", "33 in contact.php"},
		"a stranger's header":         {"postfix/smtpd[7]: 4A00000001: client=web.example.org[10.0.0.7]\npostfix/cleanup[7]: 4A00000001: info: header X-PHP-Originating-Script: 33:contact.php from local; from=<x> to=<y>\n", " in "},
		"PHP's log":                   {"[02-Mar-2026 10:00:00 Europe/Zurich] mail() on [/var/www/shop/contact.php:12]: To: Bob <bob@friends.example>, eve@friends.example -- Headers: From: x\n" + pickup, "33 in /var/www/shop/contact.php:12"},
		"PHP's log, by syslog":        {"php[9]: mail() on [/var/www/shop/x.php(3) : eval()'d code:1]: To: bob@friends.example -- Headers: From: x\n" + pickup, "33 in /var/www/shop/x.php"},
		"PHP's log about others":      {"php[9]: mail() on [/var/www/shop/x.php:3]: To: joe@friends.example -- Headers: To: bob@friends.example\n" + pickup, "33 in "},
	} {
		if strings.Contains(c.lines, "postfix/") {
			c.lines += fmt.Sprintf(postfixQueued+"\n"+postfixSent, "4A00000001", "4A00000001")
		}
		p := New(Options{Seed: 1, Outgoing: true})
		p.SwitchLog("mail.log", Auto)
		var got []string
		for line := range strings.Lines(c.lines) {
			timestamp := "2026-03-02T10:00:00+00:00 mx1 "
			if line[0] == ' ' {
				timestamp = "2026-03-02 10:00:00"
			} else if line[0] == '[' {
				timestamp = ""
				p.SwitchLog("phpmail.log", PHP)
			}
			var e Event
			p.Parse([]byte(timestamp+line), time.Date(2026, 3, 2, 10, 0, 0, 0, time.UTC), &e)
			if !p.LastLineUseful() && strings.Contains(line, "mail() on") {
				t.Errorf("%s: PHP mail line is not reported as useful", name)
			}
			p.SwitchLog("mail.log", Auto)
			if o := new(Outgoing); p.Outgoing(o) {
				got = append(got, fmt.Sprintf("%s in %s", o.Name, o.Path))
			}
		}
		if s := strings.Join(got, ", "); s != c.want {
			t.Errorf("%s: %q, want %q", name, s, c.want)
		}
	}
}

func TestForgetSendersByUserOrDirectory(t *testing.T) {
	for _, name := range []string{"Shop", "/home/shop", "/home/shop/public_html/img"} {
		p := New(Options{Seed: 1, Outgoing: true})
		lines := []string{
			"2026-03-02 10:00:00 cwd=/home/shop/public_html/img 3 args: /usr/sbin/sendmail -t -i", "2026-03-02 10:00:00 1tPabc-00001D-0x <= shop@host.example U=shop P=local S=900",
		}
		collectOutgoing(p, lines...)
		p.ForgetSenders(name)
		if got := collectOutgoing(p, "2026-03-02 10:00:01 1tPabc-00001D-0x => bob@friends.example R=dnslookup T=remote_smtp H=mx.friends.example [203.0.113.9]"); len(got) != 1 || !strings.HasPrefix(got[0], "3  -") {
			t.Errorf("after forgetting %s: got %q", name, got)
		}
	}
}

// TestEximIgnoresLinesForgedViaDirectoryName covers Exim's unescaped logging of the working directory of sendmail's
// caller, whose name can contain whole log lines.
func TestEximIgnoresLinesForgedViaDirectoryName(t *testing.T) {
	const timestamp, rejected = "2026-03-02 10:00:00 ", "H=(a) [192.0.2.1] F=<a@example.net> rejected RCPT <c@example.org>: Unrouteable address"
	count := func(p *Parser, lines ...string) (n int) {
		var e Event
		for _, l := range lines {
			if p.Parse([]byte(l), time.Date(2026, 3, 2, 10, 0, 0, 0, time.UTC), &e) {
				n++
			}
		}
		return n
	}
	forged := []string{timestamp + "cwd=/home/evil/x", timestamp + rejected, timestamp + "[7] x 3 args: /usr/sbin/sendmail -t", timestamp + rejected, "Mar  2 10:00:00 mx1 postfix/smtpd[7]: NOQUEUE: reject: RCPT from x[192.0.2.1]: 550 5.1.1 <c@example.org>: Recipient address rejected: User unknown in local recipient table; from=<a> to=<c@example.org> proto=SMTP helo=<x>", "y 3 args: /usr/sbin/sendmail -t"}
	for _, mta := range []MTA{Auto, Exim} {
		p := New(Options{Seed: 1, MTA: mta})
		if n := count(p, timestamp+rejected); n != 1 {
			t.Fatalf("genuine line yielded %d events, want 1", n)
		}
		if n := count(p, forged...); n != 0 {
			t.Errorf("%d forged lines yielded events", n)
		}
		later := make([]string, 100)
		for i := range later {
			later[i] = timestamp + rejected
		}
		if n := count(p, later...); n < 50 || n > 99 {
			t.Errorf("%d of 100 later lines yielded events, want 50 to 99", n)
		}
		if n := count(p, "Mar  2 10:00:00 mx1 exim[7]: [1/2] cwd=/home/evil/x", timestamp+rejected); n != 1 {
			t.Errorf("got %d events after a crafted directory in syslog, want 1", n)
		}
		if n := count(p, timestamp+"cwd=/home/shop 3 args: /usr/sbin/sendmail -t", timestamp+rejected); n != 1 {
			t.Errorf("got %d events after a normal directory, want 1", n)
		}
	}
}

// TestMTALinesInPHPLogAreIgnored checks that a web site cannot get an address blocked by writing to PHP's mail log.
func TestMTALinesInPHPLogAreIgnored(t *testing.T) {
	p := New(Options{Seed: 1, Outgoing: true})
	for _, mta := range []MTA{Auto, PHP} {
		var e Event
		p.SwitchLog("phpmail.log", mta)
		got := p.Parse([]byte("2026-03-02 10:00:00 H=(a) [192.0.2.1] F=<a@example.net> rejected RCPT <c@example.org>: Unrouteable address"), time.Now(), &e)
		if got != (mta == Auto) {
			t.Errorf("%s: Parse of an Exim line = %v", mta, got)
		}
		p.Parse([]byte("[02-Mar-2026 10:00:00 UTC] mail() on [/var/www/shop/contact.php:12]: To: bob@friends.example -- Headers: x"), time.Now(), &e)
		if p.LastLineUseful() != (mta == PHP) {
			t.Errorf("%s: PHP line reported as useful = %v", mta, p.LastLineUseful())
		}
	}
}
