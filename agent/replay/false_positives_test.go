package replay

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
)

// Each case in this file writes the log of one client, 192.0.2.7, which CLIENT stands for in a line, and replays it.
// s.repeat(pause, n, f) calls f n times, and advances the time of the log by pause after each call.

const day = 24 * time.Hour

// newScenario returns a scenario that starts after the first three days of an installation.
func newScenario() *scenario { return &scenario{at: time.Date(2026, 3, 10, 8, 0, 0, 0, time.UTC)} }

// imapLogin logs a successful login of the user with the given number.
func (s *scenario) imapLogin(user int) {
	s.logf("dovecot", "imap-login: Login: user=<user%d@example.org>, method=PLAIN, rip=192.0.2.7, lip=192.0.2.25, "+
		"mpid=5, TLS, session=<s>", user)
}

// dailyLogins logs one week in which the given number of users log in daily.
func (s *scenario) dailyLogins(users int) {
	s.repeat(day, 7, func(int) { s.repeat(time.Second, users, s.imapLogin) })
}

// failedLogin logs a failed login on the submission port. An empty name is omitted from the line.
func (s *scenario) failedLogin(name string) {
	if name != "" {
		name = ", sasl_username=" + name
	}
	s.logf("postfix/submission/smtpd[7]", "warning: CLIENT: SASL LOGIN authentication failed: UGFzc3dvcmQ6%s", name)
}

// bruteForceLogins logs n failed logins, each with a different user name.
func (s *scenario) bruteForceLogins(pause time.Duration, n int) {
	s.repeat(pause, n, func(int) { s.failedLogin(fmt.Sprint("name", len(s.lines))) })
}

// submit logs a message from an authenticated user at a service such as "smtpd". The lines in more are added to the
// session, with QID replaced by the queue ID.
func (s *scenario) submit(service string, more ...string) {
	queueID := fmt.Sprintf("5E%08X", len(s.lines))
	s.logf("postfix/"+service+"[7]", "%s: client=CLIENT, sasl_method=PLAIN, sasl_username=user0@example.org", queueID)
	for _, line := range more {
		tag, text, _ := strings.Cut(line, ": ")
		s.logf(tag, "%s", strings.ReplaceAll(text, "QID", queueID))
	}
	s.logf("postfix/qmgr[8]", "%s: from=<user0@example.org>, size=900, nrcpt=1 (queue active)", queueID)
}

func (s *scenario) relayDenied(domain int) {
	s.logf("postfix/smtpd[7]", "NOQUEUE: reject: RCPT from CLIENT: 554 5.7.1 <a@d%d.example>: Relay access denied; "+
		"from=<a@example.org> to=<a@d%[1]d.example> proto=ESMTP helo=<pc>", domain)
}

func (s *scenario) bounceTo(recipient int) {
	s.logf("postfix/smtpd[7]", "NOQUEUE: reject: RCPT from CLIENT: 550 5.1.1 <r%d@example.org>: "+
		"Recipient address rejected: User unknown; from=<> to=<r%[1]d@example.org> proto=ESMTP helo=<gw>", recipient)
}

// repeatLines returns a scenario that logs the same lines 300 times, ten seconds apart. Each line begins with its
// syslog tag, and # is replaced by the iteration number.
func repeatLines(lines ...string) func(*scenario) {
	return func(s *scenario) {
		s.repeat(10*time.Second, 300, func(i int) {
			for _, line := range lines {
				tag, text, _ := strings.Cut(line, ": ")
				s.logf(tag, "%s", strings.ReplaceAll(text, "#", fmt.Sprintf("%03d", i)))
			}
		})
	}
}

// These are common parts of OpenSMTPD's and Dovecot's lines.
const (
	smtpdSession = "smtpd[7]: 0000000000000# smtp "
	smtpdConnect = smtpdSession + "connected address=192.0.2.7 host=pc"
	dovecotPlain = ", rip=192.0.2.7, lip=192.0.2.25, session=<s>"
)

