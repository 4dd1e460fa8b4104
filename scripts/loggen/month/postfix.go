package month

import (
	"fmt"
	"strings"
	"time"
)

// postfixLogWriter writes log lines in the format of Postfix 3.7 and Dovecot 2.3.
//
// A message from a user to one external recipient produces these lines, shortened here:
//
//	smtpd: connect from office.example.org[192.0.2.131]
//	smtpd: ID: client=office.example.org[192.0.2.131], sasl_method=PLAIN, sasl_username=u001@example.org
//	cleanup: ID: message-id=<1@example.org>
//	qmgr: ID: from=<u001@example.org>, size=4711, nrcpt=1 (queue active)
//	smtpd: disconnect from office.example.org[192.0.2.131]
//	smtp: ID: to=<r5@d3.example>, relay=mx.d3.example[203.0.113.4]:25, status=sent (250 2.0.0 OK)
//	qmgr: ID: removed
type postfixLogWriter struct{ *generator }

func (p *postfixLogWriter) logf(at time.Time, tag, format string, args ...any) {
	timestamp := at.Format("2006-01-02T15:04:05.000000-07:00")
	p.addLine(at, timestamp+" mx1 "+tag+": "+fmt.Sprintf(format, args...))
}

func (p *postfixLogWriter) logMessage(msg *message) string {
	p.queueIDCount++
	id := fmt.Sprintf("4%09X", p.queueIDCount*7)
	at := msg.at

	smtpd := fmt.Sprintf("postfix/smtpd[%d]", 1000+p.queueIDCount%60)
	login := ""
	if msg.login != "" {
		smtpd = fmt.Sprintf("postfix/submission/smtpd[%d]", 2000+p.queueIDCount%60)
		login = ", sasl_method=PLAIN, sasl_username=" + msg.login
	}

	host := msg.client.name + "[" + msg.client.addr + "]"
	if msg.isLocal() {
		p.logf(at, "postfix/pickup[300]", "%s: uid=%d from=<%s>", id, msg.localUID, msg.from)
	} else {
		p.logf(at, smtpd, "connect from %s", host)
		p.logf(at.Add(200*time.Millisecond), smtpd, "%s: client=%s%s", id, host, login)
	}

	at = at.Add(300 * time.Millisecond)
	p.logf(at, "postfix/cleanup[400]", "%s: message-id=<%d@example.org>", id, p.queueIDCount)
	if msg.rejectedAsSpam {
		p.logf(at, "postfix/cleanup[400]", "%s: milter-reject: END-OF-MESSAGE from %s: 5.7.1 Spam message rejected; "+
			"from=<%s> to=<%s> proto=ESMTP helo=<[127.0.0.1]>", id, host, msg.from, msg.to[len(msg.to)-1].address)
	} else {
		p.logf(at, "postfix/qmgr[500]", "%s: from=<%s>, size=%d, nrcpt=%d (queue active)",
			id, msg.from, 900+p.rnd.IntN(90_000), len(msg.to))
	}
	if !msg.isLocal() {
		p.logf(at.Add(50*time.Millisecond), smtpd, "disconnect from %s ehlo=2 starttls=1 auth=1 mail=1 rcpt=%d data=1 "+
			"quit=1 commands=%d", host, len(msg.to), 6+len(msg.to))
	}

	if !msg.rejectedAsSpam {
		p.logDeliveries(id, at, msg)
	}
	return id
}

// logDeliveries logs the delivery result for each recipient.
func (p *postfixLogWriter) logDeliveries(id string, at time.Time, msg *message) {
	anyDeferred := false
	for _, r := range msg.to {
		at = at.Add(p.randomDuration(200 * time.Millisecond))
		p.logAttempt(id, at, r.address, r.outcome)
		anyDeferred = anyDeferred || r.outcome == outcomeDeferred
	}

	// The deferred recipients are delivered in a second queue run.
	if anyDeferred {
		at = at.Add(10 * time.Minute)
		p.logf(at, "postfix/qmgr[500]", "%s: from=<%s>, size=2000, nrcpt=%d (queue active)", id, msg.from, len(msg.to))
		for _, r := range msg.to {
			if r.outcome == outcomeDeferred {
				p.logAttempt(id, at.Add(time.Second), r.address, outcomeSent)
			}
		}
		at = at.Add(2 * time.Second)
	}

	p.logf(at.Add(100*time.Millisecond), "postfix/qmgr[500]", "%s: removed", id)
}

// logAttempt logs one delivery attempt. Mail for the local domain is always delivered, whatever result is.
func (p *postfixLogWriter) logAttempt(id string, at time.Time, to string, result outcome) {
	_, domain, _ := strings.Cut(to, "@")
	if domain == "example.org" {
		p.logf(at, "postfix/lmtp[600]", "%s: to=<%s>, relay=mx1.example.org[private/dovecot-lmtp], delay=0.2, "+
			"delays=0.1/0/0/0.1, dsn=2.0.0, status=sent (250 2.0.0 <%s> Saved)", id, to, to)
		return
	}

	domainNumber := parseDomainNumber(domain)
	host := fmt.Sprintf("mx.%s[%s]", domain, mxAddr(domainNumber))
	relay := host + ":25"
	switch result {
	case outcomeSent:
		p.logf(at, "postfix/smtp[700]", "%s: to=<%s>, relay=%s, delay=1.1, delays=0.1/0/0.5/0.5, dsn=2.0.0, "+
			"status=sent (250 2.0.0 OK)", id, to, relay)
	case outcomeDeferred:
		p.logf(at, "postfix/smtp[700]", "%s: to=<%s>, relay=%s, delay=1.1, delays=0.1/0/0.5/0.5, dsn=4.2.0, "+
			"status=deferred (host %s said: 451 4.2.0 try again later (in reply to RCPT TO command))",
			id, to, relay, host)
	case outcomeBounced:
		p.logf(at, "postfix/smtp[700]", "%s: to=<%s>, relay=%s, delay=1.1, delays=0.1/0/0.5/0.5, dsn=5.1.1, "+
			"status=bounced (host %s said: 550 5.1.1 <%s>: no such user (in reply to RCPT TO command))",
			id, to, relay, host, to)
	}
}

func (p *postfixLogWriter) logLogin(at time.Time, login string, from client, ok bool) {
	if ok {
		p.logf(at, "dovecot", "imap-login: Login: user=<%s>, method=PLAIN, rip=%s, lip=192.0.2.25, mpid=%d, TLS, "+
			"session=<%x>", login, from.addr, 4000+p.rnd.IntN(9000), p.rnd.Uint32())
		return
	}
	p.logf(at, "dovecot", "imap-login: Disconnected (auth failed, 1 attempts in 2 secs): user=<%s>, method=PLAIN, "+
		"rip=%s, lip=192.0.2.25, TLS, session=<%x>", login, from.addr, p.rnd.Uint32())
}
