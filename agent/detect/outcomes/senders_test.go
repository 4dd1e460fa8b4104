package outcomes

import (
	"fmt"
	"slices"
	"time"
)

// This file has the legitimate clients of port 25: mail queues, callouts and monitors.

// A batch is mail that a Postfix queues all at once.
type batch struct {
	server     server
	recipients []string
	pace       time.Duration
	newPolicy  func() policy // nil if the server defers nothing
	// hasFollowUp adds a good message a minute after the batch. Held rejections can cause a block after the batch's
	// last message, and only a client that connects again gets the trial that ends it.
	hasFollowUp bool
}

func (b batch) run(w *world) {
	q := queue{server: b.server, pace: b.pace}.start(w)
	if b.newPolicy != nil {
		q.defers = b.newPolicy()
	}

	for _, recipient := range b.recipients {
		m := message{recipient: recipient}
		if isInvented(recipient) {
			m.reject = asUnknown
		}
		q.send(m)
	}

	if b.hasFollowUp {
		w.sleep(time.Minute)
		q.send(message{recipient: user(2)})
	}
}

// recipients returns n recipients, which go round a list of names.
func recipients(n, listSize int, name func(int) string) (list []string) {
	for i := range n {
		list = append(list, name(i%listSize))
	}
	return list
}

// mailing returns n recipients, of which every fifth is a deleted mailbox.
func mailing(n int) []string {
	list := recipients(n, n, user)
	for i := 4; i < n; i += 5 {
		list[i] = invented(i)
	}
	return list
}

// asPartner makes the client a known one, with a message every six hours for three days.
func asPartner(w *world) {
	for range 12 {
		w.deliver(w.client, postfix, user(0))
		w.sleep(6 * time.Hour)
	}
}

// rateLimit defers the messages beyond a number in each minute, and passes the others to the next policy, if any.
func rateLimit(perMinute int, line string, next func() policy) func() policy {
	return func() policy {
		var windowEnd time.Time
		count := 0
		defers := func(*session, *message) bool { return false }
		if next != nil {
			defers = next()
		}

		return func(s *session, m *message) bool {
			if !s.w.now.Before(windowEnd) {
				windowEnd = s.w.now.Add(time.Minute)
				count = 0
			}
			count++
			if count <= perMinute {
				return defers(s, m)
			}
			s.log(line, m.recipient, "")
			return true
		}
	}
}

// A deferral logs the deferral of a message at some stage of its session.
type deferral func(s *session, recipient string)

func atRCPT(reply string) deferral {
	return func(s *session, recipient string) { s.reject(recipient, reply) }
}

// afterData returns a deferral of the message, after its recipient was accepted.
func afterData(lines string) deferral {
	return func(s *session, recipient string) {
		s.accepted++
		s.notSent++
		s.log(lines, recipient, "")
	}
}

func byMilter(reply string) deferral {
	return afterData(postfixMilter + reply + "; " + postfixEnvelope)
}

func byProxy(reply string) deferral {
	return afterData("NOQUEUE: client=" + postfixClient + "\nproxy-reject: END-OF-MESSAGE: " + reply + "; " +
		postfixEnvelope)
}

// greylisting defers each valid recipient for five minutes. Unknown recipients are rejected first.
func greylisting(log deferral) func() policy {
	return func() policy {
		return func(s *session, m *message) bool {
			isDeferred := m.reject == nil && s.w.now.Sub(m.firstTry) < 5*time.Minute
			if isDeferred {
				log(s, m.recipient)
			}
			return isDeferred
		}
	}
}

// outage defers all mail for three hours.
func outage(log deferral) func() policy {
	return func() policy {
		return func(s *session, m *message) bool {
			isDeferred := s.w.elapsed() < 3*time.Hour
			if isDeferred {
				log(s, m.recipient)
			}
			return isDeferred
		}
	}
}

const (
	rejectedRecipient = "<RECIPIENT>: Recipient address rejected: "
	eximDeferral      = "temporarily rejected RCPT <RECIPIENT>: "

	hostnameNotFound = "450 4.7.25 Client host rejected: cannot find your hostname, [203.0.113.7]"
	overMessageLimit = "warning: Message delivery request rate limit exceeded: 101 from " + postfixClient +
		" for service smtp"
	senderNotFound = "NOQUEUE: reject: MAIL from " + postfixClient + ": 450 4.1.8 <%[5]s>: Sender address rejected: " +
		"Domain not found; from=<%[5]s> proto=ESMTP helo=<out.example.net>"
	overEximLimit = "H=" + eximClient + " F=<%[5]s> temporarily rejected RCPT <%[3]s>: Host is ratelimited"
)

var postgrey = atRCPT("450 4.2.0 " + rejectedRecipient + "Greylisted for 300 seconds")

// A namedDeferral is one way in which a server defers mail.
type namedDeferral struct {
	name   string
	server server
	log    deferral
}

