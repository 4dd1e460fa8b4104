package replay

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file has the claims on storms, foreign recipients and greylisting.

// hangUp logs a session in which the client says nothing to a service of Postfix.
func hangUp(service string) logStep {
	tag := "postfix/" + service + "[7]: "
	return logLines(tag+"connect from CLIENT", tag+"lost connection after CONNECT from CLIENT",
		tag+"disconnect from CLIENT commands=0/0")
}

// rejectedSession logs a session in which Postfix gives the same reply to each recipient.
func rejectedSession(reply string, recipients ...string) logStep {
	return func(l *manualLog) {
		l.add("postfix/smtpd[7]: connect from CLIENT")
		for _, name := range recipients {
			l.add("postfix/smtpd[7]: NOQUEUE: reject: RCPT from CLIENT: %s; "+
				"from=<sender@partner.example> to=<%s> proto=ESMTP helo=<host>", reply, l.mailbox(name))
		}
		l.add("postfix/smtpd[7]: disconnect from CLIENT ehlo=1 mail=1 rcpt=0/%d quit=1 commands=3/4", len(recipients))
	}
}

const (
	noPTRReply    = "450 4.7.25 Client host rejected: cannot find your hostname, [ADDR]"
	deniedReply   = "554 5.7.1 <CLIENT>: Client host rejected: Access denied"
	greylistReply = "450 4.2.0 <CLIENT>: Client host rejected: Greylisted"
	dmarcReply    = "5.7.1 rejected by DMARC policy for partner.example"
)

// postfixFilter logs a content filter's verdict, whose two parts surround the envelope.
func postfixFilter(before, after string) logStep {
	const envelope = "; from=<sender@partner.example> to=<anna@example.org> proto=ESMTP helo=<host>"
	return logLines("postfix/cleanup[7]: 4F2A1B: " + before + envelope + after)
}

func rcptGreylisted(recipient string) logStep { return rejectedSession(greylistReply, recipient) }

// overPostfixLimit logs that the client exceeds a limit of Postfix.
func overPostfixLimit(limit string) logStep {
	return logLines("postfix/smtpd[7]: warning: " + limit + " limit exceeded: 51 from CLIENT for service smtp")
}

// newForeignRcpt logs a rejected recipient in a new domain.
func newForeignRcpt(reply string) logStep {
	return func(l *manualLog) { l.run(rejectedSession(reply, "info@"+l.name(anyNew)+".example")) }
}

// dovecotEnd logs the end of a session without a login. fields follow the addresses.
func dovecotEnd(service, text, fields string) logStep {
	const format = "dovecot: %s-login: %s: user=<>, rip=ADDR, lip=203.0.113.25%s, session=<NEWID>"
	return logLines(fmt.Sprintf(format, service, text, fields))
}

const noAuthAttempts = "Disconnected: Connection closed (no auth attempts in 0 secs)"

// noStorm checks that steps cause no block although they are repeated five times a second, for twice the limit.
func noStorm(steps ...logStep) logStep {
	return branch(every(time.Second, 200, atOnce(5, steps...)), hasBlocks(0))
}

var (
	localMail = fromAddr(distantAddr, mailTo("anna", "ben"))

	// healthChecks logs one check of each port.
	healthChecks = sequence(
		logLines("postfix/postscreen[6]: CONNECT from [ADDR]:4711 to [203.0.113.25]:25",
			"postfix/postscreen[6]: PASS OLD [ADDR]:4711"),
		hangUp("smtpd"), hangUp("submission/smtpd"), hangUp("smtps/smtpd"),
		dovecotEnd("imap", noAuthAttempts, ""),
		dovecotEnd("imap", noAuthAttempts, ", TLS handshaking: Connection closed"),
		dovecotEnd("pop3", noAuthAttempts, ""))
)

