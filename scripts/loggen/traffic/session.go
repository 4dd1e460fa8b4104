package traffic

import (
	"net/netip"
	"strings"
	"time"
)

// This file simulates how the site's MTA handles messages and logins, and writes the resulting log lines.

// A message is an email that a client tries to deliver in a separate session.
type message struct {
	from       string
	to         []string
	spam       bool
	retryDelay time.Duration // delay before retrying after a 4xx reply, which grows with each retry; 0 disables retries
	attempts   int
	pool       []*actor // hosts from which a retry may come; nil means the same host
	queue      *queuedMessage
}

// A greylistKey is the triplet by which greylisting identifies a message.
type greylistKey struct {
	net      netip.Prefix
	from, to string
}

type connectionRate struct {
	minute          time.Duration
	connectionCount int
}

// hardErrorLimit is the number of rejections in one session after which Postfix disconnects.
const hardErrorLimit = 20

// attemptDelivery writes a session in which the simulated client tries to deliver a message.
func (s *site) attemptDelivery(a *actor, x message) {
	if s.isAfterEnd(a.now) {
		return
	}
	a.connect()
	x.queue = a.enqueue(x.queue)
	switch {
	case s.exceedsRateLimit(a):
		a.logPostfix("smtpd", "disconnect from %s commands=0/0", a.client())
		s.retryLater(a, x)
		return
	case s.applyGreylisting(a, x):
		a.logPostfix("smtpd", "disconnect from %s ehlo=1 mail=1 rcpt=0/%d quit=1 commands=3/%d", a.client(), len(x.to), 3+len(x.to))
		s.retryLater(a, x)
		return
	}
	q, good, bad := s.handleRecipients(a, x)
	if len(good) > 0 {
		s.handleData(a, q, good, x)
	}
	if len(bad) == hardErrorLimit {
		a.logPostfix("smtpd", "too many errors after RCPT from %s", a.client())
	}
	data := min(1, len(good))
	a.logPostfix("smtpd", "disconnect from %s ehlo=1 mail=1 rcpt=%d/%d data=%d quit=1 commands=%d/%d",
		a.client(), len(good), len(good)+len(bad), data, 3+len(good)+data, 3+len(good)+len(bad)+data)
	if s.defersUnknownRecipients && len(bad) > 0 {
		x.to = bad
		s.retryLater(a, x)
	}
}

// retryLater schedules another delivery attempt for a deferred message.
func (s *site) retryLater(a *actor, x message) {
	const maxAttempts = 12
	x.attempts++
	if x.retryDelay == 0 || x.attempts == maxAttempts {
		return
	}
	later := *a
	if x.pool != nil {
		later = *randomElement(s.rnd, x.pool)
		later.now = a.now
	}
	later.waitWithJitter(x.retryDelay)
	x.retryDelay = x.retryDelay * 3 / 2
	s.attemptDelivery(&later, x)
}

// exceedsRateLimit counts a connection from the simulated client, and reports whether the client has exceeded the
// server's limit of connections per minute. If so, it logs a warning.
func (s *site) exceedsRateLimit(a *actor) bool {
	now := connectionRate{minute: a.now / time.Minute}
	if rate := s.connectionRates[a.addr]; rate.minute == now.minute {
		now = rate
	}
	now.connectionCount++
	s.connectionRates[a.addr] = now
	if s.connectionRateLimit == 0 || now.connectionCount <= s.connectionRateLimit {
		return false
	}
	a.logPostfix("smtpd", "warning: Connection rate limit exceeded: %d from %s for service smtp", now.connectionCount, a.client())
	return true
}

// applyGreylisting reports whether the message is greylisted, and logs the deferral if it is. A message passes if it is
// retried after the greylisting delay, or if its network has passed before.
func (s *site) applyGreylisting(a *actor, x message) bool {
	net, _ := a.addr.Prefix(64)
	if a.addr.Is4() {
		net, _ = a.addr.Prefix(24)
	}
	if since, ok := s.greylistPassedAt[net]; s.greylistDelay == 0 || ok && a.now >= since {
		return false
	}
	key := greylistKey{net, x.from, x.to[0]}
	if first, ok := s.greylistedAt[key]; !ok {
		s.greylistedAt[key] = a.now
	} else if a.now-first >= s.greylistDelay {
		// Hosts are not generated in time order, so this may overwrite the time that another host in the network
		// recorded.
		s.greylistPassedAt[net] = a.now
		return false
	}
	for _, to := range x.to {
		if isTrap(to) {
			a.recordOffence("trap")
		}
		a.logRejection("NOQUEUE", "450 4.2.0 <"+to+">: Recipient address rejected: Greylisted, see http://postgrey.example.org/", x.from, to)
	}
	return true
}

// handleRecipients accepts or rejects each recipient of a message, and returns both lists. The result q is the queue
// ID, or NOQUEUE if no recipient was accepted.
func (s *site) handleRecipients(a *actor, x message) (q string, good, bad []string) {
	reply := "550"
	if s.defersUnknownRecipients {
		reply = "450"
	}
	q = "NOQUEUE"
	for _, to := range x.to {
		if s.bouncesUnknownRecipients || s.mailboxExists(to, a.now) {
			good = append(good, to)
			if len(good) == 1 {
				q = a.nextQueueID()
				a.logPostfix("smtpd", "%s: client=%s", q, a.client())
			}
			continue
		}
		a.recordOffence(rejectionEvent(to))
		a.logRejection(q, reply+" "+reply[:1]+".1.1 <"+to+">: Recipient address rejected: User unknown in virtual mailbox table", x.from, to)
		bad = append(bad, to)
		if len(bad) == hardErrorLimit {
			break
		}
	}
	return q, good, bad
}

