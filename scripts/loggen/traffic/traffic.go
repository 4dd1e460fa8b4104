// Package traffic generates synthetic logs of a mail host that runs Postfix and Dovecot, together with the ground truth
// about each client. New generates one day of scripted hosts: attackers, ordinary senders, and legitimate hosts that
// look suspicious. NewRandomized generates hosts whose behavior is drawn from random distributions. Each log is a pure
// function of its options.
//
// Timestamps are ISO 8601 in UTC, as rsyslog writes them. Attackers use documentation and benchmark addresses
// (198.18/15, 198.51.100/23, 2001:db8::/32). Legitimate hosts are in 192.0.2/24, 203.0.113/24, 100.128/9 and
// 2001:db8:600d::/48. With NewRandomized, hosts of both kinds share 198.18/15 and 2001:db8::/32.
package traffic

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"time"
)

// Options configures New.
type Options struct {
	Seed uint64
	// Lines is the approximate number of log lines to generate, and must be at least 20000. The log can be longer,
	// because the fixed scenarios alone produce about 135000 lines, or 205000 if Lines is 100000.
	Lines int
	// Balancer makes all lines come from one address, a load balancer that hides its clients from the MTA. The attack
	// starts one hour after the legitimate mail.
	Balancer bool
}

// Host records what one client in the log really is and did, to check detection results against. It is also written to
// the JSON file of loggen's -truth flag.
type Host struct {
	Prefix   netip.Prefix `json:"prefix"` // the host's /32 or /64, or its /128 if it shares a /64
	Role     string       `json:"role"`
	Attacker bool         `json:"attacker"`
	Accepted int          `json:"accepted"` // number of accepted messages
	Refused  int          `json:"refused"`  // number of log lines that may raise the host's score

	// The remaining fields are set only in logs from NewRandomized. Times are in seconds since the start of the log.
	Messages []int     `json:"messages,omitempty"` // times of legitimate messages accepted on port 25
	Logins   []int     `json:"logins,omitempty"`   // times of legitimate logins
	Offences []Offence `json:"offences,omitempty"` // offences, if the host is an attacker
	Late     []Delay   `json:"late,omitempty"`     // messages delayed by a block, see Log.WithFirewall
	UsesMX   bool      `json:"uses_mx,omitempty"`  // whether the host connects to port 25

	hasLines bool // whether the log contains at least one line for the host
}

// Offence is one malicious action of an attacker. What is the name that the agent's config uses for it.
type Offence struct {
	At   int    `json:"at"`
	What string `json:"what"`
}

// Delay describes a delayed message, with times in seconds. A message that bounced counts as delayed by five days.
type Delay struct {
	At int `json:"at"` // time at which the message would have arrived
	By int `json:"by"`
}

// Truth records which hosts in a log are attackers and what each host did. Detection results are compared with it.
type Truth struct {
	Seed  uint64 `json:"seed"`
	Lines int    `json:"lines"`
	Hosts []Host `json:"hosts"`
}

// Log holds the lines of a synthetic log in chronological order, and its ground truth.
type Log struct {
	Lines []string
	Truth Truth

	connections []*connection
	end         time.Duration
}

// Traps lists the site's spamtrap recipients, in the syntax of the agent's config.
var Traps = []string{"honeypot@example.org", "@old.example.org"}

// Start is the time at which every log begins.
var Start = time.Date(2026, 3, 2, 0, 0, 0, 0, time.UTC)

const day = 24 * time.Hour

type logEntry struct {
	at   time.Duration
	text string // the whole line, including its header
}

// delayedBy returns the entry as it would be logged d later.
func (e logEntry) delayedBy(d time.Duration) logEntry {
	if d == 0 {
		return e
	}
	header := LineHeader(Start.Add(e.at + d))
	return logEntry{at: e.at + d, text: header + e.text[len(header):]}
}

type generator struct {
	opts         Options
	rnd          *rand.Rand
	lines        []logEntry
	hosts        []*Host
	hostByPrefix map[netip.Prefix]*Host
	lastQueueID  uint64
	end          time.Duration // time after which events are omitted from the log; 0 means no limit

	connections []*connection // all connections, recorded only for randomized hosts
}

func (g *generator) isAfterEnd(at time.Duration) bool { return g.end > 0 && at >= g.end }

