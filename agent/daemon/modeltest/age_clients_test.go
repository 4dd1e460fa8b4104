package modeltest

import (
	"fmt"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/agent/detect/trials"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

const (
	visitsPerDay = 2
	mailboxes    = 200
)

// A role is what a client does at each of its visits.
type role struct {
	name       string
	isAttacker bool
	visit      func(s *site, n *node, client netip.Addr)
}

var roles = []role{
	{name: "partner", visit: func(s *site, n *node, client netip.Addr) {
		n.logMail(client, 0, 12, "sent")
	}},
	{name: "partner with deferrals", visit: func(s *site, n *node, client netip.Addr) {
		n.logMail(client, 0, 2, "sent")
		n.logMail(client, 0, s.rand.IntN(2), "deferred")
	}},
	{name: "queue with dead addresses", visit: func(s *site, n *node, client netip.Addr) {
		n.logMail(client, 0, 30, "sent")
		must(s.t, n.repeat(30, func(log *agenttest.MailLog, i int) {
			logDeferral(log, client, fmt.Sprintf("left%d@example.org", i), "User unknown in virtual mailbox table")
		}))
	}},
	{name: "greylisted sender", visit: func(s *site, n *node, client netip.Addr) {
		n.logGreylisting(client, 6*s.today, 6)
	}},
	{name: "office", visit: func(s *site, n *node, client netip.Addr) {
		must(s.t, n.logInUsers(step{client: client, count: 2}))
		must(s.t, n.retryLogin(step{client: client, count: 2}))
	}},
	{name: "slow prober", visit: func(s *site, n *node, client netip.Addr) {
		must(s.t, n.tryRecipients(step{client: client, count: 2}))
	}},
	{name: "dictionary bot", isAttacker: true, visit: func(s *site, n *node, client netip.Addr) {
		n.attackOrTry(client)
	}},
	{name: "spammer", isAttacker: true, visit: func(s *site, n *node, client netip.Addr) {
		if !n.Drops(client.String()) {
			n.logMail(client, 0, 1, "sent")
		}
		n.attackOrTry(client)
	}},
}

// logMail logs a message to each of count mailboxes, starting with the given one.
func (n *node) logMail(client netip.Addr, first, count int, status string) {
	must(n.world.t, n.repeat(count, func(log *agenttest.MailLog, i int) {
		n.world.names++
		id := n.world.lastQueueID()
		to := user((first + i) % mailboxes)
		log.Printf(time.Now(), "smtpd[7]: %s: client=unknown[%s]", id, client)
		log.Printf(time.Now(), "qmgr[8]: %s: from=<s@partner.example>, size=2000, nrcpt=1 (queue active)", id)
		log.Printf(time.Now(), "virtual[9]: %s: to=<%s>, relay=virtual, status=%s (text)", id, to, status)
		log.Printf(time.Now(), "qmgr[8]: %s: removed", id)
	}))
}

func (n *node) logGreylisting(client netip.Addr, first, count int) {
	must(n.world.t, n.repeat(count, func(log *agenttest.MailLog, i int) {
		logDeferral(log, client, user((first+i)%mailboxes), "Greylisted")
	}))
}

func logDeferral(log *agenttest.MailLog, client netip.Addr, to, reason string) {
	log.Printf(time.Now(), "smtpd[7]: NOQUEUE: reject: RCPT from unknown[%s]: 450 4.2.0 <%s>: "+
		"Recipient address rejected: %s; from=<s@example.com> to=<%[2]s> proto=ESMTP helo=<h>", client, to, reason)
}

// attackOrTry guesses recipients, or asks for a trial if the client is blocked.
func (n *node) attackOrTry(client netip.Addr) {
	if !n.Drops(client.String()) {
		must(n.world.t, n.tryRecipients(step{client: client, count: 40}))
		return
	}

	conn := trials.Connection{Peer: netip.AddrPortFrom(client, 40000), Port: 25, Service: maillog.ServiceMX}
	n.Engine.Step(&engine.Clock{Now: time.Now()}, engine.Attempt{Connection: conn}, new(engine.Effects))
}

// logBackground logs a provider's mail to all mailboxes, and guessers that appear only once and fill the tables.
func (s *site) logBackground(n *node) {
	n.logMail(netip.MustParseAddr("192.0.2.10"), 0, mailboxes, "sent")

	const guessers, namesEach = 60, 6
	must(s.t, n.repeat(guessers, func(log *agenttest.MailLog, _ int) {
		client := fmt.Sprintf("2001:db8:%x:%x::1", 0x1000+s.rand.IntN(0xf000), s.today)
		for range namesEach {
			log.FailedLogin(time.Now(), s.newName(), client)
		}
	}))
}

// A probeResult tells how an agent treats a client that offends until it is blocked.
type probeResult struct {
	offences int
	terms    blockTerms
}

type blockTerms struct {
	cause                    block.Cause
	wasBlocked, hadLogins    bool
	isKnown, getsDailyTrials bool
	citesOldOffences         bool
}

func (r probeResult) resembles(want probeResult) bool {
	difference := max(r.offences-want.offences, want.offences-r.offences)
	return r.terms == want.terms && difference <= max(5, want.offences/5)
}

// probeAll probes the clients of the history, and two new ones.
func (s *site) probeAll() map[string]probeResult {
	results := map[string]probeResult{}
	guessRecipients := func(n *node, client netip.Addr) probeResult {
		return n.probe(client, func(int) { must(s.t, n.tryRecipients(step{client: client, count: 1})) })
	}

	for _, c := range s.regulars {
		name := fmt.Sprintf("%s, formerly %s (%v)", c.after.name, c.before.name, c.addr)
		result := guessRecipients(s.nodes[c.node], c.addr)
		if c.after.isAttacker {
			result.terms.wasBlocked = true // a full table may have evicted it in its last week
		}
		results[name] = result
	}

	for i, n := range s.nodes {
		for _, client := range managedClients {
			results[fmt.Sprintf("%v on node %d", client, i)] = guessRecipients(n, client)
		}

		newsletter := ownNetwork(200+i, i == 0)
		n.logGreylisting(newsletter, 0, 50)
		results[fmt.Sprint("new greylisted newsletter on node ", i)] = guessRecipients(n, newsletter)

		inNetwork := func(host int) netip.Addr { return netip.AddrFrom4([4]byte{198, 19, byte(i), byte(host)}) }
		results[fmt.Sprint("new spraying network on node ", i)] = n.probe(inNetwork(255), func(attempt int) {
			must(s.t, n.tryLogins(step{client: inNetwork(attempt % 250), count: 1}))
		})
	}
	return results
}

// probe calls offend until the client is blocked, or has had more offences than any credit offsets.
func (n *node) probe(client netip.Addr, offend func(attempt int)) (r probeResult) {
	const maxOffences = 900
	r.terms.wasBlocked = n.History.Standing(client, time.Now()).PriorBlocks > 0
	for ; r.offences < maxOffences && !n.Drops(client.String()); r.offences++ {
		offend(r.offences)
	}

	if by := n.Table.Decide(single(client), time.Now()).By; by != nil {
		r.terms.cause = by.Cause
	}

	evidence := n.History.Standing(client, time.Now()).Evidence
	r.terms.hadLogins = evidence.Logins > 0
	r.terms.citesOldOffences = evidence.Last.Sub(evidence.First) > memoryDays*day

	probation, _ := n.Engine.ProbationOf(client, time.Now())
	r.terms.isKnown = probation.IsKnown
	r.terms.getsDailyTrials = !probation.NextDaily.IsZero()
	return r
}