func TestLegitimateClientsAreNotBlocked(t *testing.T) {
	for name, write := range map[string]func(*scenario){
		// These warnings do not reject any mail.
		"Postfix: PTR warning": repeatLines(
			"postfix/smtpd[7]: warning: hostname a.example does not resolve to address 192.0.2.7"),
		"Exim: PTR warning": repeatLines("exim[7]: no host name found for IP address 192.0.2.7"),

		// These clients mistype addresses, which causes further errors.
		"Postfix: malformed recipients": repeatLines(
			"postfix/smtpd[7]: warning: Illegal address syntax from CLIENT in RCPT command: <'a#@b.example'>",
			"postfix/smtpd[7]: too many errors after DATA from CLIENT"),
		"Exim: malformed recipients": repeatLines(
			`exim[7]: SMTP syntax error in "RCPT TO:<a#@@b>" H=(pc) [192.0.2.7] domain missing or malformed`,
			`exim[7]: unqualified recipient rejected: <a#> H=(pc) [192.0.2.7]`,
			`exim[7]: SMTP call from (pc) [192.0.2.7] dropped: too many syntax or protocol errors (last command was "RCPT TO:<a#@@b>")`),
		"OpenSMTPD: malformed recipients": repeatLines(smtpdConnect,
			smtpdSession+`failed-command command="RCPT TO:<a#@@b>" result="501 5.1.3 Recipient address syntax error"`,
			smtpdSession+`failed-command command="DATA" result="503 5.5.4 Invalid command arguments: No recipient specified"`),
		"Courier: malformed recipients": repeatLines(
			`courieresmtpd: error,relay=::ffff:192.0.2.7,port=4#,from=<a@example.org>,to=<a#@@b>: 500 Invalid address`,
			`courieresmtpd: error,relay=::ffff:192.0.2.7,port=4#,msg="502 ESMTP command error",cmd: DATA`),
		"ETRN": repeatLines("postfix/smtpd[7]: warning: reject: ETRN example.org... from CLIENT",
			"exim[7]: H=(pc) [192.0.2.7] rejected ETRN example.org",
			"sm-mta[7]: 6BPKoe4i000#: [192.0.2.7]: ETRN example.org [rejected]"),

		// These errors are caused by the server, not the client.
		"Exim: global connection limit": repeatLines(
			"exim[7]: Connection from [192.0.2.7] refused: too many connections",
			"exim[7]: temporarily refused connection from [192.0.2.7]: connected=19 max=20 reserve=2"),
		"Sendmail: PTR lookup fails temporarily": repeatLines(
			"sm-mta[7]: 6BPKoe4i000#: ruleset=check_rcpt, arg1=<a@example.org>, relay=[192.0.2.7], " +
				"reject=450 4.7.1 <a@example.org>... Relaying temporarily denied. Cannot resolve PTR record for 192.0.2.7"),

		// In these authentication failures, no password was checked.
		"Postfix: unsupported mechanism": repeatLines(
			"postfix/submission/smtpd[7]: warning: CLIENT: SASL CRAM-MD5 authentication failed: Invalid authentication mechanism",
			"postfix/submission/smtpd[7]: warning: CLIENT: SASL NTLM authentication failed: no mechanism available",
			"postfix/submission/smtpd[7]: disconnect from CLIENT ehlo=1 auth=0/2 quit=1 commands=2/4"),
		"Exim: unsupported mechanism": repeatLines(
			`exim[7]: SMTP protocol error in "AUTH NTLM" H=(pc) [192.0.2.7] NTLM authentication mechanism not supported`),
		"Sendmail: mechanism needs TLS": repeatLines(
			"sm-mta[7]: 6BPKoe4i000#: AUTH failure (PLAIN): encryption needed to use mechanism (-16) SASL(-16): x, relay=[192.0.2.7]"),
		"OpenSMTPD: unsupported mechanism": repeatLines(smtpdConnect,
			smtpdSession+`failed-command command="AUTH NTLM" result="504 5.7.4 Security features not supported: AUTH method "NTLM" not supported"`),
		"Cyrus: unsupported mechanism": repeatLines(
			"cyrus/imap[7]: badlogin: [192.0.2.7] NTLM (-notset-) [SASL(-4): no mechanism available: x]"),
		"Dovecot: LOGIN without TLS": repeatLines(
			"dovecot: imap-login: Disconnected: Connection closed (auth failed, 1 attempts in 0 secs): user=<u#@example.org>" + dovecotPlain),
		"Dovecot: AUTHENTICATE with ssl = required": repeatLines(
			"dovecot: imap-login: Disconnected: Connection closed (auth failed, 1 attempts in 0 secs): user=<>, method=PLAIN" + dovecotPlain),
		"appliance that tries AUTH and is greylisted": repeatLines(
			"postfix/smtpd[7]: disconnect from CLIENT ehlo=1 auth=0/1 mail=1 rcpt=0/1 quit=1 commands=3/5"),

		// Thunderbird's account wizard sends commands before the greeting.
		"postscreen: account wizard": repeatLines(
			`postfix/postscreen[7]: PREGREET 33 after 0 from [192.0.2.7]:4711: EHLO we-guess.mozilla.org\r\nQUIT\r\n`,
			`postfix/postscreen[7]: COMMAND PIPELINING from [192.0.2.7]:4711 after EHLO: QUIT\r\n`),
		"Exim: account wizard": repeatLines(
			`exim[7]: SMTP protocol synchronization error (input sent without waiting for greeting): ` +
				`rejected connection from H=[192.0.2.7] input="EHLO we-guess.mozilla.org\r\n"`),
		"Sendmail: account wizard": func(s *scenario) {
			s.repeat(time.Minute, 3, func(int) {
				s.repeat(0, 2, func(int) {
					s.logf("sm-mta[7]",
						"6BPKoe4i000065: rejecting commands from [192.0.2.7] due to pre-greeting traffic after 0 seconds")
					s.logf("sm-mta[7]",
						"6BPKoe4i000065: rejecting server EHLO from [192.0.2.7] due to traffic before response")
				})
				s.imapLogin(0)
			})
		},

		// These users forget to authenticate.
		"Postfix: a message to 30 domains is stuck in an outbox": func(s *scenario) {
			s.repeat(5*time.Minute, 10, func(int) {
				s.logf("postfix/smtpd[7]", "connect from CLIENT")
				s.repeat(time.Second, 30, s.relayDenied)
			})
		},
		"Exim: a message to 30 domains": func(s *scenario) {
			s.repeat(0, 30, func(i int) {
				s.logf("exim[7]",
					"H=(pc) [192.0.2.7] F=<a@example.org> rejected RCPT <a@d%d.example>: relay not permitted", i)
			})
		},
		"Sendmail: a message is stuck in an outbox": repeatLines(
			"sm-mta[7]: 6BPKoe4i000#: ruleset=check_rcpt, arg1=<a@d.example>, relay=[192.0.2.7], " +
				"reject=550 5.7.1 <a@d.example>... Relaying denied"),
		"Courier: a message is stuck in an outbox": repeatLines(
			"courieresmtpd: error,relay=::ffff:192.0.2.7,port=4#,from=<a@example.org>,to=<a@d.example>: 513 Relaying denied."),

		// These clients have authenticated users.
		"Postfix: unknown recipients beside a valid one": func(s *scenario) {
			s.repeat(time.Second, 100, func(i int) {
				s.submit("smtpd", fmt.Sprintf("postfix/smtpd[7]: QID: reject: RCPT from CLIENT: 550 5.1.1 "+
					"<r%d@example.org>: Recipient address rejected: User unknown; "+
					"from=<user0@example.org> to=<r%[1]d@example.org> proto=ESMTP helo=<pc>", i))
			})
		},
		"Postfix: unknown recipients on the submission port": func(s *scenario) {
			s.imapLogin(0)
			repeatLines("postfix/submission/smtpd[7]: NOQUEUE: reject: RCPT from CLIENT: 550 5.1.1 <r#@example.org>: " +
				"Recipient address rejected: User unknown; " +
				"from=<user0@example.org> to=<r#@example.org> proto=ESMTP helo=<pc>")(s)
		},
		"Sendmail: unknown recipients": repeatLines("sm-mta[7]: 6BPKoe4i000#: <r#@example.org>... User unknown",
			"sm-mta[7]: 6BPKoe4i000#: from=<a@example.org>, size=0, class=0, nrcpts=0, proto=ESMTPSA, daemon=MTA, relay=[192.0.2.7]"),
		"Postfix: the spam filter rejects a user's mail": func(s *scenario) {
			s.repeat(time.Second, 100, func(int) {
				s.submit("smtpd", "postfix/cleanup[9]: QID: milter-reject: END-OF-MESSAGE from CLIENT: "+
					"5.7.1 Spam message rejected; from=<user0@example.org> to=<a@example.net> proto=ESMTP helo=<pc>")
			})
		},
		"a login without a message makes the address a user's": func(s *scenario) {
			s.session(" ehlo=2 starttls=1 auth=1 quit=1 commands=5")
			s.repeat(time.Second, 50, s.relayDenied)
		},
		"an infected PC in an office": func(s *scenario) {
			s.dailyLogins(1)
			repeatLines(`postfix/postscreen[7]: PREGREET 9 after 0 from [192.0.2.7]:4711: EHLO pc\r\n`)(s)
		},

		// These addresses have misconfigured devices.
		"three users, and a device that fails under 25 names": func(s *scenario) {
			s.dailyLogins(3)
			s.bruteForceLogins(time.Second, 25)
		},
		"three users, and a deleted account every ten seconds for a day": func(s *scenario) {
			s.dailyLogins(3)
			s.repeat(10*time.Second, 24*360, func(int) { s.failedLogin("former") })
		},
		"one user whose logins fill the pauses of a failing device": func(s *scenario) {
			s.repeat(30*time.Second, 24*120, func(i int) {
				s.imapLogin(0)
				if i%2 == 0 {
					s.failedLogin("")
				}
			})
		},
		"a phone with an old password, every minute for a week": func(s *scenario) {
			s.repeat(time.Minute, 7*24*60, func(int) { s.failedLogin("user0") })
		},
		"five phones with old passwords for three months": func(s *scenario) {
			s.repeat(time.Hour, 90*24, func(i int) { s.failedLogin(fmt.Sprint("user", i%5)) })
		},

		"500 bounces to one address": func(s *scenario) { s.repeat(0, 500, func(int) { s.bounceTo(1) }) },
	} {
		t.Run(name, func(t *testing.T) {
			s := newScenario()
			write(s)

			r := replayLines(t, s.lines)
			for _, b := range r.blocks {
				t.Errorf("%s is blocked for %s, want no block", b.Prefix, b.Evidence)
			}
			for _, exempt := range r.exemptSources {
				t.Errorf("%s needs an exemption for %s, want it below the threshold", exempt.Source, exempt.Evidence)
			}

			// A case proves nothing if the parser ignores its lines.
			if r.eventCount < len(s.lines)/2 {
				t.Errorf("got %d events in %d lines, want at least one in two lines", r.eventCount, len(s.lines))
			}
		})
	}
}

