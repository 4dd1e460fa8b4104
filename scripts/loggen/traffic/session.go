package traffic

import (
	"net/netip"
	"strings"
	"time"
)

// This file simulates how the site's MTA handles messages and logins, and writes the resulting log lines. A message
// passes the connection rate limit, greylisting, the recipient check and the content filter, in that order. If it is
// deferred, the client's retries are simulated at once, on a copy of the actor whose clock is set ahead.

// A message is an email that a client tries to deliver in a separate session.
type message struct {
	from       string // empty for a bounce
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

// A connectionRate counts a client's connections in one minute of the log.
type connectionRate struct {
	minute          time.Duration
	connectionCount int
}

// hardErrorLimit is the number of rejections in one session after which Postfix disconnects.
const hardErrorLimit = 20

// attemptDelivery writes a session in which the simulated client tries to deliver a message.
func (s *site) attemptDelivery(a *actor, msg message) {
	if s.isAfterEnd(a.now) {
		return
	}

	a.connect()
	msg.queue = a.enqueue(msg.queue)

	connections := s.countConnection(a)
	if s.connectionRateLimit > 0 && connections > s.connectionRateLimit {
		a.logPostfix("smtpd", "warning: Connection rate limit exceeded: %d from %s for service smtp",
			connections, a.client())
		a.logDisconnect("commands=0/0")
		s.retryLater(a, msg)
		return
	}
	mustWait := s.updateGreylist(a, msg)
	if mustWait {
		a.logGreylisting(msg)
		a.logPostfix("smtpd", "disconnect from %s ehlo=1 mail=1 rcpt=0/%d quit=1 commands=3/%d",
			a.client(), len(msg.to), 3+len(msg.to))
		s.retryLater(a, msg)
		return
	}

	queueID, accepted, rejected := s.handleRecipients(a, msg)
	if len(accepted) > 0 {
		s.handleData(a, queueID, accepted, msg)
	}
	if len(rejected) == hardErrorLimit {
		a.logTooManyErrors()
	}

	// Postfix counts each command as successful/total. EHLO, MAIL and QUIT always succeed, and DATA is sent only if a
	// recipient was accepted.
	data := min(1, len(accepted))
	rcpt := len(accepted) + len(rejected)
	a.logPostfix("smtpd", "disconnect from %s ehlo=1 mail=1 rcpt=%d/%d data=%d quit=1 commands=%d/%d",
		a.client(), len(accepted), rcpt, data, 3+len(accepted)+data, 3+rcpt+data)

	if s.defersUnknownRecipients && len(rejected) > 0 {
		msg.to = rejected
		s.retryLater(a, msg)
	}
}

// retryLater schedules another delivery attempt for a deferred message.
func (s *site) retryLater(a *actor, msg message) {
	const maxAttempts = 12
	msg.attempts++
	if msg.retryDelay == 0 || msg.attempts == maxAttempts {
		return
	}

	later := *a
	if msg.pool != nil {
		later = *randomElement(s.rnd, msg.pool)
		later.now = a.now
	}
	later.waitWithJitter(msg.retryDelay)
	msg.retryDelay = msg.retryDelay * 3 / 2
	s.attemptDelivery(&later, msg)
}

// countConnection counts a connection from the simulated client, and returns how many it has made in this minute.
func (s *site) countConnection(a *actor) int {
	rate := s.connectionRates[a.addr]
	if minute := a.now / time.Minute; rate.minute != minute {
		rate = connectionRate{minute: minute}
	}
	rate.connectionCount++
	s.connectionRates[a.addr] = rate
	return rate.connectionCount
}

// updateGreylist records a delivery attempt in the greylist, and reports whether the message must be deferred. A
// message passes if it is retried after the greylisting delay, or if its network has passed before.
func (s *site) updateGreylist(a *actor, msg message) (mustWait bool) {
	network, _ := a.addr.Prefix(64)
	if a.addr.Is4() {
		network, _ = a.addr.Prefix(24)
	}

	passedAt, hasPassed := s.greylistPassedAt[network]
	if s.greylistDelay == 0 || (hasPassed && a.now >= passedAt) {
		return false
	}

	key := greylistKey{network, msg.from, msg.to[0]}
	first, isRetry := s.greylistedAt[key]
	if !isRetry {
		s.greylistedAt[key] = a.now
		return true
	}
	if a.now-first < s.greylistDelay {
		return true
	}

	// The hosts are simulated one after another, not in time order. Another host of the network may thus have recorded
	// a later time, which this one replaces.
	s.greylistPassedAt[network] = a.now
	return false
}

// logGreylisting logs the deferral of each recipient. A spamtrap among them counts as an offence.
func (a *actor) logGreylisting(msg message) {
	for _, to := range msg.to {
		if isTrap(to) {
			a.recordOffence("trap")
		}
		reply := "450 4.2.0 <" + to + ">: Recipient address rejected: Greylisted, see http://postgrey.example.org/"
		a.logRejection("NOQUEUE", reply, msg.from, to)
	}
}

// handleRecipients accepts or rejects each recipient of a message, and returns both lists. The queue ID is NOQUEUE if
// no recipient was accepted.
func (s *site) handleRecipients(a *actor, msg message) (queueID string, accepted, rejected []string) {
	codes := "550 5.1.1"
	if s.defersUnknownRecipients {
		codes = "450 4.1.1"
	}

	queueID = "NOQUEUE"
	for _, to := range msg.to {
		if s.bouncesUnknownRecipients || s.mailboxExists(to, a.now) {
			accepted = append(accepted, to)
			if len(accepted) == 1 { // the first accepted recipient creates the queue entry
				queueID = a.nextQueueID()
				a.logQueueEntry(queueID)
			}
			continue
		}

		a.recordOffence(rejectionEvent(to))
		reply := codes + " <" + to + ">: Recipient address rejected: User unknown in virtual mailbox table"
		a.logRejection(queueID, reply, msg.from, to)
		rejected = append(rejected, to)
		if len(rejected) == hardErrorLimit {
			break
		}
	}
	return queueID, accepted, rejected
}

func (a *actor) logRejection(queueID, reply, from, to string) {
	a.logPostfix("smtpd", "%s: reject: RCPT from %s: %s; from=<%s> to=<%s> proto=ESMTP helo=<%s>",
		queueID, a.client(), reply, from, to, a.heloName())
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
func (s *site) handleData(a *actor, queueID string, recipients []string, msg message) {
	a.logPostfix("cleanup", "%s: message-id=<%s@%s>", queueID, queueID, a.heloName())
	if msg.spam && s.withProbability(s.spamRejectRate) {
		event := "spam_reject"
		if isTrap(recipients[0]) {
			event = "trap"
		}
		a.recordOffence(event)
		a.logSpamRejection(queueID, msg.from, recipients[0], a.heloName())
		return
	}

	a.logPostfix("qmgr", "%s: from=<%s>, size=%d, nrcpt=%d (queue active)",
		queueID, msg.from, s.randInt(500, 500_000), len(recipients))
	anyDelivered := false
	for _, to := range recipients {
		delivered := s.deliverToMailbox(a, queueID, to)
		anyDelivered = anyDelivered || delivered
	}
	a.logRemoved(queueID)
	if anyDelivered {
		a.recordDelivery(!msg.spam)
	}
}

// deliverToMailbox delivers an accepted message, or bounces it if the mailbox does not exist. It reports whether the
// message was delivered.
func (s *site) deliverToMailbox(a *actor, queueID, to string) bool {
	if !s.mailboxExists(to, a.now) {
		a.recordOffence(rejectionEvent(to))
		a.logBounce(queueID, to)
		return false
	}

	if isTrap(to) {
		a.recordOffence("trap")
	}
	a.logPostfix("lmtp", "%s: to=<%s>, relay=mx1[private/dovecot-lmtp], delay=0.1, delays=0.1/0/0/0, dsn=2.0.0, "+
		"status=sent (250 2.0.0 Saved)", queueID, to)
	return true
}

// These are the values of the last argument of attemptLogin.
const (
	viaSubmission = true
	viaIMAP       = false
)

// attemptLogin writes a login with the right or a wrong password. It uses IMAP, or the submission port to send a
// message.
func (s *site) attemptLogin(a *actor, user string, succeeds, usesSubmission bool) {
	a.beginConnection(loginPort)
	switch {
	case succeeds && usesSubmission:
		a.recordLogin()
		queueID := a.nextQueueID()
		a.logPostfix("submission/smtpd", "%s: client=%s, sasl_method=PLAIN, sasl_username=%s",
			queueID, a.client(), user)
		a.logPostfix("qmgr", "%s: from=<%s>, size=%d, nrcpt=1 (queue active)", queueID, user, s.randInt(500, 500_000))
		a.logRemoved(queueID)
	case succeeds:
		a.recordLogin()
		a.logLine("dovecot: imap-login: Login: user=<%s>, method=PLAIN, rip=%s, lip=192.0.2.25, mpid=%d, TLS, "+
			"session=<%08x>", user, a.addr, a.pid, s.rnd.Uint32())
	case usesSubmission:
		a.recordOffence("auth_failure")
		name := ", sasl_username=" + user
		if s.omitsFailedLoginName {
			name = ""
		}
		a.logPostfix("submission/smtpd", "warning: %s: SASL LOGIN authentication failed: UGFzc3dvcmQ6%s",
			a.client(), name)
	default:
		a.recordOffence("auth_failure")
		a.logLine("dovecot: imap-login: Disconnected (auth failed, 1 attempts in 2 secs): user=<%s>, method=PLAIN, "+
			"rip=%s, lip=192.0.2.25, TLS, session=<%08x>", user, a.addr, s.rnd.Uint32())
	}
}

// The following methods record what each host really did (the ground truth). They ignore events after the end of the
// log.

// recordOffence records a malicious or suspicious action of the host. The argument is the event name that package
// maillog uses, such as "auth_failure".
func (a *actor) recordOffence(event string) {
	if a.gen.isAfterEnd(a.now) {
		return
	}
	a.countSuspiciousLine()
	a.conn.failureTimes = append(a.conn.failureTimes, a.now)
	if a.host.Attacker {
		a.host.Offences = append(a.host.Offences, Offence{At: seconds(a.now), What: event})
		a.conn.offences = append(a.conn.offences, offence{a.now, event})
	}
}

// recordDelivery records a message that reached a mailbox. isWanted is false for spam, whose delay would do no harm.
func (a *actor) recordDelivery(isWanted bool) {
	if a.gen.isAfterEnd(a.now) {
		return
	}
	a.host.Accepted++
	if isWanted && !a.host.Attacker {
		a.host.Messages = append(a.host.Messages, seconds(a.now))
		a.conn.messageTimes = append(a.conn.messageTimes, a.now)
	}
}

func (a *actor) recordLogin() {
	if !a.gen.isAfterEnd(a.now) && !a.host.Attacker {
		a.host.Logins = append(a.host.Logins, seconds(a.now))
		a.conn.loginTimes = append(a.conn.loginTimes, a.now)
	}
}
