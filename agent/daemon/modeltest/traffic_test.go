package modeltest

import (
	"fmt"
	"maps"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// hostTraffic has the actions that need no peer. A blocked client goes on causing log lines, as it does in a dry run.
var hostTraffic = []action{
	{"unknown recipients", 4, (*node).tryRecipients},
	{"failed logins", 4, (*node).tryLogins},
	{"outdated password", 1, (*node).retryLogin},
	{"pregreets", 2, (*node).pregreet},
	{"spam", 2, (*node).rejectSpam},
	{"long dictionary attack", 1, (*node).tryManyRecipients},
	{"guess at an attacked account", 1, (*node).guessAccount},
	{"peers' points", 3, (*node).addPeerPoints},
	{"complaints", 2, (*node).complain},
	{"deliveries", 2, (*node).deliverMail},
	{"relay", 1, (*node).relayMail},
	{"users", 2, (*node).logInUsers},
	{"block", 1, (*node).block},
	{"unblock", 1, (*node).unblock},
	{"allow add", 1, (*node).allow},
	{"feed set", 1, (*node).setFeed},
	{"wait", 2, (*node).wait},
	{"long pause", 1, (*node).pause},
}

// clusterTraffic has the further actions for two nodes.
var clusterTraffic = []action{
	{"toggle partition", 1, (*node).togglePartition},
	{"toggle suspension", 1, (*node).toggleSuspension},
}

// repeat processes the lines that count calls of write produce.
func (n *node) repeat(count int, write func(log *agenttest.MailLog, i int)) error {
	var log agenttest.MailLog
	for i := range count {
		write(&log, i)
	}
	n.process(&log)
	return nil
}

func user(i int) string { return fmt.Sprintf("user%d@example.org", i) }

func (n *node) tryRecipients(s step) error {
	return n.repeat(s.count, func(log *agenttest.MailLog, _ int) { n.world.logUnknownRecipients(log, s.client, 1) })
}

// tryManyRecipients tries enough recipients to end the exemption of a relay.
func (n *node) tryManyRecipients(s step) error {
	s.count += 200
	return n.tryRecipients(s)
}

func (n *node) tryLogins(s step) error {
	return n.repeat(s.count, func(log *agenttest.MailLog, _ int) {
		log.FailedLogin(time.Now(), n.world.newName(), s.client.String())
	})
}

func (n *node) retryLogin(s step) error {
	return n.repeat(s.count, func(log *agenttest.MailLog, _ int) {
		log.FailedLogin(time.Now(), user(0), s.client.String())
	})
}

func (n *node) logInUsers(s step) error {
	return n.repeat(s.count, func(log *agenttest.MailLog, i int) { log.Login(time.Now(), user(i), s.client.String()) })
}

// guessAccount lets the client take part in distributed brute force. The peer exempts it from that block, because a
// user has already logged in there from the same address.
func (n *node) guessAccount(s step) error {
	if n.peer != nil {
		n.peer.logSuccess(s.client, allPorts)
	}

	var log agenttest.MailLog
	account := n.world.newName()
	log.Login(time.Now(), account, "192.0.2.99")
	log.DistributedBruteForce(time.Now(), account, 90)
	log.FailedLogin(time.Now(), account, s.client.String())
	n.process(&log)
	return nil
}

func (n *node) pregreet(s step) error {
	return n.repeat(1+s.count/9, func(log *agenttest.MailLog, _ int) {
		log.Printf(time.Now(), `postscreen[6]: PREGREET 11 after 0.1 from [%s]:40000: EHLO host\r\n`, s.client)
	})
}

func (n *node) rejectSpam(s step) error {
	return n.repeat(s.count, func(log *agenttest.MailLog, i int) {
		n.world.names++
		log.Printf(time.Now(), "cleanup[5]: %s: milter-reject: END-OF-MESSAGE from unknown[%s]: "+
			"5.7.1 Spam message rejected; from=<s@example.com> to=<%s> proto=ESMTP helo=<h>",
			n.world.lastQueueID(), s.client, user(i))
	})
}

// deliverMail delivers messages from different domains to different users. With enough, the client is a major sender.
func (n *node) deliverMail(s step) error {
	return n.repeat(s.count, func(log *agenttest.MailLog, _ int) {
		n.world.names++
		i := n.world.names % 50
		id := n.world.lastQueueID()
		log.Printf(time.Now(), "smtpd[7]: %s: client=unknown[%s]", id, s.client)
		log.Printf(time.Now(), "qmgr[8]: %s: from=<s@sender%d.example>, size=2000, nrcpt=1 (queue active)", id, i)
		log.Printf(time.Now(), "virtual[9]: %s: to=<%s>, relay=virtual, dsn=2.0.0, status=sent (ok)", id, user(i))
		log.Printf(time.Now(), "qmgr[8]: %s: removed", id)
	})
}

// relayMail delivers enough mail for a relay, but too little for a major sender.
func (n *node) relayMail(s step) error {
	s.count = 6
	for range 3 {
		must(n.world.t, n.deliverMail(s))
		n.world.sleep(time.Hour)
	}
	return nil
}

// addPeerPoints submits the peers' score for a client, checks its explanation, and withdraws it. No score is left for a
// restart to lose: the peers' scores are not stored, because they report them again with the client's next offences.
func (n *node) addPeerPoints(s step) error {
	report := score.SharedScore{Points: float64(10 * s.count)}
	if s.count == 1 {
		report.Accepted = 2
	}

	n.Driver.Submit(engine.PeerScore{Client: s.client, SharedScore: report})
	defer n.Driver.Submit(engine.PeerScore{Client: s.client, JustAsked: true})
	return n.checkExplanation(s.client)
}

func (n *node) complain(s step) error {
	totals := engine.Complaints{
		Client:    s.client,
		Reporters: s.count,
		Weight:    float64(s.count),
		IsTrusted: n.History.Activity(s.client, time.Now()).IsKnownSender(),
		Time:      time.Now(),
	}
	n.complaints[sourceOf(s.client)] = totals

	totals.IsNew = true
	n.Driver.Submit(totals)
	return nil
}

// restartWithComplaints restarts the agent, and submits the complaints that still count, as the inbox does.
func (n *node) restartWithComplaints() {
	maps.DeleteFunc(n.complaints, func(_ netip.Prefix, c engine.Complaints) bool {
		return n.History.Standing(c.Client, time.Now()).Evidence.Counts[maillog.Complaint] == 0
	})

	n.start()
	for _, totals := range n.complaints {
		n.Driver.Submit(totals)
	}
}

// deliverFromRelays lets each client that may be a relay deliver a message, which restarts its count of rejections.
func (n *node) deliverFromRelays(step) error {
	const minRelayMessages = 12
	for _, client := range n.world.clients {
		if n.History.Standing(client, time.Now()).Evidence.Accepted >= minRelayMessages {
			must(n.world.t, n.deliverMail(step{client: client, count: 1}))
		}
	}
	return nil
}

func (n *node) pause(s step) error {
	n.world.sleep(time.Duration(s.count) * day)
	return nil
}
