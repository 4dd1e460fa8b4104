package replay

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

const day = 24 * time.Hour

// newStory begins after the first three days of an installation.
func newStory() *story { return &story{at: time.Date(2026, 3, 10, 8, 0, 0, 0, time.UTC)} }

func (s *story) imapLogin(user int) {
	s.say("dovecot", "imap-login: Login: user=<user%d@example.org>, method=PLAIN, rip=192.0.2.7, lip=192.0.2.25, mpid=5, TLS, session=<s>", user)
}

// office writes a week in which some users log in daily.
func (s *story) office(users int) {
	s.every(day, 7, func(int) { s.every(time.Second, users, s.imapLogin) })
}

// failedLogin writes a failure on the submission port. An empty name is not logged.
func (s *story) failedLogin(name string) {
	if name != "" {
		name = ", sasl_username=" + name
	}
	s.say("postfix/submission/smtpd[7]", "warning: CLIENT: SASL LOGIN authentication failed: UGFzc3dvcmQ6%s", name)
}

// guessNames writes n failed logins, each under another name.
func (s *story) guessNames(pause time.Duration, n int) {
	s.every(pause, n, func(int) { s.failedLogin(fmt.Sprint("name", len(s.lines))) })
}

// submit writes a message of a user who logs in at a service, such as "smtpd". more are further lines of the session, in
// which QID stands for the queue ID.
func (s *story) submit(service string, more ...string) {
	q := fmt.Sprintf("5E%08X", len(s.lines))
	s.say("postfix/"+service+"[7]", "%s: client=CLIENT, sasl_method=PLAIN, sasl_username=user0@example.org", q)
	for _, line := range more {
		tag, text, _ := strings.Cut(line, ": ")
		s.say(tag, "%s", strings.ReplaceAll(text, "QID", q))
	}
	s.say("postfix/qmgr[8]", "%s: from=<user0@example.org>, size=900, nrcpt=1 (queue active)", q)
}

func (s *story) relayDenied(domain int) {
	s.say("postfix/smtpd[7]", "NOQUEUE: reject: RCPT from CLIENT: 554 5.7.1 <a@d%d.example>: Relay access denied; from=<a@example.org> to=<a@d%[1]d.example> proto=ESMTP helo=<pc>", domain)
}

func (s *story) bounceTo(recipient int) {
	s.say("postfix/smtpd[7]", "NOQUEUE: reject: RCPT from CLIENT: 550 5.1.1 <r%d@example.org>: Recipient address rejected: User unknown; from=<> to=<r%[1]d@example.org> proto=ESMTP helo=<gw>", recipient)
}

// repeat returns a story of 300 rounds of the same lines, ten seconds apart. Each line begins with its tag, and # stands
// for the number of the round.
func repeat(lines ...string) func(*story) {
	return func(s *story) {
		s.every(10*time.Second, 300, func(i int) {
			for _, line := range lines {
				tag, text, _ := strings.Cut(line, ": ")
				s.say(tag, "%s", strings.ReplaceAll(text, "#", fmt.Sprintf("%03d", i)))
			}
		})
	}
}

const (
	smtpdSession = "smtpd[7]: 0000000000000# smtp "
	smtpdConnect = smtpdSession + "connected address=192.0.2.7 host=pc"
	dovecotPlain = ", rip=192.0.2.7, lip=192.0.2.25, session=<s>"
)

