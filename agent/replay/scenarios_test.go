package replay

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

// A scenario builds a synthetic log for one client, 192.0.2.7, line by line.
type scenario struct {
	at    time.Time
	lines []string
}

// repeat calls f the given number of times and advances the log time by pause after each call.
func (s *scenario) repeat(pause time.Duration, times int, f func(i int)) {
	for i := range times {
		f(i)
		s.at = s.at.Add(pause)
	}
}

// logf logs a line with a syslog tag. CLIENT stands for the client's name and address.
func (s *scenario) logf(tag, format string, args ...any) {
	text := strings.ReplaceAll(fmt.Sprintf(format, args...), "CLIENT", "host.example.net[192.0.2.7]")
	s.lines = append(s.lines, s.at.Format(time.RFC3339)+" mx1 "+tag+": "+text)
}

// from calls f, and attributes the lines that it logs to another client.
func (s *scenario) from(client string, f func()) {
	first := len(s.lines)
	f()
	for i := first; i < len(s.lines); i++ {
		s.lines[i] = strings.ReplaceAll(s.lines[i], "192.0.2.7", client)
	}
}

// session logs a Postfix session on port 25. numbers holds the command counts of the disconnect line.
func (s *scenario) session(numbers string) {
	s.logf("postfix/smtpd[7]", "connect from CLIENT")
	s.logf("postfix/smtpd[7]", "disconnect from CLIENT%s", numbers)
}

// rejectRecipient logs that Postfix rejected the recipient with the number i. more is appended to the line.
func (s *scenario) rejectRecipient(i int, code, why, more string) {
	s.logf("postfix/smtpd[7]", "NOQUEUE: reject: RCPT from CLIENT: %s <name%d@example.org>: "+
		"Recipient address rejected: %s; from=<a@example.net> to=<name%d@example.org> proto=ESMTP helo=<h>%s",
		code, i, why, i, more)
}

// failVerification logs that Postfix rejected a recipient because its verification failed.
func (s *scenario) failVerification(i int, why string) {
	s.rejectRecipient(i, "550 5.1.1", "undeliverable address: "+why, "")
}

// deferVerification is like failVerification, for a temporary rejection.
func (s *scenario) deferVerification(i int, why string) {
	s.rejectRecipient(i, "450 4.1.1", "unverified address: "+why, "")
}

// backendReply returns the words with which Postfix quotes the reply of a backend server to RCPT TO.
func backendReply(reply string) string {
	return backendReplyPrefix + reply + " (in reply to RCPT TO command)"
}

// acceptMessage logs an accepted message and its delivery status.
func (s *scenario) acceptMessage(i int, relay, status string) {
	queueID := fmt.Sprintf("4D%08X", i)
	s.logf("postfix/smtpd[7]", "%s: client=CLIENT", queueID)
	s.logf("postfix/qmgr[8]", "%s: from=<a@example.net>, size=900, nrcpt=1 (queue active)", queueID)
	s.logf("postfix/lmtp[9]", "%s: to=<reader%d@example.org>, relay=%s, delay=1, delays=0/0/0/1, dsn=2.0.0, status=%s",
		queueID, i%20, relay, status)
	s.logf("postfix/qmgr[8]", "%s: removed", queueID)
}

// deliverMessage logs an accepted message that reaches a local mailbox. i makes its queue ID unique.
func (s *scenario) deliverMessage(i int) { s.acceptMessage(i, "mx1[private/lmtp]", deliveredStatus) }

// guessRecipients logs a dictionary attack with n new unknown recipients, one a second.
func (s *scenario) guessRecipients(n int) {
	s.repeat(time.Second, n, func(int) { s.rejectRecipient(len(s.lines), "550 5.1.1", "User unknown", "") })
}

const (
	backendReplyPrefix = "host in.example.org[10.0.0.5] said: "
	deliveredStatus    = "sent (250 2.0.0 Saved)"
)