var stormClaims = []claim{
	says(`A storm is 500 sessions, or 500 rejections, of an unknown client on one service: the MX ports, the submission
		ports or the mailbox ports. The current minute of the clock and the five before it count.`,
		branch(atOnce(499, hangUp("smtpd"), hangUp("submission/smtpd"), dovecotEnd("imap", noAuthAttempts, "")),
			hasBlocks(0)),
		branch(blockedAt(50, noPause, rejectedSession(deniedReply, slices.Repeat([]string{anyNew}, 10)...))),
		branch(blockedAt(500, noPause, rejectedSession(noPTRReply, anyNew))),
		branch(mailTo("anna"), noStorm(hangUp("smtpd"))),
		branch(loginAs("anna"), noStorm(hangUp("smtpd"))),
		blockedWithin(500, 6*time.Minute-time.Second, 6*time.Minute, hangUp("smtpd"))),

	says(`A storm adds 100 points, at most once in that time.`,
		adds(inProtocol, 100, atOnce(1000, hangUp("smtpd")))),

	says(`On the MX ports it closes port 25, and on the others all protected ports, even if port 25 is already closed.`,
		atOnce(500, hangUp("smtpd")), blockCloses(block.ScopeMX),
		branch(atOnce(500, dovecotEnd("imap", noAuthAttempts, "")), blockCloses(block.ScopeAll)),
		branch(atOnce(500, authBeforeTLS), blockCloses(block.ScopeAll))),

	says(`It is also a storm if an unknown client exceeds its limit of simultaneous connections 30 times in each of six
		periods of ten minutes, while none of its mail is deferred.`,
		branch(blockedBetween(240, 360, 10*time.Second, overPostfixLimit("Connection concurrency"))),
		branch(blockedBetween(240, 360, 10*time.Second, logLines(
			"postfix/postscreen[6]: NOQUEUE: reject: CONNECT from [ADDR]:4711: too many connections"))),
		branch(blockedBetween(240, 360, 10*time.Second, logLines(
			"exim[7]: Connection from [ADDR] refused: too many connections from that IP address"))),
		branch(blockedBetween(240, 360, 10*time.Second, logLines(
			"sm-mta[7]: ruleset=check_relay, arg1=[ADDR], arg2=ADDR, relay=[ADDR], "+
				"reject=421 4.3.2 Too many open connections."))),
		branch(every(21*time.Second, 700, overPostfixLimit("Connection concurrency")), hasBlocks(0)),
		branch(every(20*time.Minute, 6, atOnce(400, overPostfixLimit("Connection concurrency"))), hasBlocks(0)),
		branch(every(10*time.Second, 700, overPostfixLimit("Connection rate")), hasBlocks(0)),
		branch(every(10*time.Second, 700, overPostfixLimit("Connection concurrency"), rcptGreylisted(anyNew)),
			hasBlocks(0)),
		mailTo("anna"), every(10*time.Second, 700, overPostfixLimit("Connection concurrency")), hasBlocks(0)),

	says(`Greylisting, a failure of your server, a retry of a deferred recipient or a further bounce to the same unknown
		recipient is no rejection, and excuses one session.`,
		noStorm(rcptBounce("former"), hangUp("smtpd")),
		noStorm(rcptGreylisted(anyNew)),
		noStorm(rejectedSession("451 4.3.0 <x@example.org>: Temporary lookup failure", anyNew)),
		noStorm(rejectedSession("552 5.2.2 <x@example.org>: Recipient address rejected: Mailbox is full", anyNew)),
		noStorm(rejectedSession(noPTRReply, "anna")),
		localMail,
		noStorm(rejectedSession("550 5.1.1 <anna@example.org>: Recipient address rejected: User unknown", "anna"))),

	says(`On Postfix and Sendmail, a content filter's rejection for a reason such as DMARC does not count.`,
		noStorm(postfixFilter("milter-reject: END-OF-MESSAGE from CLIENT: "+dmarcReply, "")),
		noStorm(postfixFilter("reject: header Subject: hello from CLIENT", ": 5.7.1 not accepted here")),
		noStorm(logLines(
			"sm-mta[7]: 622A0000000001: from=<sender@partner.example>, size=126, class=0, nrcpts=1, "+
				"proto=ESMTP, daemon=MTA, relay=[ADDR]",
			"sm-mta[7]: 622A0000000001: Milter: data, reject=550 "+dmarcReply)),
		blockedAt(500, noPause,
			postfixFilter("milter-reject: END-OF-MESSAGE from CLIENT: 5.7.1 ADDR is listed in a DNSBL", ""))),

	says(`Sessions are counted for each port that the log distinguishes, so a monitor may check each of them once a
		second.`,
		every(time.Second, 600, healthChecks), hasBlocks(0)),

	says(`If another restriction rejects a recipient in a foreign domain first, a new domain adds 15 points too, and
		repeats add none.`,
		localMail,
		branch(blockedAt(7, noPause, newForeignRcpt(deniedReply))),
		adds(inProtocol, 15, atOnce(50, rejectedSession(deniedReply, "a@one.example", "b@two.example")))),

	says(`A domain is foreign if it has had no mail and is neither in own_domains nor in the server's config, once any
		local domain is known. Deferrals, failures of your server and the recipients of a known client do not count.`,
		adds(inProtocol, 0, newForeignRcpt(deniedReply)), localMail,
		adds(inProtocol, 0, rejectedSession(deniedReply, anyNew), newForeignRcpt(greylistReply)),
		adds(inProtocol, 0, newForeignRcpt("451 4.3.5 Server configuration error")),
		adds(inProtocol, 0, newForeignRcpt(noPTRReply)),
		mailTo("anna"), adds(inProtocol, 0, newForeignRcpt(deniedReply))),

	says(`A greylisted recipient that has had mail in the last two to four weeks offsets the client's next two
		unknown recipients, so that a new mailing list is not blocked while its valid recipients wait. Each does so
		once for a client in that time. Unused offsets expire after a day without offences or further such
		recipients.`,
		localMail,
		branch(rcptGreylisted(anyNew), adds(inDictionary, 10, newUnknownRcpt)),
		atOnce(3, rcptGreylisted("anna")),
		branch(elapse(day+time.Second), adds(inDictionary, 10, newUnknownRcpt)),
		adds(inDictionary, 0, newUnknownRcpt, newUnknownRcpt), adds(inDictionary, 10, newUnknownRcpt), isUnknown(),
		elapse(2*day), rcptGreylisted("anna"), adds(inDictionary, 10, newUnknownRcpt),
		rcptGreylisted("ben"), adds(inDictionary, 0, newUnknownRcpt)),

	says(`A valid recipient that Sendmail's milter greylists offsets two unknown ones, also in the same message.`,
		fromAddr(distantAddr, mailTo("anna")),
		branch(sendmailGreylisted("anna"), addsNothing(sendmailUnknown("former"), sendmailUnknown("left")),
			adds(inDictionary, 10, sendmailUnknown("retired"))),
		branch(addsNothing(sendmailGreylisted("anna", "former", "left"))),
		branch(adds(inDictionary, 10, sendmailGreylisted("anna", "former", "left", "retired"))),
		adds(inDictionary, 10, sendmailGreylisted("unused", "former"))),

	says(`A milter of Sendmail that fails or limits a rate causes no greylisted attempts.`,
		sendmailUnknown("former"),
		sendmailRejections([]string{
			"sm-mta[7]: 52D0NEWID: Milter: to=<anna@example.org>, reject=451 4.3.2 Please try again later",
		}, nil),
		hasEvents(maillog.Greylisted, 0)),
}

