package month

import (
	"fmt"
	"strings"
	"time"
)

// eximLogWriter writes the main log of Exim 4.97, which does not include IMAP logins.
//
// A message from a user to one external recipient produces these lines, shortened here:
//
//	ID <= u001@example.org H=office.example.org [192.0.2.131] P=esmtpsa A=plain:u001@example.org S=4711
//	ID => r5@d3.example R=dnslookup T=remote_smtp H=mx.d3.example [203.0.113.4] C="250 OK"
//	ID Completed
//
// Instead of "=>", a deferral has "==" and a bounce has "**".
type eximLogWriter struct{ *generator }

func (e *eximLogWriter) logf(at time.Time, format string, args ...any) {
	e.addLine(at, at.Format("2006-01-02 15:04:05.000 -0700 ")+fmt.Sprintf(format, args...))
}

func (e *eximLogWriter) logMessage(msg *message) string {
	e.queueIDCount++
	id := fmt.Sprintf("1v%04d-%011d-%04d", e.queueIDCount%10_000, e.queueIDCount, e.queueIDCount%10_000)
	host := formatEximHost(msg.client)

	if msg.rejectedAsSpam { // only happens to mail from an SMTP client
		e.logf(msg.at, "%s H=%s X=TLS1.3:TLS_AES_256_GCM_SHA384:256 CV=no A=plain:%s F=<%s> rejected after DATA: spam",
			id, host, msg.login, msg.from)
		return id
	}

	size := 900 + e.rnd.IntN(90_000)
	if msg.isLocal() {
		user := map[int]string{rootUID: "root", listUID: "list"}[msg.localUID]
		e.logf(msg.at, "%s <= %s U=%s P=local S=%d", id, msg.from, user, size)
	} else {
		proto := "esmtps X=TLS1.3:TLS_AES_256_GCM_SHA384:256 CV=no"
		if msg.login != "" {
			proto = "esmtpsa X=TLS1.3:TLS_AES_256_GCM_SHA384:256 CV=no A=plain:" + msg.login
		}
		e.logf(msg.at, "%s <= %s H=%s P=%s S=%d id=%d@example.org", id, msg.from, host, proto, size, e.queueIDCount)
	}

	e.logDeliveries(id, msg)
	return id
}

// formatEximHost formats a client as Exim logs it. A client without a PTR name is shown with its HELO argument.
func formatEximHost(c client) string {
	if c.name == "unknown" {
		return "([10.1.2.3]) [" + c.addr + "]"
	}
	return c.name + " [" + c.addr + "]"
}

// logDeliveries logs the delivery result for each recipient.
func (e *eximLogWriter) logDeliveries(id string, msg *message) {
	at := msg.at
	retryDelay := 10 * time.Minute
	end := at // time of the latest attempt

	for _, r := range msg.to {
		at = at.Add(e.randomDuration(200 * time.Millisecond))
		e.logAttempt(id, at, r.address, r.outcome)
		end = maxTime(end, at)
		if r.outcome == outcomeDeferred {
			e.logAttempt(id, at.Add(retryDelay), r.address, outcomeSent)
			end = maxTime(end, at.Add(retryDelay))
		}
	}
	e.logf(end.Add(100*time.Millisecond), "%s Completed", id)
}

func maxTime(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// logAttempt logs one delivery attempt. Mail for the local domain is always delivered, whatever result is.
func (e *eximLogWriter) logAttempt(id string, at time.Time, to string, result outcome) {
	local, domain, _ := strings.Cut(to, "@")
	if domain == "example.org" {
		e.logf(at, "%s => %s <%s> R=local_user T=maildir_home", id, local, to)
		return
	}

	domainNumber := parseDomainNumber(domain)
	host := fmt.Sprintf("R=dnslookup T=remote_smtp H=mx.%s [%s]", domain, mxAddr(domainNumber))
	switch result {
	case outcomeSent:
		e.logf(at, `%s => %s %s X=TLS1.3:TLS_AES_256_GCM_SHA384:256 CV=yes C="250 OK"`, id, to, host)
	case outcomeDeferred:
		e.logf(at, "%s == %s R=dnslookup T=remote_smtp defer (-44) H=mx.%s [%s]: "+
			"SMTP error from remote mail server after RCPT TO:<%s>: 451 4.2.0 try again later",
			id, to, domain, mxAddr(domainNumber), to)
	case outcomeBounced:
		e.logf(at, "%s ** %s %s: SMTP error from remote mail server after RCPT TO:<%s>: 550 5.1.1 no such user",
			id, to, host, to)
	}
}

func (e *eximLogWriter) logLogin(at time.Time, login string, from client, ok bool) {
	if !ok {
		e.logf(at, "plain authenticator failed for %s: 535 Incorrect authentication data (set_id=%s)",
			formatEximHost(from), login)
	}
}