// repeatLine returns a scenario that logs one line n times, with a pause after each.
func repeatLine(pause time.Duration, n int, tag, line string) func(*scenario) {
	return func(s *scenario) { s.repeat(pause, n, func(int) { s.logf(tag, "%s", line) }) }
}

// TestAttackersResemblingLegitimateClientsAreBlocked has the control cases for TestLegitimateClientsAreNotBlocked.
// Guessing passwords closes all ports (ScopeAll), and other attacks close only port 25 (ScopeMX).
func TestAttackersResemblingLegitimateClientsAreBlocked(t *testing.T) {
	for _, tt := range []struct {
		name  string
		scope block.Scope
		write func(*scenario)
	}{
		{"a new login name every 30 minutes", block.ScopeAll, func(s *scenario) {
			s.bruteForceLogins(30*time.Minute, 7)
		}},
		{"a new login name every two days", block.ScopeAll, func(s *scenario) { s.bruteForceLogins(2*day, 9) }},
		{"accepted mail between login names", block.ScopeAll, func(s *scenario) {
			s.repeat(time.Hour, 7, func(i int) {
				s.deliverMessage(i)
				s.bruteForceLogins(0, 1)
			})
		}},
		{"a login to its own account between login names", block.ScopeAll, func(s *scenario) {
			s.repeat(time.Hour, 10, func(int) {
				s.imapLogin(0)
				s.bruteForceLogins(0, 1)
			})
		}},
		{"one account for a week, then 20 login names", block.ScopeAll, func(s *scenario) {
			s.dailyLogins(1)
			s.bruteForceLogins(time.Second, 20)
		}},
		{"three accounts for a week, then 40 login names", block.ScopeAll, func(s *scenario) {
			s.dailyLogins(3)
			s.bruteForceLogins(time.Second, 40)
		}},
		{"three accounts for a week, then a fourth one's password every second", block.ScopeAll, func(s *scenario) {
			s.from("198.51.100.9", func() { s.imapLogin(3) })
			s.dailyLogins(3)
			s.repeat(time.Second, 800, func(int) { s.failedLogin("user3@example.org") })
		}},
		{"three accounts for a week, then eight dormant names in turn", block.ScopeAll, func(s *scenario) {
			s.dailyLogins(3)
			s.repeat(time.Second, 800, func(i int) { s.failedLogin(fmt.Sprint("name", i%8)) })
		}},
		{"Dovecot checks passwords without TLS", block.ScopeAll, repeatLines(
			"dovecot: imap-login: Disconnected (auth failed, 1 attempts in 0 secs): user=<u#>, method=PLAIN" + dovecotPlain)},
		{"Dovecot is configured not to log the method", block.ScopeAll, func(s *scenario) {
			s.logf("dovecot", "imap-login: Login: user=<u>, rip=192.0.2.99, lip=192.0.2.25")
			const failure = "dovecot: imap-login: Disconnected (auth failed, 1 attempts in 2 secs): user=<u#>"
			repeatLines(failure + dovecotPlain)(s)
		}},
		{"AUTH where it is not offered, every hour", block.ScopeMX,
			repeatLine(time.Hour, 7, "postfix/smtpd[7]", "disconnect from CLIENT ehlo=1 auth=0/1 commands=1/2")},
		{"AUTH before STARTTLS closes only port 25", block.ScopeMX,
			repeatLine(time.Second, 60, "postfix/submission/smtpd[7]",
				"disconnect from CLIENT ehlo=1 auth=0/1 commands=1/2")},
		{"AUTH at Postfix 2, with a long host name and a port", block.ScopeMX, func(s *scenario) {
			client := strings.Repeat("label.", 12) + "example[192.0.2.7]:4711"
			s.repeat(time.Second, 7, func(int) {
				for _, what := range []string{"connect", "lost connection after AUTH", "disconnect"} {
					s.logf("postfix/smtpd[7]", "%s from %s", what, client)
				}
			})
		}},
		{"pregreet once a day", block.ScopeMX,
			repeatLine(day, 3, "postfix/postscreen[7]", `PREGREET 9 after 0 from [192.0.2.7]:4711: EHLO pc\r\n`)},
		{"the wizard's greeting with a message after it", block.ScopeMX,
			repeatLine(0, 2, "postfix/postscreen[7]",
				`PREGREET 50 after 0 from [192.0.2.7]:4711: EHLO we-guess.mozilla.org\r\nMAIL FROM:<>\r\n`)},
		{"relay attempts in separate sessions", block.ScopeMX, func(s *scenario) {
			s.repeat(0, 12, func(i int) {
				s.logf("postfix/smtpd[7]", "connect from CLIENT")
				s.relayDenied(i)
			})
		}},
		{"dictionary attack with the null sender", block.ScopeMX, func(s *scenario) { s.repeat(0, 25, s.bounceTo) }},
		{"dictionary attack on port 25 from an office", block.ScopeMX, func(s *scenario) {
			s.dailyLogins(3)
			s.guessRecipients(15)
		}},
		{"Exim: per-client connection limit", block.ScopeMX, repeatLine(200*time.Millisecond, 1200, "exim[7]",
			"Connection from [192.0.2.7] refused: too many connections from that IP address")},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := newScenario()
			tt.write(s)

			r := replayLines(t, s.lines)
			if len(r.blocks) == 0 {
				t.Fatalf("got no block, want one of scope %s", tt.scope)
			}
			if got := r.blocks[0].Scope; got != tt.scope {
				t.Errorf("the block has the scope %s, want %s", got, tt.scope)
			}
		})
	}
}

// A guesser at a dormant name writes the same lines as a device in an office whose account was deleted.
func TestPasswordEverySecondForDormantNameCausesOnlyAlert(t *testing.T) {
	s := newScenario()
	s.dailyLogins(3)
	s.repeat(time.Second, 800, func(int) { s.failedLogin("admin") })

	r := replayLines(t, s.lines)
	for _, b := range r.blocks {
		t.Errorf("%s is blocked for %s, want no block", b.Prefix, b.Evidence)
	}

	cases := r.logins.OpenCases(control.CaseGuessed, time.Time{})
	if len(cases) != 1 || cases[0].Login != "admin" || !strings.Contains(cases[0].Text, "192.0.2.7") {
		t.Errorf("the open cases are %+v, want one with the name and the address", cases)
	}
}