// openSMTPDSession logs a session of OpenSMTPD that has the given lines between its start and its end.
func openSMTPDSession(lines ...string) logStep {
	return func(l *manualLog) {
		prefix := fmt.Sprintf("smtpd[7]: %016x smtp ", len(l.lines))
		l.add("%sconnected address=ADDR host=<unknown>", prefix)
		for _, line := range lines {
			l.add("%s%s", prefix, line)
		}
		l.add("%sdisconnected reason=quit", prefix)
	}
}

func TestStormsAreRecognizedOnEachServer(t *testing.T) {
	const (
		postfixWarning = "postfix/smtpd[7]: warning: CLIENT: "
		eximClient     = "exim[7]: H=(host) [ADDR] F=<sender@partner.example> "
	)
	tests := map[string]struct {
		session logStep
		want    block.Scope // ScopeNone if the sessions are no storm
	}{
		"Postfix, invalid mechanism": {
			session: logLines(postfixWarning + "SASL LOGIN authentication failed: Invalid authentication mechanism"),
			want:    block.ScopeMX,
		},
		"Postfix, login server down": {
			session: sequence(
				logLines(postfixWarning+"SASL PLAIN authentication failed: Connection lost to authentication server"),
				hangUp("smtpd")),
			want: block.ScopeNone,
		},
		"postscreen, hang-up": {
			session: logLines("postfix/postscreen[6]: HANGUP after 0 from [ADDR]:4711 in tests before SMTP handshake"),
			want:    block.ScopeMX,
		},
		"Exim, access denied": {
			session: logLines(eximClient + "rejected RCPT <NEWID@example.org>: go away"),
			want:    block.ScopeMX,
		},
		"Exim, deferred": {
			session: logLines(
				eximClient+"temporarily rejected RCPT <NEWID@example.org>: lookup deferred",
				"exim[7]: SMTP connection from (host) [ADDR] closed by QUIT"),
			want: block.ScopeNone,
		},
		"Sendmail, no MAIL": {
			session: logLines("sm-mta[7]: 622ANEWID: host.example.net [ADDR] " +
				"did not issue MAIL/EXPN/VRFY/ETRN during connection to MTA"),
			want: block.ScopeMX,
		},
		"OpenSMTPD, only QUIT": {
			session: openSMTPDSession(),
			want:    block.ScopeMX,
		},
		"OpenSMTPD, server failure": {
			session: openSMTPDSession(
				`failed-command command="RCPT TO:<anna@example.org>" result="451 Temporary failure"`),
			want: block.ScopeNone,
		},
		"Dovecot, POP3 without TLS": {
			session: dovecotEnd("pop3", "Disconnected: Connection closed (tried to use disallowed plaintext auth)", ""),
			want:    block.ScopeAll,
		},
		"Dovecot, auth process down": {
			session: dovecotEnd("imap",
				"Disconnected: Auth process broken (disconnected before auth was ready, waited 0 secs)", ""),
			want: block.ScopeNone,
		},
		"Cyrus, invalid mechanism": {
			session: logLines("cyrus/imap[7]: badlogin: host.example.net [ADDR] NTLM " +
				"[SASL(-4): no mechanism available: none]"),
			want: block.ScopeAll,
		},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			l := newManualLog(t)
			if tt.want == block.ScopeNone {
				l.run(noStorm(tt.session))
				return
			}
			l.run(blockedAt(500, noPause, tt.session), blockCloses(tt.want))
		})
	}
}