// New generates a log of one day with scripted hosts.
func New(o Options) (*Log, error) {
	if o.Lines < 20_000 || o.Lines > 50_000_000 {
		return nil, fmt.Errorf("invalid number of lines %d: must be 20000 to 50000000", o.Lines)
	}

	g := &generator{opts: o, rnd: rand.New(rand.NewPCG(o.Seed, 0x6c6f67)), hostByPrefix: map[netip.Prefix]*Host{}}
	if o.Balancer {
		g.addLoadBalancerOnly()
		return g.buildLog(), nil
	}

	g.addSuspiciousLegitimateHosts()
	g.addSharedHosts()
	g.addBystanders()
	g.addRetryingSenders()
	g.addEverydayMistakes()
	g.addOneOffAttackers()
	g.addSlowAttackers()
	g.addOperationalCases()
	g.addEvasiveAttackers()

	// Fill the log with ordinary senders and attackers, and run each attack script at least twice.
	for i := 0; len(g.lines) < o.Lines || i < 4*len(attackScripts); i++ {
		g.addOrdinarySender(i)
		if i%2 == 0 {
			g.addAttacker(i / 2)
		}
	}
	return g.buildLog(), nil
}

// buildLog sorts the lines by time and returns the finished Log.
func (g *generator) buildLog() *Log {
	slices.SortStableFunc(g.lines, func(a, b logEntry) int { return int(a.at - b.at) })

	log := &Log{
		Lines:       make([]string, len(g.lines)),
		Truth:       Truth{Seed: g.opts.Seed, Lines: len(g.lines)},
		connections: g.connections,
		end:         g.end,
	}
	for i, line := range g.lines {
		log.Lines[i] = line.text
	}
	for _, h := range g.hosts {
		log.Truth.Hosts = append(log.Truth.Hosts, *h)
	}
	return log
}

// LineHeader returns the timestamp and the host name with which a line begins that is logged at the given time.
func LineHeader(at time.Time) string { return at.Format("2006-01-02T15:04:05.000000-07:00") + " mx1 " }

// An actor is a simulated client that generates the log lines of one host, using its own clock. Its address may change
// within the host's prefix.
type actor struct {
	gen  *generator
	host *Host
	addr netip.Addr
	name string
	pid  int
	now  time.Duration

	conn *connection
}

func (g *generator) newActor(addr, role string, attacker bool) *actor {
	ip := netip.MustParseAddr(addr)
	return g.newActorInPrefix(SourcePrefix(ip), ip, role, attacker)
}

// newActorInPrefix returns an actor with the address addr for the host that owns the prefix p. It creates the host if
// necessary.
func (g *generator) newActorInPrefix(p netip.Prefix, addr netip.Addr, role string, attacker bool) *actor {
	h := g.hostByPrefix[p]
	if h == nil {
		h = &Host{Prefix: p, Role: role, Attacker: attacker}
		g.hostByPrefix[p] = h
		g.hosts = append(g.hosts, h)
	}

	name := "unknown"
	if !attacker {
		name = fmt.Sprintf("mail%d.example.net", len(g.hosts))
	}
	return &actor{gen: g, host: h, addr: addr, name: name, pid: 1000 + g.rnd.IntN(30000)}
}

func (a *actor) logPostfix(tag, format string, args ...any) {
	a.logLine("postfix/%s[%d]: %s", tag, a.pid, fmt.Sprintf(format, args...))
}

// logLine writes a log line of any program and advances the actor's clock.
func (a *actor) logLine(format string, args ...any) {
	if !a.gen.isAfterEnd(a.now) {
		a.host.hasLines = true
		entry := logEntry{a.now, LineHeader(Start.Add(a.now)) + fmt.Sprintf(format, args...)}
		a.gen.lines = append(a.gen.lines, entry)
		if a.conn != nil {
			a.conn.lines = append(a.conn.lines, entry)
		}
	}
	a.now += time.Duration(1+a.gen.rnd.IntN(20)) * time.Millisecond
}

func (a *actor) client() string { return fmt.Sprintf("%s[%s]", a.name, a.addr) }

func (a *actor) wait(d time.Duration) { a.now += d }

// waitWithJitter advances the actor's clock by d, plus or minus 20%.
func (a *actor) waitWithJitter(d time.Duration) {
	a.now += d*4/5 + time.Duration(a.gen.rnd.Int64N(int64(d)*2/5+1))
}

func (a *actor) connect() {
	a.beginConnection(false)
	a.logPostfix("smtpd", "connect from %s", a.client())
}