// legitimateScenarios are clients that look suspicious in a log. Blocking them would lose legitimate mail.
var legitimateScenarios = map[string]func(s *scenario){
	// These clients try to log in when the server cannot authenticate them.
	"appliance that tries AUTH and then sends": func(s *scenario) {
		s.repeat(20*time.Second, 900, func(int) {
			s.session(" ehlo=1 auth=0/1 mail=1 rcpt=1 data=1 quit=1 commands=5/6")
		})
	},
	"clients that try AUTH before STARTTLS": func(s *scenario) {
		s.repeat(20*time.Second, 900, func(int) {
			s.session(" ehlo=2 starttls=1 auth=1/2 mail=1 rcpt=1 data=1 quit=1 commands=8/9")
		})
	},
	"our authentication server is down": func(s *scenario) {
		s.repeat(10*time.Second, 900, func(i int) {
			s.logf("postfix/submission/smtpd[7]", "connect from CLIENT")
			s.logf("postfix/submission/smtpd[7]", "warning: CLIENT: SASL PLAIN authentication failed: "+
				"Connection lost to authentication server, sasl_username=u%d@example.org", i%30)
			s.logf("postfix/submission/smtpd[7]",
				"disconnect from CLIENT ehlo=2 starttls=1 auth=0/1 quit=1 commands=4/5")
		})
	},
	"saved wrong password in long sessions": func(s *scenario) {
		s.repeat(10*time.Minute, 100, func(int) {
			s.logf("postfix/submission/smtpd[7]",
				"warning: CLIENT: SASL PLAIN authentication failed: , sasl_username=u@example.org")
			s.at = s.at.Add(5 * time.Minute)
			s.logf("postfix/submission/smtpd[7]", "timeout after AUTH from CLIENT")
			s.logf("postfix/submission/smtpd[7]", "disconnect from CLIENT ehlo=2 starttls=1 auth=0/1 commands=3/4")
		})
	},

	// In these cases, recipient verification at a backend server fails.
	"the backend denies relaying": func(s *scenario) {
		s.repeat(time.Minute, 100, func(i int) {
			s.failVerification(i, backendReply("554 5.7.1 <x@example.org>: Relay access denied"))
		})
	},
	"the backend finds the gateway on a DNSBL": func(s *scenario) {
		s.repeat(time.Minute, 100, func(i int) {
			const reply = "554 5.7.1 Service unavailable; Client host [10.0.0.1] blocked using bl.example.net"
			s.deferVerification(i, backendReply(reply))
		})
	},
	"the backend requires TLS": func(s *scenario) {
		s.repeat(time.Minute, 100, func(i int) {
			const reply = "530 5.7.0 Must issue a STARTTLS command first (in reply to MAIL FROM command)"
			s.failVerification(i, backendReplyPrefix+reply)
		})
	},
	"the backend greylists, is full or is down": func(s *scenario) {
		reasons := []string{
			backendReply("450 4.2.0 Greylisted"),
			backendReply("552 5.2.2 Mailbox full"),
			"connect to in.example.org[10.0.0.5]:25: Connection refused",
		}
		s.repeat(time.Minute, 150, func(i int) { s.deferVerification(i, reasons[i%3]) })
	},
	"the name of the backend does not resolve": func(s *scenario) {
		s.repeat(time.Minute, 100, func(i int) {
			s.failVerification(i, "Host or domain name not found. "+
				"Name service error for name=in.example.org type=AAAA: Host not found")
		})
	},
	"Exim: the backend denies relaying": func(s *scenario) {
		s.repeat(time.Minute, 100, func(i int) {
			s.logf("exim[7]", `H=host.example.net [192.0.2.7] F=<a@example.net> rejected RCPT <name%d@example.org>: `+
				`response to "RCPT TO:<name%[1]d@example.org>" from in.example.org [10.0.0.5] was: `+
				`550 5.7.1 Unable to relay`, i)
		})
	},
	"a list with some dead addresses, tried again for a day": func(s *scenario) {
		s.repeat(time.Second, 60, s.deliverMessage)
		s.repeat(20*time.Minute, 72, func(int) {
			s.repeat(time.Second, 12, func(i int) { s.deferVerification(i, backendReply("550 5.1.1 User unknown")) })
		})
	},

	// Monitoring probes send commands without waiting for replies.
	"QUIT without waiting": func(s *scenario) {
		endings := []string{`QUIT from CLIENT: `, `EHLO from CLIENT: QUIT\r\n`, `CONNECT from CLIENT: quit\r\n`}
		s.repeat(time.Minute, 700, func(i int) {
			s.logf("postfix/smtpd[7]", "improper command pipelining after %s", endings[i%3])
		})
	},
	"postscreen: QUIT before the greeting": func(s *scenario) {
		s.repeat(time.Minute, 700, func(int) {
			s.logf("postfix/postscreen[7]", `PREGREET 6 after 0.01 from [192.0.2.7]:4711: QUIT\r\n`)
		})
	},
	"Exim: QUIT without waiting": func(s *scenario) {
		endings := []string{
			`(input sent without waiting for greeting): rejected connection from H=[192.0.2.7] input="QUIT\r\n"`,
			`(next input sent too soon: pipelining was not advertised): ` +
				`rejected "EHLO mon" H=[192.0.2.7] next input="QUIT\r\n"`,
		}
		s.repeat(time.Minute, 700, func(i int) {
			s.logf("exim[7]", "SMTP protocol synchronization error %s", endings[i%2])
		})
	},

	// These clients are the site's own users.
	"a user with an old address book": func(s *scenario) {
		s.repeat(time.Second, 200, func(i int) {
			s.rejectRecipient(i, "550 5.1.1", "User unknown in virtual mailbox table",
				" sasl_method=PLAIN sasl_username=joe@example.org")
		})
	},
	"a user's newsletter, until the server disconnects": func(s *scenario) {
		s.repeat(time.Minute, 100, func(int) {
			s.logf("postfix/submission/smtpd[7]", "too many errors after RCPT from CLIENT")
		})
	},
	"Exim: a user with an old address book": func(s *scenario) {
		s.repeat(time.Second, 200, func(i int) {
			s.logf("exim[7]", "H=(pc) [192.0.2.7] X=TLS1.3:x:256 CV=no F=<joe@example.org> A=plain:joe "+
				"rejected RCPT <name%d@example.org>: Unknown user", i)
		})
	},
	"OpenSMTPD: a user with an old address book": func(s *scenario) {
		s.logf("smtpd[7]", "%016x smtp connected address=192.0.2.7 host=pc", 1)
		s.logf("smtpd[7]", "%016x smtp authentication user=joe result=ok", 1)
		s.repeat(time.Second, 200, func(i int) {
			s.logf("smtpd[7]", `%016x smtp failed-command command="RCPT TO:<name%d@example.org>" `+
				`result="550 Invalid recipient: <name%d@example.org>"`, 1, i, i)
		})
	},
	"cPanel: nonexistent domain": func(s *scenario) {
		s.repeat(time.Minute, 100, func(i int) {
			s.logf("exim[7]", "H=(pc) [192.0.2.7] F=<a@example.net> rejected RCPT <u%d@example.com>: "+
				"The mail server could not deliver mail to u%d@example.com.  The account or domain may not exist, "+
				"they may be blacklisted, or missing the proper dns entries.", i, i)
		})
	},
	"mail to valid recipients, with a copy to an address that discards it": func(s *scenario) {
		s.repeat(time.Minute, 100, func(i int) {
			s.deliverMessage(2 * i)
			s.acceptMessage(2*i+1, "none", "sent (example.org)")
			if i%5 == 0 {
				s.rejectRecipient(i, "550 5.1.1", "User unknown in virtual mailbox table", "")
			}
		})
	},
}