func TestLegitimateClientsAreNotBlocked(t *testing.T) {
	for name, write := range map[string]func(*story){
		// Warnings that reject nothing
		"Postfix: PTR warning": repeat("postfix/smtpd[7]: warning: hostname a.example does not resolve to address 192.0.2.7"),
		"Exim: PTR warning":    repeat("exim[7]: no host name found for IP address 192.0.2.7"),

		// Mistyped addresses, and the errors that follow from them
		"Postfix: malformed recipients": repeat(
			"postfix/smtpd[7]: warning: Illegal address syntax from CLIENT in RCPT command: <'a#@b.example'>",
			"postfix/smtpd[7]: too many errors after DATA from CLIENT"),
		"Exim: malformed recipients": repeat(
			`exim[7]: SMTP syntax error in "RCPT TO:<a#@@b>" H=(pc) [192.0.2.7] domain missing or malformed`,
			`exim[7]: unqualified recipient rejected: <a#> H=(pc) [192.0.2.7]`,
			`exim[7]: SMTP call from (pc) [192.0.2.7] dropped: too many syntax or protocol errors (last command was "RCPT TO:<a#@@b>")`),
		"OpenSMTPD: malformed recipients": repeat(smtpdConnect,
			smtpdSession+`failed-command command="RCPT TO:<a#@@b>" result="501 5.1.3 Recipient address syntax error"`,
			smtpdSession+`failed-command command="DATA" result="503 5.5.4 Invalid command arguments: No recipient specified"`),
		"Courier: malformed recipients": repeat(
			`courieresmtpd: error,relay=::ffff:192.0.2.7,port=4#,from=<a@example.org>,to=<a#@@b>: 500 Invalid address`,
			`courieresmtpd: error,relay=::ffff:192.0.2.7,port=4#,msg="502 ESMTP command error",cmd: DATA`),
		"ETRN": repeat("postfix/smtpd[7]: warning: reject: ETRN example.org... from CLIENT",
			"exim[7]: H=(pc) [192.0.2.7] rejected ETRN example.org", "sm-mta[7]: 6BPKoe4i000#: [192.0.2.7]: ETRN example.org [rejected]"),

		// Conditions of the server
		"Exim: global connection limit": repeat("exim[7]: Connection from [192.0.2.7] refused: too many connections",
			"exim[7]: temporarily refused connection from [192.0.2.7]: connected=19 max=20 reserve=2"),
		"Sendmail: PTR lookup fails temporarily": repeat("sm-mta[7]: 6BPKoe4i000#: ruleset=check_rcpt, arg1=<a@example.org>, relay=[192.0.2.7], " +
			"reject=450 4.7.1 <a@example.org>... Relaying temporarily denied. Cannot resolve PTR record for 192.0.2.7"),

		// No password was checked
		"Postfix: unsupported mechanism": repeat(
			"postfix/submission/smtpd[7]: warning: CLIENT: SASL CRAM-MD5 authentication failed: Invalid authentication mechanism",
			"postfix/submission/smtpd[7]: warning: CLIENT: SASL NTLM authentication failed: no mechanism available",
			"postfix/submission/smtpd[7]: disconnect from CLIENT ehlo=1 auth=0/2 quit=1 commands=2/4"),
		"Exim: unsupported mechanism": repeat(`exim[7]: SMTP protocol error in "AUTH NTLM" H=(pc) [192.0.2.7] NTLM authentication mechanism not supported`),
		"Sendmail: mechanism needs TLS": repeat(
			"sm-mta[7]: 6BPKoe4i000#: AUTH failure (PLAIN): encryption needed to use mechanism (-16) SASL(-16): x, relay=[192.0.2.7]"),
		"OpenSMTPD: unsupported mechanism": repeat(smtpdConnect,
			smtpdSession+`failed-command command="AUTH NTLM" result="504 5.7.4 Security features not supported: AUTH method "NTLM" not supported"`),
		"Cyrus: unsupported mechanism": repeat("cyrus/imap[7]: badlogin: [192.0.2.7] NTLM (-notset-) [SASL(-4): no mechanism available: x]"),
		"Dovecot: LOGIN without TLS": repeat(
			"dovecot: imap-login: Disconnected: Connection closed (auth failed, 1 attempts in 0 secs): user=<u#@example.org>" + dovecotPlain),
		"Dovecot: AUTHENTICATE with ssl = required": repeat(
			"dovecot: imap-login: Disconnected: Connection closed (auth failed, 1 attempts in 0 secs): user=<>, method=PLAIN" + dovecotPlain),
		"appliance that tries AUTH and is greylisted": repeat("postfix/smtpd[7]: disconnect from CLIENT ehlo=1 auth=0/1 mail=1 rcpt=0/1 quit=1 commands=3/5"),

		// Thunderbird's account wizard
		"postscreen: account wizard": repeat(
			`postfix/postscreen[7]: PREGREET 33 after 0 from [192.0.2.7]:4711: EHLO we-guess.mozilla.org\r\nQUIT\r\n`,
			`postfix/postscreen[7]: COMMAND PIPELINING from [192.0.2.7]:4711 after EHLO: QUIT\r\n`),
		"Exim: account wizard": repeat(`exim[7]: SMTP protocol synchronization error (input sent without waiting for greeting): ` +
			`rejected connection from H=[192.0.2.7] input="EHLO we-guess.mozilla.org\r\n"`),
		"Sendmail: account wizard": func(s *story) {
			s.every(time.Minute, 3, func(int) {
				s.every(0, 2, func(int) {
					s.say("sm-mta[7]", "6BPKoe4i000065: rejecting commands from [192.0.2.7] due to pre-greeting traffic after 0 seconds")
					s.say("sm-mta[7]", "6BPKoe4i000065: rejecting server EHLO from [192.0.2.7] due to traffic before response")
				})
				s.imapLogin(0)
			})
		},

		// Users who forget to authenticate
		"Postfix: a message to 30 domains is stuck in an outbox": func(s *story) {
			s.every(5*time.Minute, 10, func(int) {
				s.say("postfix/smtpd[7]", "connect from CLIENT")
				s.every(time.Second, 30, s.relayDenied)
			})
		},
		"Exim: a message to 30 domains": func(s *story) {
			s.every(0, 30, func(i int) {
				s.say("exim[7]", "H=(pc) [192.0.2.7] F=<a@example.org> rejected RCPT <a@d%d.example>: relay not permitted", i)
			})
		},
		"Sendmail: a message is stuck in an outbox": repeat("sm-mta[7]: 6BPKoe4i000#: ruleset=check_rcpt, arg1=<a@d.example>, relay=[192.0.2.7], " +
			"reject=550 5.7.1 <a@d.example>... Relaying denied"),
		"Courier: a message is stuck in an outbox": repeat(
			"courieresmtpd: error,relay=::ffff:192.0.2.7,port=4#,from=<a@example.org>,to=<a@d.example>: 513 Relaying denied."),

		// Authenticated users
		"Postfix: unknown recipients beside a valid one": func(s *story) {
			s.every(time.Second, 100, func(i int) {
				s.submit("smtpd", fmt.Sprintf("postfix/smtpd[7]: QID: reject: RCPT from CLIENT: 550 5.1.1 <r%d@example.org>: "+
					"Recipient address rejected: User unknown; from=<user0@example.org> to=<r%[1]d@example.org> proto=ESMTP helo=<pc>", i))
			})
		},
		"Postfix: unknown recipients on the submission port": func(s *story) {
			s.imapLogin(0)
			repeat("postfix/submission/smtpd[7]: NOQUEUE: reject: RCPT from CLIENT: 550 5.1.1 <r#@example.org>: " +
				"Recipient address rejected: User unknown; from=<user0@example.org> to=<r#@example.org> proto=ESMTP helo=<pc>")(s)
		},
		"Sendmail: unknown recipients": repeat("sm-mta[7]: 6BPKoe4i000#: <r#@example.org>... User unknown",
			"sm-mta[7]: 6BPKoe4i000#: from=<a@example.org>, size=0, class=0, nrcpts=0, proto=ESMTPSA, daemon=MTA, relay=[192.0.2.7]"),
		"Postfix: the spam filter rejects a user's mail": func(s *story) {
			s.every(time.Second, 100, func(int) {
				s.submit("smtpd", "postfix/cleanup[9]: QID: milter-reject: END-OF-MESSAGE from CLIENT: 5.7.1 Spam message rejected; "+
					"from=<user0@example.org> to=<a@example.net> proto=ESMTP helo=<pc>")
			})
		},
		"a login without a message makes the address a user's": func(s *story) {
			s.session(" ehlo=2 starttls=1 auth=1 quit=1 commands=5")
			s.every(time.Second, 50, s.relayDenied)
		},
		"an infected PC in an office": func(s *story) {
			s.office(1)
			repeat(`postfix/postscreen[7]: PREGREET 9 after 0 from [192.0.2.7]:4711: EHLO pc\r\n`)(s)
		},

		// Misconfigured devices
		"three users, and a device that fails under 25 names": func(s *story) { s.office(3); s.guessNames(time.Second, 25) },
		"three users, and a deleted account every ten seconds for a day": func(s *story) {
			s.office(3)
			s.every(10*time.Second, 8640, func(int) { s.failedLogin("former") })
		},
		"one user whose logins fill the pauses of a failing device": func(s *story) {
			s.every(30*time.Second, 2880, func(i int) {
				if s.imapLogin(0); i%2 == 0 {
					s.failedLogin("")
				}
			})
		},
		"a phone with an old password, every minute for a week": func(s *story) {
			s.every(time.Minute, 7*1440, func(int) { s.failedLogin("user0") })
		},
		"five phones with old passwords for three months": func(s *story) {
			s.every(time.Hour, 90*24, func(i int) { s.failedLogin(fmt.Sprint("user", i%5)) })
		},

		"500 bounces to one address": func(s *story) { s.every(0, 500, func(int) { s.bounceTo(1) }) },
	} {
		t.Run(name, func(t *testing.T) {
			s := newStory()
			write(s)
			r := replayedLines(t, s.lines)
			if len(r.blocks)+len(r.spared) > 0 {
				t.Errorf("%d exempted, blocks: %+v", len(r.spared), r.blocks)
			}
			if r.found < len(s.lines)/2 {
				t.Errorf("only %d events in %d lines", r.found, len(s.lines))
			}
		})
	}
}