// beginConnection starts recording a new connection, so that Log.WithFirewall can later drop or delay it.
func (a *actor) beginConnection(login bool) {
	if a.gen.end == 0 || a.gen.isAfterEnd(a.now) {
		a.conn = nil
		return
	}
	a.host.UsesMX = a.host.UsesMX || !login
	a.conn = &connection{host: a.host, addr: a.addr, start: a.now, isLoginPort: login}
	a.gen.connections = append(a.gen.connections, a.conn)
}

func (a *actor) quit() {
	a.logPostfix("smtpd", "disconnect from %s ehlo=1 mail=1 rcpt=1 quit=1 commands=4", a.client())
}

// reject logs a rejection with the given reply and increments the host's Refused count.
func (a *actor) reject(reply string) {
	a.host.Refused++
	a.rejectUncounted(reply)
}

// rejectUncounted logs a rejection without incrementing the host's Refused count. It is for replies that must not
// raise the host's score, such as greylisting.
func (a *actor) rejectUncounted(reply string) {
	n := a.gen.rnd.IntN(1e6)
	a.logPostfix("smtpd", "NOQUEUE: reject: RCPT from %s: %s; from=<s%d@example.com> to=<u%d@example.org> proto=ESMTP "+
		"helo=<%s>",
		a.client(), fmt.Sprintf(reply, n), n%977, n, a.name)
}

// rejectUnknownRecipient logs the rejection of an unknown recipient, with the given sender and recipient addresses.
func (a *actor) rejectUnknownRecipient(sender, rcpt string) {
	a.rejectWithReply("NOQUEUE", replyNoSuchUser, sender, rcpt)
}

// rejectWithReply logs a rejected recipient with a custom reply. q is the queue ID of the message.
func (a *actor) rejectWithReply(q, reply, from, to string) {
	a.host.Refused++
	a.logPostfix("smtpd", "%s: reject: RCPT from %s: %s; from=<%s> to=<%s> proto=ESMTP helo=<%s>",
		q, a.client(), fmt.Sprintf(reply, to), from, to, a.name)
}

// These are format strings for SMTP rejection replies. %s is replaced by the recipient.
const (
	replyNoSuchUser    = "550 5.1.1 <%s>: Recipient address rejected: User unknown in virtual mailbox table"
	replyRelayDeniedTo = "554 5.7.1 <%s>: Relay access denied"
)

// These are format strings for SMTP rejection replies. %d is replaced by a random number.
const (
	replyUnknownUser = "550 5.1.1 <u%d@example.org>: Recipient address rejected: " +
		"User unknown in virtual mailbox table"
	replyGreylisted = "450 4.2.0 <u%d@example.org>: Recipient address rejected: " +
		"Greylisted, see http://postgrey.example.org/"
	replyRelayDenied         = "554 5.7.1 <u%d@example.info>: Relay access denied"
	replyUnknownSenderDomain = "450 4.1.8 <s%d@example.invalid>: Sender address rejected: Domain not found"
	replyBadHelo             = "504 5.5.2 <h%d>: Helo command rejected: need fully-qualified hostname"
)

// logSpamRejection logs that the content filter has rejected the message with the queue ID q.
func (a *actor) logSpamRejection(q, from, to, helo string) {
	a.logPostfix("cleanup", "%s: milter-reject: END-OF-MESSAGE from %s: 5.7.1 Spam message rejected; "+
		"from=<%s> to=<%s> proto=ESMTP helo=<%s>", q, a.client(), from, to, helo)
}

// logSaved logs the delivery of the message with the queue ID q to a mailbox.
func (a *actor) logSaved(q, to string) {
	a.logPostfix("lmtp", "%s: to=<%s>, relay=mx1[private/dovecot-lmtp], delay=0.1, dsn=2.0.0, "+
		"status=sent (250 2.0.0 Saved)", q, to)
}

// logBounce logs that the message with the queue ID q has bounced, because the recipient has no mailbox.
func (a *actor) logBounce(q, to string) {
	a.logPostfix("lmtp", "%s: to=<%s>, relay=mx1[private/dovecot-lmtp], delay=0.1, delays=0/0/0/0, dsn=5.1.1, "+
		"status=bounced (host mx1[private/dovecot-lmtp] said: 550 5.1.1 <%s> User doesn't exist: %s "+
		"(in reply to RCPT TO command))", q, to, to, to)
}

func (a *actor) nextQueueID() string {
	a.gen.lastQueueID++
	return fmt.Sprintf("4%09X", a.gen.lastQueueID)
}