var greylisters = []namedDeferral{
	{"postgrey", postfix, postgrey},
	{"a policy server's own words", postfix, atRCPT("451 4.7.1 " + rejectedRecipient + "Deferred by policy")},
	{"a reply without a reason", postfix, atRCPT("451 4.7.1 Service unavailable - try again later")},
	{"among the sender restrictions", postfix, atRCPT("451 4.7.1 <news@example.net>: Sender address rejected: Try later")},
	{"a milter after the data", postfix, byMilter("4.7.1 Try again later")},
	{"a milter that names greylisting", postfix, byMilter("4.7.1 Greylisting in action")},
	{"a proxy filter after the data", postfix, byProxy("451 4.7.1 Please come back later")},
	{"Exim", exim, atRCPT(eximDeferral + "greylisted")},
	{"Exim's own words", eximVerbose, atRCPT(eximDeferral + "Deferred due to an unknown triplet")},
}

var failures = []namedDeferral{
	{"the virus scanner is down", postfix, byMilter("4.7.1 Service unavailable - try again later")},
	{"the proxy filter is down", postfix, byProxy("451 4.3.0 Error: queue file write error")},
	{"the user database is down", postfix, atRCPT("451 4.3.0 <RECIPIENT>: Temporary lookup failure")},
	{"the disk is full", postfix, atRCPT("452 4.3.1 Insufficient system storage")},
	{"the resolver is down at MAIL", postfix, func(s *session, _ string) { s.log(senderNotFound, "", "") }},
	{"the resolver is down for the client", postfix, atRCPT(hostnameNotFound)},
	{"the resolver is down for the sender", postfix, func(s *session, to string) { deferredSender.reject(s, to) }},
	{"HELO is not resolved", postfix, atRCPT("450 4.7.1 <out.example.net>: Helo command rejected: Host not found")},
	{"Exim's resolver is down", exim, atRCPT(eximDeferral + "Could not complete sender verify")},
	{"Exim's user database is down", eximVerbose, atRCPT(eximDeferral + "lookup deferred")},
}

// deferredQueues returns a scenario for each deferral. The site has more mail than the queue, whose sender would
// otherwise be exempt.
func deferredQueues(deferrals []namedDeferral, when func(deferral) func() policy, list []string) (all []scenario) {
	for _, d := range deferrals {
		b := batch{server: d.server, recipients: list, pace: 300 * time.Millisecond, newPolicy: when(d.log)}
		all = append(all, scenario{name: d.name, siteSize: 1000, run: b.run})
	}
	return all
}

func rateLimitedQueues() (list []scenario) {
	add := func(name string, server server, listSize int, limit func() policy) {
		b := batch{
			server:     server,
			recipients: recipients(800, listSize, user),
			pace:       50 * time.Millisecond,
			newPolicy:  limit,
		}
		name = fmt.Sprintf("%s, %d recipients", name, listSize)
		list = append(list,
			scenario{name: name + ", new", siteSize: 1000, run: b.run},
			scenario{name: name + ", known", siteSize: 1000, before: asPartner, run: b.run})
	}

	for _, listSize := range []int{1, 800} {
		add("100 messages a minute", postfix, listSize, rateLimit(100, overMessageLimit, nil))
		add("30 connections a minute", postfix, listSize, rateLimit(30, overConnectionLimit, nil))
		add("Exim's ratelimit", exim, listSize, rateLimit(100, overEximLimit, nil))
		add("with greylisting", postfix, listSize, rateLimit(100, overMessageLimit, greylisting(postgrey)))
		add("the resolver is down", postfix, listSize, rateLimit(100, overMessageLimit, outage(atRCPT(hostnameNotFound))))
	}
	return list
}

// heldMail sends 700 messages with BDAT, which a header check puts on hold.
func heldMail(w *world) {
	const hold = postfixQueued + "\npostfix/cleanup[703]: 4F%08[2]X: hold: header Received: from out.example.net " +
		"from " + postfixClient + "; " + postfixEnvelope

	for i := range 700 {
		if s := w.connect(w.client, postfix); s != nil {
			s.log(hold, user(i), "")
			s.log(postfix.quit, "", "ehlo=1 mail=1 rcpt=1 bdat=1 quit=1 commands=5")
			w.close(s.conn)
		}
		w.sleep(300 * time.Millisecond)
	}
}

// quietDomains writes to eight hosted domains that have had no mail, while the server's resolver is down.
func quietDomains(w *world) {
	const reply = "450 4.7.1 Client host rejected: cannot find your reverse hostname, [203.0.113.7]"
	b := batch{server: postfix, recipients: recipients(8, 8, foreign), pace: 20 * time.Second}
	b.newPolicy = outage(atRCPT(reply))
	b.run(w)
}