func (a *actor) logRejection(q, reply, from, to string) {
	a.logPostfix("smtpd", "%s: reject: RCPT from %s: %s; from=<%s> to=<%s> proto=ESMTP helo=<%s>", q, a.client(), reply, from, to, a.heloName())
}

func (a *actor) heloName() string {
	if a.name == "unknown" {
		return "mail.example.com"
	}
	return a.name
}

func isTrap(to string) bool {
	return to == "honeypot@example.org" || strings.HasSuffix(to, "@old.example.org")
}

func rejectionEvent(to string) string {
	if isTrap(to) {
		return "trap"
	}
	return "unknown_recipient"
}

// handleData writes the lines that follow the DATA command: the content filter's verdict and the deliveries.
func (s *site) handleData(a *actor, q string, good []string, x message) {
	a.logPostfix("cleanup", "%s: message-id=<%s@%s>", q, q, a.heloName())
	if x.spam && s.withProbability(s.spamRejectRate) {
		what := "spam_reject"
		if isTrap(good[0]) {
			what = "trap"
		}
		a.recordOffence(what)
		a.logPostfix("cleanup", "%s: milter-reject: END-OF-MESSAGE from %s: 5.7.1 Spam message rejected; from=<%s> to=<%s> proto=ESMTP helo=<%s>",
			q, a.client(), x.from, good[0], a.heloName())
		return
	}
	a.logPostfix("qmgr", "%s: from=<%s>, size=%d, nrcpt=%d (queue active)", q, x.from, s.randInt(500, 500_000), len(good))
	valid := false
	for _, to := range good {
		valid = s.deliverToMailbox(a, q, to) || valid
	}
	a.logPostfix("qmgr", "%s: removed", q)
	if valid {
		a.recordDelivery(!x.spam)
	}
}

// deliverToMailbox delivers an accepted message, or bounces it if the mailbox does not exist. It reports whether the
// message was delivered.
func (s *site) deliverToMailbox(a *actor, q, to string) bool {
	if !s.mailboxExists(to, a.now) {
		a.recordOffence(rejectionEvent(to))
		a.logPostfix("lmtp", "%s: to=<%s>, relay=mx1[private/dovecot-lmtp], delay=0.1, delays=0/0/0/0, dsn=5.1.1, status=bounced (host mx1[private/dovecot-lmtp] said: 550 5.1.1 <%s> User doesn't exist: %s (in reply to RCPT TO command))", q, to, to, to)
		return false
	}
	if isTrap(to) {
		a.recordOffence("trap")
	}
	a.logPostfix("lmtp", "%s: to=<%s>, relay=mx1[private/dovecot-lmtp], delay=0.1, delays=0.1/0/0/0, dsn=2.0.0, status=sent (250 2.0.0 Saved)", q, to)
	return true
}

// attemptLogin writes an IMAP login or, if submission is set, a login on the submission port to send a message.
func (s *site) attemptLogin(a *actor, user string, right, submission bool) {
	a.beginConnection(true)
	switch {
	case right && submission:
		a.recordLogin()
		q := a.nextQueueID()
		a.logPostfix("submission/smtpd", "%s: client=%s, sasl_method=PLAIN, sasl_username=%s", q, a.client(), user)
		a.logPostfix("qmgr", "%s: from=<%s>, size=%d, nrcpt=1 (queue active)", q, user, s.randInt(500, 500_000))
		a.logPostfix("qmgr", "%s: removed", q)
	case right:
		a.recordLogin()
		a.logLine("dovecot: imap-login: Login: user=<%s>, method=PLAIN, rip=%s, lip=192.0.2.25, mpid=%d, TLS, session=<%08x>", user, a.addr, a.pid, s.rnd.Uint32())
	case submission:
		a.recordOffence("auth_failure")
		name := ", sasl_username=" + user
		if s.omitsFailedLoginName {
			name = ""
		}
		a.logPostfix("submission/smtpd", "warning: %s: SASL LOGIN authentication failed: UGFzc3dvcmQ6%s", a.client(), name)
	default:
		a.recordOffence("auth_failure")
		a.logLine("dovecot: imap-login: Disconnected (auth failed, 1 attempts in 2 secs): user=<%s>, method=PLAIN, rip=%s, lip=192.0.2.25, TLS, session=<%08x>", user, a.addr, s.rnd.Uint32())
	}
}

// The following methods record what each host really did (the ground truth). They ignore events after the end of the
// log.

// recordOffence records a malicious or suspicious action of the host. The argument is the event name that package
// maillog uses, such as "auth_failure".
func (a *actor) recordOffence(what string) {
	if a.gen.isAfterEnd(a.now) {
		return
	}
	a.host.Refused++
	a.conn.failureTimes = append(a.conn.failureTimes, a.now)
	if a.host.Attacker {
		a.host.Offences = append(a.host.Offences, Offence{int(a.now / time.Second), what})
		a.conn.offences = append(a.conn.offences, offence{a.now, what})
	}
}

// recordDelivery records a message that reached a mailbox.
func (a *actor) recordDelivery(wanted bool) {
	if a.gen.isAfterEnd(a.now) {
		return
	}
	a.host.Accepted++
	if wanted && !a.host.Attacker {
		a.host.Messages = append(a.host.Messages, int(a.now/time.Second))
		a.conn.messageTimes = append(a.conn.messageTimes, a.now)
	}
}

func (a *actor) recordLogin() {
	if !a.gen.isAfterEnd(a.now) && !a.host.Attacker {
		a.host.Logins = append(a.host.Logins, int(a.now/time.Second))
		a.conn.loginTimes = append(a.conn.loginTimes, a.now)
	}
}