// attackerScenarios resemble legitimateScenarios but must be blocked.
var attackerScenarios = map[string]func(s *scenario){
	// A device that only tries AUTH where it is not offered looks like a slow bot, and delivers nothing.
	"printer, every quarter of an hour": func(s *scenario) {
		s.repeat(15*time.Minute, 96, func(int) { s.session(" ehlo=1 auth=0/1 quit=1 commands=2/3") })
	},
	"printer that tries all mechanisms": func(s *scenario) {
		s.repeat(5*time.Minute, 288, func(int) { s.session(" ehlo=1 auth=0/3 quit=1 commands=2/5") })
	},
	"old client, every minute": func(s *scenario) {
		s.repeat(time.Minute, 700, func(int) { s.session(" ehlo=1 auth=0/1 quit=1 commands=2/3") })
	},
	"scanner with three tries for each of its jobs": func(s *scenario) {
		s.repeat(10*time.Minute, 60, func(int) {
			s.repeat(8*time.Second, 3, func(int) { s.session(" ehlo=1 auth=0/2 quit=1 commands=2/4") })
		})
	},
	"Exim: printer every five minutes": func(s *scenario) {
		s.repeat(5*time.Minute, 288, func(int) {
			s.logf("exim[7]", `SMTP protocol error in "AUTH LOGIN" H=host.example.net [192.0.2.7] `+
				`AUTH command used when not advertised`)
		})
	},
	"OpenSMTPD: printer every five minutes": func(s *scenario) {
		s.repeat(5*time.Minute, 288, func(i int) {
			s.logf("smtpd[7]", "%016x smtp connected address=192.0.2.7 host=host.example.net", i)
			s.logf("smtpd[7]", `%016x smtp failed-command command="AUTH LOGIN" `+
				`result="503 5.5.1 Invalid command: Command not supported"`, i)
		})
	},

	"passwords where AUTH is off": func(s *scenario) {
		s.repeat(15*time.Second, 300, func(int) { s.session(" ehlo=1 auth=0/1 rset=1 quit=1 commands=3/4") })
	},
	"many passwords in a session where it is off": func(s *scenario) {
		s.repeat(30*time.Second, 60, func(int) { s.session(" ehlo=1 auth=0/20 commands=1/21") })
	},
	"passwords where AUTH is off, Postfix 2": func(s *scenario) {
		s.repeat(10*time.Second, 200, func(int) {
			s.logf("postfix/smtpd[7]", "connect from CLIENT")
			s.logf("postfix/smtpd[7]", "lost connection after AUTH from CLIENT")
			s.logf("postfix/smtpd[7]", "disconnect from CLIENT")
		})
	},
	"Exim: passwords where AUTH is off": func(s *scenario) {
		s.repeat(10*time.Second, 200, func(int) {
			s.logf("exim[7]",
				`SMTP protocol error in "AUTH LOGIN" H=(User) [192.0.2.7] AUTH command used when not advertised`)
		})
	},
	"dictionary attack, deferred by the backend with 450": func(s *scenario) {
		s.repeat(5*time.Second, 15, func(i int) {
			s.deferVerification(i, backendReply("550 5.1.1 <x>: Recipient address rejected: User unknown"))
		})
	},
	"dictionary attack, rejected by an Exchange backend": func(s *scenario) {
		s.repeat(5*time.Second, 15, func(i int) {
			const reply = "550 5.1.10 RESOLVER.ADR.RecipientNotFound; Recipient not found by SMTP address lookup"
			s.failVerification(i, backendReply(reply))
		})
	},
	"dictionary attack, rejected by the backend with a multiline reply": func(s *scenario) {
		s.repeat(5*time.Second, 15, func(i int) {
			const reply = "550-5.1.1 The email account that you tried to reach does not exist. 550 5.1.1 Please try"
			s.deferVerification(i, backendReply(reply))
		})
	},
	"dictionary attack, rejected by local delivery": func(s *scenario) {
		s.repeat(5*time.Second, 15, func(i int) {
			s.failVerification(i, fmt.Sprintf(`unknown user: "name%d"`, i))
		})
	},
	"Exim: dictionary attack, rejected by an Exchange backend": func(s *scenario) {
		s.repeat(5*time.Second, 15, func(i int) {
			s.logf("exim[7]", `H=(h) [192.0.2.7] F=<a@example.net> rejected RCPT <name%d@example.org>: `+
				`response to "RCPT TO:<name%[1]d@example.org>" from in.example.org [10.0.0.5] was: `+
				`550 5.1.10 RESOLVER.ADR.RecipientNotFound; not found`, i)
		})
	},
	"spam that Proxmox discards, and a dictionary attack": func(s *scenario) {
		s.repeat(time.Minute, 60, func(i int) {
			s.acceptMessage(i, "127.0.0.1[127.0.0.1]:10023", "sent (250 2.7.0 BLOCKED (1A2B3C))")
		})
		s.at = s.at.Add(time.Hour)
		s.repeat(10*time.Second, 30, func(i int) {
			s.rejectRecipient(i, "550 5.1.1", "User unknown in relay recipient table", "")
		})
	},
	"a HELO that looks like a login": func(s *scenario) {
		s.repeat(5*time.Second, 15, func(i int) {
			s.rejectRecipient(i, "550 5.1.1", "User unknown in virtual mailbox table",
				" sasl_method=PLAIN sasl_username=joe>")
		})
	},
	"a recipient that looks like a login, without HELO": func(s *scenario) {
		s.repeat(5*time.Second, 15, func(i int) {
			s.logf("postfix/smtpd[7]", "NOQUEUE: reject: RCPT from CLIENT: 550 5.1.1 <n%d@example.org>: "+
				"Recipient address rejected: User unknown in virtual mailbox table; "+
				"from=<a@example.net> to=<n%d@example.org> sasl_method=PLAIN sasl_username=joe> proto=SMTP", i, i)
		})
	},
	"Exim: an ident that looks like a login": func(s *scenario) {
		s.repeat(5*time.Second, 15, func(i int) {
			s.logf("exim[7]", "H=(pc) [192.0.2.7] U=x A=plain:joe F=<a@example.net> "+
				"rejected RCPT <name%d@example.org>: Unknown user", i)
		})
	},
	"pregreet with a command other than QUIT": func(s *scenario) {
		s.repeat(time.Minute, 5, func(int) {
			s.logf("postfix/postscreen[7]", `PREGREET 14 after 0.01 from [192.0.2.7]:4711: EHLO QUIT\r\n`)
		})
	},
}

// replayScenario replays the log that write builds, and checks that the parser has understood it.
func replayScenario(t *testing.T, write func(*scenario)) *replay {
	t.Helper()
	s := &scenario{at: time.Date(2026, 3, 2, 8, 0, 0, 0, time.UTC)}
	write(s)

	r := replayLines(t, s.lines)
	if r.eventCount == 0 {
		t.Errorf("got no event, want at least one; the first line is\n%s", s.lines[0])
	}
	return r
}

func TestScenariosBlockOnlyAttackers(t *testing.T) {
	for name, write := range legitimateScenarios {
		t.Run(name, func(t *testing.T) {
			for _, b := range replayScenario(t, write).blocks {
				t.Errorf("%s is blocked for %s, want no block", b.Prefix, b.Evidence)
			}
		})
	}

	for name, write := range attackerScenarios {
		t.Run(name, func(t *testing.T) {
			r := replayScenario(t, write)
			if len(r.blocks) == 0 {
				t.Errorf("got no block after %d events in %d lines, want one", r.eventCount, r.lineCount)
			}
		})
	}
}
