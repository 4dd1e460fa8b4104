package accountsync_test

import (
	"fmt"
	"time"
)

// This file writes the Postfix log of a node. The mail server keeps running while the agent is down.

const (
	ownersClient = "203.0.113.7"
	spamMessages = 50 // enough for an alarm about an account with the usual mail
)

// A message has been submitted and is in the queue.
type message struct {
	queueID string
	to      string
	bounces bool
}

func (n *node) logf(at time.Time, format string, args ...any) {
	prefix := at.UTC().Format("2006-01-02T15:04:05.000000Z") + " " + n.name + " postfix/"
	n.mailLog = append(n.mailLog, prefix+fmt.Sprintf(format, args...))
}

func (n *node) newQueueID() string {
	n.queueIDs++
	return fmt.Sprintf("4A%08X", n.queueIDs)
}

// logLogin logs a login, and returns the queue ID of the message that is submitted in its session.
func (n *node) logLogin(at time.Time, login, client string) (queueID string) {
	queueID = n.newQueueID()
	n.logf(at, "submission/smtpd[7]: %s: client=unknown[%s], sasl_method=PLAIN, sasl_username=%s",
		queueID, client, login)
	return queueID
}

func (n *node) submit(at time.Time, login, client, to string) message {
	m := message{queueID: n.logLogin(at, login, client), to: to}
	n.logQueued(at, m)
	return m
}

func (n *node) logQueued(at time.Time, m message) {
	n.logf(at, "qmgr[8]: %s: from=<user@example.org>, size=2000, nrcpt=1 (queue active)", m.queueID)
}

func (n *node) deliverAt(at time.Time, m message) {
	status := "dsn=2.0.0, status=sent (250 2.0.0 ok)"
	if m.bounces {
		status = "dsn=5.1.1, status=bounced (host mail.example.net[192.0.2.25] said: 550 5.1.1 User unknown " +
			"(in reply to RCPT TO command))"
	}
	n.logf(at, "smtp[9]: %s: to=<%s>, relay=mail.example.net[192.0.2.25]:25, delay=1, %s", m.queueID, m.to, status)
	n.logf(at, "qmgr[8]: %s: removed", m.queueID)
}

func (n *node) deferDelivery(m message) {
	n.logf(n.now(), "smtp[9]: %s: to=<%s>, relay=mail.example.net[192.0.2.25]:25, delay=1, dsn=4.7.1, status=deferred "+
		"(host mail.example.net[192.0.2.25] said: 451 4.7.1 Greylisted (in reply to RCPT TO command))", m.queueID, m.to)
}

func (n *node) deliver(messages []message) {
	for _, m := range messages {
		n.deliverAt(n.now(), m)
	}
}

// filter passes messages to a content filter, and returns them with the queue IDs under which it has reinjected them.
func (n *node) filter(messages []message) (reinjected []message) {
	for _, m := range messages {
		next := message{queueID: n.newQueueID(), to: m.to, bounces: m.bounces}
		n.logf(n.now(), "smtpd[10]: %s: client=localhost[127.0.0.1]", next.queueID)
		n.logf(n.now(), "lmtp[11]: %s: to=<%s>, relay=127.0.0.1[127.0.0.1]:10024, delay=1, dsn=2.0.0, status=sent "+
			"(250 2.0.0 from MTA(smtp:[127.0.0.1]:10025): 250 2.0.0 Ok: queued as %s)", m.queueID, m.to, next.queueID)
		n.logf(n.now(), "qmgr[8]: %s: removed", m.queueID)
		n.logQueued(n.now(), next)
		reinjected = append(reinjected, next)
	}
	return reinjected
}

// learnUsualMail has the agent read two weeks of mail, which the owner has sent under each of the names. If
// they are a name with and without its domain, the agent takes them for one account.
func (n *node) learnUsualMail(client string, names ...string) {
	n.t.Helper()
	for daysAgo := 14; daysAgo > 0; daysAgo-- {
		at := n.now().AddDate(0, 0, -daysAgo)
		for _, name := range names {
			for i := range 5 {
				n.deliverAt(at, n.submit(at, name, client, fmt.Sprintf("friend%d@example.net", i)))
			}
		}
	}
	n.readLog()
}

// submitSpam submits messages to new recipients, of which two in five will bounce. It uses the clients in turn. The
// default is seven clients in different networks.
func (n *node) submitSpam(login string, count int, clients ...string) (queued []message) {
	for i := range count {
		client := fmt.Sprintf("198.18.%d.9", 100+i%7)
		if len(clients) > 0 {
			client = clients[i%len(clients)]
		}

		n.recipients++
		m := n.submit(n.now(), login, client, fmt.Sprintf("r%d@example.net", n.recipients))
		m.bounces = i%5 < 2
		queued = append(queued, m)
	}
	return queued
}

// sendSpam submits and delivers enough spam for an alarm.
func (n *node) sendSpam(login string) { n.deliver(n.submitSpam(login, spamMessages)) }