// listedPartner writes to ten such domains while a DNSBL lists it.
func listedPartner(w *world) {
	const reply = "554 5.7.1 Service unavailable; Client host [203.0.113.7] blocked using bl.example.net"
	for i := range 10 {
		if s := w.connect(w.client, postfix); s != nil {
			s.reject(foreign(i), reply)
			s.quit()
		}
		w.sleep(20 * time.Second)
	}
}

// callouts verifies the 700 valid senders of a mailing that this site has sent. lines are those of a callout.
func callouts(name string, to server, lines string) scenario {
	return scenario{name: name, run: func(w *world) {
		for i := range 700 {
			if s := w.connect(w.client, to); s != nil {
				s.accepted++
				s.log(lines, fmt.Sprintf("club-bounces+%d@example.org", i), "")
				s.quit()
			}
			w.sleep(300 * time.Millisecond)
		}
	}}
}

// sharedIPv6 returns a sender in whose /64 a bot has just tried almost enough unknown recipients for a block. The
// sender then tries one.
func sharedIPv6() scenario {
	run := func(w *world) {
		w.deliver(w.client, postfix, user(1))
		for i := range 13 {
			from := w.client.Next()
			if i == 12 {
				from = w.client
			}
			s := w.connect(from, postfix)
			s.reject(invented(i), postfix.unknownUser)
			s.quit()
		}
	}
	return scenario{name: "Postfix", client: ipv6Client, run: run}
}

// monitors check a port once a second, for an hour.
func monitors() (list []scenario) {
	for _, server := range []server{postfix, submissions, dovecot, exim, eximVerbose, eximAll, sendmail, opensmtpd} {
		list = append(list, scenario{name: server.name, run: func(w *world) {
			for range 3600 {
				if s := w.connect(w.client, server); s != nil {
					s.hangUp()
				}
				w.sleep(time.Second)
			}
		}})
	}
	return list
}

// backlogs returns queues with n messages for some deleted mailboxes, and then a good one.
func backlogs(n, mailboxes int, servers ...server) (list []scenario) {
	for _, server := range servers {
		b := batch{server: server, recipients: append(recipients(n, mailboxes, invented), user(1)), pace: time.Second}
		b.hasFollowUp = true
		list = append(list,
			scenario{name: server.name + ", new", run: b.run},
			scenario{name: server.name + ", known", before: asPartner, run: b.run})
	}
	return list
}

// senders returns the families of legitimate clients of port 25.
func senders() []family {
	return []family{
		{name: "queues: 800 messages against a rate limit", scenarios: rateLimitedQueues()},
		{
			name:      "queues: 700 messages are greylisted",
			scenarios: deferredQueues(greylisters, greylisting, recipients(700, 700, user)),
		}, {
			name:      "queues: greylisted, with 20% deleted mailboxes",
			scenarios: deferredQueues(greylisters, greylisting, mailing(700)),
		}, {
			name:      "queues: 700 messages meet a failure",
			scenarios: deferredQueues(failures, outage, recipients(700, 700, user)),
		}, {
			name:      "queues: 700 messages for a new mailbox meet a failure",
			scenarios: deferredQueues(failures, outage, slices.Repeat([]string{"new@example.org"}, 700)),
		}, {
			name:      "queues: 700 messages are held",
			scenarios: []scenario{{name: "BDAT", siteSize: 1000, run: heldMail}},
		}, {
			name: "queues: hosted domains without recent mail",
			scenarios: []scenario{
				{name: "the resolver is down", run: quietDomains},
				{name: "a partner is listed", before: asPartner, run: listedPartner},
			},
		},
		{
			name: "callouts: 700 valid senders",
			scenarios: []scenario{
				callouts("Postfix", postfix, postfixQueued),
				callouts("Postfix, without QUIT", postfix, postfixQueued+"\nlost connection after RCPT from "+postfixClient),
				callouts("Exim", eximVerbose, ""),
			},
		},
		{name: "partners: a bot in the same /64", scenarios: []scenario{sharedIPv6()}},
		{name: "monitors: one check a second", scenarios: monitors()},
		{
			name:      "backlogs: 500 messages for 12 deleted mailboxes",
			limit:     result{Blocks: 1, HoursBlocked: 3, Trials: 3},
			scenarios: backlogs(500, 12, postfix, postfix450, exim),
		}, {
			name:      "backlogs: 30 deleted mailboxes",
			limit:     result{Blocks: 1, HoursBlocked: 1.5, Trials: 2},
			scenarios: backlogs(30, 30, postfix, postfix450, exim),
		}, {
			name:      "backlogs: 30 deleted mailboxes, and greylisting",
			limit:     result{Blocks: 1, HoursBlocked: 2.5, Trials: 3},
			scenarios: deferredQueues(greylisters[:5], greylisting, append(recipients(30, 30, invented), user(1))),
		}, {
			name:      "backlogs: 100 deleted mailboxes",
			limit:     result{Blocks: 1, HoursBlocked: 11, Trials: 5},
			scenarios: backlogs(100, 100, postfix, postfix450, exim),
		},
	}
}