// sendToRandomUser writes an accepted message to a random user. Bulk messages produce fewer log lines.
func (a *actor) sendToRandomUser(bulk bool) {
	rcpt := ""
	if !bulk {
		rcpt = a.gen.randomRecipient()
	}
	a.send("s@example.net", rcpt)
}

// send writes an accepted message from sender to rcpt. If rcpt is empty, the log does not show the delivery.
func (a *actor) send(sender, rcpt string) {
	q := a.nextQueueID()
	a.logPostfix("smtpd", "%s: client=%s", q, a.client())
	if rcpt != "" {
		a.logPostfix("cleanup", "%s: message-id=<%s@example.net>", q, q)
	}
	a.logPostfix("qmgr", "%s: from=<%s>, size=%d, nrcpt=1 (queue active)", q, sender, 1000+a.gen.rnd.IntN(50000))
	if rcpt != "" {
		a.logSaved(q, rcpt)
	}
	a.logPostfix("qmgr", "%s: removed", q)
	a.host.Accepted++
}

// sendThroughFilter writes the log lines of a message that is accepted and passed to a post-queue content filter, which
// returns the given reply a few seconds later.
func (a *actor) sendThroughFilter(reply string) {
	q := a.nextQueueID()
	a.logPostfix("smtpd", "%s: client=%s", q, a.client())
	a.logPostfix("qmgr", "%s: from=<s@example.net>, size=%d, nrcpt=1 (queue active)", q, 1000+a.gen.rnd.IntN(50000))

	later := *a
	later.waitWithJitter(5 * time.Second)
	later.logPostfix("smtp", "%s: to=<u%d@example.org>, relay=127.0.0.1[127.0.0.1]:10024, delay=5, "+
		"delays=0.1/0/0/4.9, dsn=2.7.0, status=sent (%s)", q, a.gen.rnd.IntN(300), reply)
	later.logPostfix("qmgr", "%s: removed", q)
}

// sendAndBounce writes a message that is accepted and then bounced because its recipient does not exist.
func (a *actor) sendAndBounce() {
	q := a.nextQueueID()
	n := a.gen.rnd.IntN(1e6)
	a.logPostfix("smtpd", "%s: client=%s", q, a.client())
	a.logPostfix("qmgr", "%s: from=<s@example.net>, size=%d, nrcpt=1 (queue active)", q, 1000+a.gen.rnd.IntN(50000))
	a.logBounce(q, fmt.Sprintf("x%d@example.org", n))
	a.logPostfix("qmgr", "%s: removed", q)
	a.host.Refused++
}

// These are the replies of the post-queue content filter.
const (
	filterReplyAccepted = "250 2.0.0 from MTA(smtp:[127.0.0.1]:10025): 250 2.0.0 Ok: queued as 4E00000000"
	filterReplySpam     = "250 2.7.0 Ok, discarded, id=09876-03 - spam"
	filterReplyBanned   = "250 2.7.0 Ok, discarded, id=09876-04 - BANNED: .exe"
)

// runSession writes a session, whose commands f logs.
func (a *actor) runSession(f func()) {
	a.connect()
	f()
	a.quit()
}

// saslLogin writes a login of the numbered user on the submission port, with a message if it succeeds. The name of user
// 0 is not logged after a failure.
func (a *actor) saslLogin(user int, ok bool) {
	if ok {
		q := a.nextQueueID()
		a.logPostfix("submission/smtpd", "%s: client=%s, sasl_method=PLAIN, sasl_username=user%d@example.org",
			q, a.client(), user)
		a.logPostfix("qmgr", "%s: from=<user%d@example.org>, size=900, nrcpt=1 (queue active)", q, user)
		a.logPostfix("qmgr", "%s: removed", q)
		a.host.Accepted++
		return
	}

	a.host.Refused++
	name := ""
	if user > 0 {
		name = fmt.Sprintf(", sasl_username=user%d@example.org", user)
	}
	a.logPostfix("submission/smtpd", "warning: %s: SASL LOGIN authentication failed: UGFzc3dvcmQ6%s", a.client(), name)
}

// randomRecipient returns one of the 300 existing recipients of the scripted log.
func (g *generator) randomRecipient() string {
	return fmt.Sprintf("u%d@example.org", g.rnd.IntN(300))
}

// randomStart returns a random time of day that is at least d before midnight.
func (g *generator) randomStart(d time.Duration) time.Duration {
	return g.uniformDuration(day - d)
}

func (g *generator) withPercentChance(percent int) bool { return g.rnd.IntN(100) < percent }