// TestSimilarAttackersAreBlocked has the controls for the test above.
func TestSimilarAttackersAreBlocked(t *testing.T) {
	slowly := func(pause time.Duration, n int, tag, line string) func(*story) {
		return func(s *story) { s.every(pause, n, func(int) { s.say(tag, "%s", line) }) }
	}
	for _, c := range []struct {
		name  string
		scope block.Scope
		write func(*story)
	}{
		{"a new login name every 30 minutes", block.ScopeAll, func(s *story) { s.guessNames(30*time.Minute, 7) }},
		{"a new login name every two days", block.ScopeAll, func(s *story) { s.guessNames(2*day, 9) }},
		{"accepted mail between login names", block.ScopeAll, func(s *story) {
			s.every(time.Hour, 7, func(i int) { s.accepted(i, "mx1[private/lmtp]", delivered); s.guessNames(0, 1) })
		}},
		{"a login to its own account between login names", block.ScopeAll, func(s *story) {
			s.every(time.Hour, 10, func(int) { s.imapLogin(0); s.guessNames(0, 1) })
		}},
		{"one account for a week, then 20 login names", block.ScopeAll, func(s *story) { s.office(1); s.guessNames(time.Second, 20) }},
		{"three accounts for a week, then 40 login names", block.ScopeAll, func(s *story) { s.office(3); s.guessNames(time.Second, 40) }},
		{"three accounts for a week, then a password every second", block.ScopeAll, func(s *story) {
			s.office(3)
			s.every(time.Second, 800, func(int) { s.failedLogin("admin") })
		}},
		{"Dovecot checks passwords without TLS", block.ScopeAll, repeat(
			"dovecot: imap-login: Disconnected (auth failed, 1 attempts in 0 secs): user=<u#>, method=PLAIN" + dovecotPlain)},
		{"Dovecot is configured not to log the method", block.ScopeAll, func(s *story) {
			s.say("dovecot", "imap-login: Login: user=<u>, rip=192.0.2.99, lip=192.0.2.25")
			repeat("dovecot: imap-login: Disconnected (auth failed, 1 attempts in 2 secs): user=<u#>" + dovecotPlain)(s)
		}},
		{"AUTH where it is not offered, every hour", block.ScopeMX,
			slowly(time.Hour, 7, "postfix/smtpd[7]", "disconnect from CLIENT ehlo=1 auth=0/1 commands=1/2")},
		{"AUTH before STARTTLS closes only port 25", block.ScopeMX,
			slowly(time.Second, 60, "postfix/submission/smtpd[7]", "disconnect from CLIENT ehlo=1 auth=0/1 commands=1/2")},
		{"AUTH at Postfix 2, with a long host name and a port", block.ScopeMX, func(s *story) {
			client := strings.Repeat("label.", 12) + "example[192.0.2.7]:4711"
			s.every(time.Second, 7, func(int) {
				for _, what := range []string{"connect", "lost connection after AUTH", "disconnect"} {
					s.say("postfix/smtpd[7]", "%s from %s", what, client)
				}
			})
		}},
		{"pregreet once a day", block.ScopeMX,
			slowly(day, 3, "postfix/postscreen[7]", `PREGREET 9 after 0 from [192.0.2.7]:4711: EHLO pc\r\nQUIT\r\n`)},
		{"the wizard's greeting with a message after it", block.ScopeMX,
			slowly(0, 2, "postfix/postscreen[7]", `PREGREET 50 after 0 from [192.0.2.7]:4711: EHLO we-guess.mozilla.org\r\nMAIL FROM:<>\r\n`)},
		{"relay attempts in separate sessions", block.ScopeMX, func(s *story) {
			s.every(0, 12, func(i int) { s.say("postfix/smtpd[7]", "connect from CLIENT"); s.relayDenied(i) })
		}},
		{"dictionary attack with the null sender", block.ScopeMX, func(s *story) { s.every(0, 25, s.bounceTo) }},
		{"dictionary attack on port 25 from an office", block.ScopeMX, func(s *story) {
			s.office(3)
			s.every(time.Second, 15, func(i int) { s.refused(i, "550 5.1.1", "User unknown", "") })
		}},
		{"Exim: per-client connection limit", block.ScopeMX,
			repeat("exim[7]: Connection from [192.0.2.7] refused: too many connections from that IP address")},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := newStory()
			c.write(s)
			if r := replayedLines(t, s.lines); len(r.blocks) == 0 || r.blocks[0].Scope != c.scope {
				t.Errorf("want a block of scope %s, got %+v", c.scope, r.blocks)
			}
		})
	}
}
