package modeltest

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"pgregory.net/rapid"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config/dnsbl"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/agent/detect/trials"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// A step is an action with its arguments, of which the action uses those that it needs.
type step struct {
	action   action
	node     int
	client   netip.Addr
	prefix   netip.Prefix
	rule     string
	count    int           // number of log events
	duration time.Duration // 0 means forever, or no grace period
}

// An action changes an agent and its model alike. It does nothing if the manual does not predict the result.
type action struct {
	name   string
	weight int // relative frequency
	run    func(*node, step) error
}

var actions = []action{
	{"dictionary attack", 4, (*node).attackRecipients},
	{"brute force", 3, (*node).attackLogins},
	{"mail", 2, (*node).acceptMail},
	{"login", 1, (*node).acceptLogin},
	{"trial", 3, (*node).passTrial},
	{"listed SYN", 1, (*node).holdListedSYN},
	{"DNSBL rejections", 3, (*node).rejectListed},
	{"block", 1, (*node).block},
	{"unblock", 2, (*node).unblock},
	{"allow add", 2, (*node).allow},
	{"allow remove", 1, (*node).disallow},
	{"toggle DNS-based entry", 2, (*node).toggleName},
	{"toggle config entry", 1, (*node).toggleConfigured},
	{"feed set", 2, (*node).setFeed},
	{"feed remove", 1, (*node).removeFeed},
	{"toggle off", 1, (*node).toggleOff},
	{"wait", 2, (*node).wait},
	{"restart", 2, (*node).restart},
	{"toggle partition", 2, (*node).togglePartition},
	{"toggle suspension", 1, (*node).toggleSuspension},
	{"toggle downtime", 1, (*node).toggleDowntime},
}

func (s step) String() string {
	return fmt.Sprintf("mx%d: %s (%v, %v, %s, %v, %d)",
		s.node+1, s.action.name, s.client, s.prefix, s.rule, s.duration, s.count)
}

// drawAction picks one of the actions, each with about the same probability. rapid prefers small numbers, so the number
// is drawn from a wide range and scattered by a prime factor.
func drawAction(t *rapid.T, from []action) action {
	const wideRange, prime = 1 << 20, 101
	n := rapid.IntRange(0, wideRange).Draw(t, "action")
	return from[n*prime%len(from)]
}

// drawSteps returns a random sequence of 20 to 30 steps.
func drawSteps(t *rapid.T, s *scenario, actions []action) []step {
	// A sequence with few kinds of steps is more likely to repeat and combine them. The first kind is always used.
	var weighted []action
	for i, a := range actions {
		if i == 0 || rapid.Bool().Draw(t, "uses "+a.name) {
			weighted = append(weighted, slices.Repeat([]action{a}, a.weight)...)
		}
	}

	one := rapid.Custom(func(t *rapid.T) step {
		return step{
			action:   drawAction(t, weighted),
			node:     rapid.IntRange(0, 1).Draw(t, "node"),
			client:   rapid.SampledFrom(s.clients).Draw(t, "client"),
			prefix:   rapid.SampledFrom(s.prefixes).Draw(t, "prefix"),
			rule:     rapid.SampledFrom([]string{spfRule, hostRule, domainRule}).Draw(t, "rule"),
			count:    rapid.SampledFrom([]int{6, 4, 9, 1, 15, 40}).Draw(t, "count"),
			duration: rapid.SampledFrom([]time.Duration{0, time.Hour, 13 * time.Hour, 4 * day}).Draw(t, "duration"),
		}
	})
	return rapid.SliceOfN(one, 20, 30).Draw(t, "steps")
}

func (s step) isForever() bool { return s.duration == 0 }

func (s step) until() time.Time {
	if s.isForever() {
		return time.Time{}
	}
	return time.Now().Add(s.duration)
}

// newName returns a recipient or login name that has not been used before.
func (w *world) newName() string {
	w.names++
	return fmt.Sprintf("name%d@example.org", w.names)
}

func (w *world) logUnknownRecipients(log *agenttest.MailLog, client netip.Addr, count int) {
	for range count {
		log.Printf(time.Now(), "smtpd[7]: NOQUEUE: reject: RCPT from unknown[%s]: 550 5.1.1 <%s>: "+
			"Recipient address rejected: User unknown in virtual mailbox table; "+
			"from=<s@example.com> to=<%[2]s> proto=ESMTP helo=<h>", client, w.newName())
	}
}

// The model keeps no scores. An attack therefore has enough offences to use up any credit, and takes place only if the
// client's other score is certain to be low.
const (
	// An unknown recipient counts 10 points, and an accepted message cancels 24. 100 points cause a block.
	recipientsPerAttack  = 22
	recipientsPerMessage = 3

	// A failed login counts 15 points. The attack grows with each successful login of the client.
	failuresPerAttack = 15
	failuresPerLogin  = 2
)

func (n *node) attackRecipients(s step) error {
	if n.world.network.IsValid() {
		return n.attackFromNetwork()
	}
	r := n.model.record(sourceOf(s.client))
	if r.hasFailedLogins {
		return nil
	}

	var log agenttest.MailLog
	n.world.logUnknownRecipients(&log, s.client, recipientsPerAttack+recipientsPerMessage*r.messages)
	n.process(&log)
	n.model.offend(s.client, port25)
	return nil
}

func (n *node) attackLogins(s step) error {
	r := n.model.record(sourceOf(s.client))
	if n.world.network.IsValid() || time.Since(r.lastDictionary) < 12*time.Hour {
		return nil
	}

	var log agenttest.MailLog
	for range failuresPerAttack + failuresPerLogin*r.logins {
		log.FailedLogin(time.Now(), n.world.newName(), s.client.String())
	}
	n.process(&log)
	n.model.offend(s.client, allPorts)
	return nil
}

// attackFromNetwork lets new clients offend a little each. A network is blocked at 400 points from at least 14 clients,
// of which each contributes at most 30.
func (n *node) attackFromNetwork() error {
	const clients, recipientsPerClient = 15, 3
	const maxClients = 127 // the size of the scenario's range of attackers
	w := n.world
	if closed, _ := n.model.closedPorts(w.attackers); closed != noPorts || w.usedAttackers+clients > maxClients {
		return nil
	}
	w.sleep(11 * time.Minute) // a network is checked at most every ten minutes

	var log agenttest.MailLog
	for range clients {
		w.usedAttackers++
		w.logUnknownRecipients(&log, w.attacker(w.usedAttackers), recipientsPerClient)
	}
	n.process(&log)
	n.model.offendTogether(w.network, w.attacker(w.usedAttackers), w.clients[0])
	return nil
}

// logSuccess logs an accepted message for port25, or a login for allPorts.
func (n *node) logSuccess(client netip.Addr, on ports) {
	var log agenttest.MailLog
	if on == allPorts {
		log.Login(time.Now(), "anna@example.org", client.String())
	} else {
		n.world.names++
		id := n.world.lastQueueID()
		log.Printf(time.Now(), "smtpd[7]: %s: client=unknown[%s]", id, client)
		log.Printf(time.Now(), "qmgr[8]: %s: from=<s@example.com>, size=2000, nrcpt=1 (queue active)", id)
	}
	n.process(&log)
}

func (w *world) lastQueueID() string { return fmt.Sprintf("4AB%07d", w.names) }

// logDelivery logs that the last accepted message has been delivered.
func (n *node) logDelivery() {
	var log agenttest.MailLog
	log.Printf(time.Now(), "virtual[9]: %s: to=<anna@example.org>, relay=virtual, dsn=2.0.0, status=sent (ok)",
		n.world.lastQueueID())
	n.process(&log)
}

func (n *node) canConnect(client netip.Addr, to ports) bool {
	closed, _ := n.model.closedPorts(single(client))
	return closed < to || n.model.isOff
}

func (n *node) acceptMail(s step) error {
	const maxMessages = 5 // far from what makes a major sender
	if r := n.model.record(sourceOf(s.client)); n.canConnect(s.client, port25) && r.messages < maxMessages {
		n.logSuccess(s.client, port25)
		r.messages++
	}
	return nil
}

func (n *node) acceptLogin(s step) error {
	if n.canConnect(s.client, allPorts) {
		n.logSuccess(s.client, allPorts)
		n.model.record(sourceOf(s.client)).logins++
	}
	return nil
}

// passTrial lets a blocked client connect when its trial is due. If it is admitted, it delivers a message or logs in.
func (n *node) passTrial(s step) error {
	if p, ok := n.Engine.ProbationOf(s.client, time.Now()); ok && p.Next.Before(p.Until) {
		n.world.sleep(max(0, time.Until(p.Next)).Round(time.Second) + time.Second)
	}
	closed, mayBeOpen := n.model.closedPorts(single(s.client))
	if closed == noPorts || mayBeOpen || n.model.isOff {
		return nil
	}

	conn := trials.Connection{Peer: netip.AddrPortFrom(s.client, 40000), Port: 25, Service: maillog.ServiceMX}
	if closed == allPorts {
		conn.Port = 587
		conn.Service = maillog.ServiceSubmission
	}

	// The model has no schedule, so the client retries if it must.
	if p, _ := n.Engine.ProbationOf(s.client, time.Now()); p.Ordinary == trials.NeedsRetry {
		n.Engine.Step(&engine.Clock{Now: time.Now()}, engine.Attempt{Connection: conn}, new(engine.Effects))
		if p, _ = n.Engine.ProbationOf(s.client, time.Now()); p.Ordinary == trials.Paused {
			n.world.sleep(5 * time.Minute)
			return n.passTrial(s)
		}
	}

	// Compare the agent's decision with the model's.
	var effects engine.Effects
	n.Engine.Step(&engine.Clock{Now: time.Now()}, engine.Attempt{Connection: conn, IsOpen: true}, &effects)
	isAdmitted := slices.ContainsFunc(effects.Trials.Grants, func(g trials.Grant) bool { return g.Duration > 0 })

	earned := n.model.trial(s.client)
	if isAdmitted != (earned != nil) {
		return fmt.Errorf("%v gets a trial: %t, want %t", s.client, isAdmitted, earned != nil)
	}
	if !isAdmitted {
		return nil
	}

	// A peer's block may wait for the delivery. After a lift, that would earn credit, which depends on the score.
	_, entriesBefore := n.Table.LastSeq()
	n.logSuccess(s.client, closed)
	if _, entries := n.Table.LastSeq(); closed == port25 && entries == entriesBefore {
		n.logDelivery()
	}
	n.Driver.Submit(engine.ConnectionsEnded{conn})

	// A daily trial lifts the block only at its end.
	if p, _ := n.Engine.ProbationOf(s.client, time.Now()); closed == port25 && p.LastDaily.Outcome == trials.Running {
		n.world.sleep(2*time.Hour + 10*time.Minute)
		earned = n.model.trial(s.client)
	}
	for _, e := range earned {
		n.model.create(e)
	}
	if closed == allPorts {
		n.model.record(sourceOf(s.client)).logins++
	} else {
		n.model.record(sourceOf(s.client)).hasMailInTrial = true
	}

	n.world.replicate()
	n.world.sleep(time.Hour) // until the trial is over
	return nil
}

// holdListedSYN simulates a connection attempt for which the pre-accept lookup finds a DNSBL listing.
func (n *node) holdListedSYN(s step) error {
	closed, _ := n.model.closedPorts(single(s.client))
	if closed != noPorts || n.model.isOff {
		return nil
	}

	ttl := cmp.Or(s.duration, time.Hour)
	names := n.Resolver.FCrDNS(n.world.t.Context(), s.client)
	n.DNSAllowlist.ObserveNames(s.client, &names)
	n.Driver.Decide(engine.ListedSYN{Client: s.client, TTL: ttl})
	n.model.holdListedSYN(s.client, ttl)
	return nil
}

// rejectListed lets the mail server reject a client repeatedly. The first client is on a DNSBL that both nodes use.
func (n *node) rejectListed(s step) error {
	zone := firstNodesDNSBL
	if s.client == n.world.clients[0] {
		zone = commonDNSBL
	}

	list := dnsbl.ListNumber(zone)
	closed, mayBeOpen := n.model.closedPorts(single(s.client))
	if closed != noPorts || mayBeOpen || !slices.Contains(n.model.lists, list) {
		return nil
	}

	n.withPTRLookups(func() { n.Driver.Submit(engine.RejectedClient{Source: s.client, List: zone, Sessions: 2}) })
	n.model.rejectListed(s.client, list)
	return nil
}

func (n *node) block(s step) error {
	_, err := n.Server.Block("root", s.prefix, s.duration, s.isForever(), "")
	if !n.model.isNeverBlocked(s.prefix) {
		n.model.create(entry{kind: manualBlock, prefix: s.prefix, ports: allPorts, until: s.until()})
		return err
	}

	if err == nil {
		return fmt.Errorf("blocking %v succeeded, want an error because of the config", s.prefix)
	}
	return nil
}

func (n *node) unblock(s step) error {
	_, err := n.Server.Unblock("root", []netip.Prefix{s.prefix}, s.duration, "")
	n.model.create(entry{kind: unblock, prefix: s.prefix, until: time.Now().Add(s.duration)})
	return err
}

func (n *node) allow(s step) error {
	_, err := n.Server.Allow("root", s.prefix, s.duration, s.isForever(), "")
	n.model.create(entry{kind: allow, prefix: s.prefix, until: s.until()})
	return err
}

// disallow removes the first manual allowlist entry that is in force, if there is one.
func (n *node) disallow(step) error {
	for _, e := range n.model.entries {
		if e.kind == allow && n.model.applies(e, e.prefix) && !n.model.configured[e.prefix] {
			_, err := n.Server.Disallow("root", e.prefix)
			n.model.create(entry{kind: allowRemoval, prefix: e.prefix})
			return err
		}
	}
	return nil
}

// toggleName adds or removes a DNS-based allowlist entry.
func (n *node) toggleName(s step) error {
	if _, exists := n.model.named[s.rule]; exists {
		delete(n.model.named, s.rule)
		_, err := n.Server.DisallowName("root", s.rule)
		return err
	}

	n.model.named[s.rule] = s.until()
	_, err := n.Server.AllowName(n.world.t.Context(), "root", s.rule, s.duration, s.isForever(), "")
	return err
}

// toggleConfigured adds or removes an entry of the allow key, as a reload of the config would.
func (n *node) toggleConfigured(s step) error {
	if n.model.configured[s.prefix] {
		delete(n.model.configured, s.prefix)
	} else {
		n.model.configured[s.prefix] = true
	}

	n.AllowlistRules.Configure(n.configuredAllows())
	n.RulesChanged.Notify()
	return nil
}

func (n *node) setFeed(s step) error {
	var list block.Prefixes
	must(n.world.t, list.Add(s.prefix))
	_, err := n.Feeds.SetFeed("root", control.FeedRequest{Name: "feed"}, list)
	n.model.setFeed(s.prefix)
	return err
}

func (n *node) removeFeed(step) error {
	if n.model.feed == nil {
		return nil
	}
	n.model.feed = nil
	return n.Feeds.RemoveFeed("root", "feed")
}

func (n *node) toggleOff(step) (err error) {
	n.model.isOff = !n.model.isOff
	if n.model.isOff {
		_, err = n.Server.Off("root", "")
	} else {
		_, err = n.Server.On("root")
	}
	return err
}

func (n *node) wait(s step) error {
	n.world.sleep(cmp.Or(s.duration, 20*time.Minute))
	return nil
}

func (n *node) restart(step) error {
	n.start()
	n.model.restart()
	return nil
}

func (n *node) togglePartition(step) error {
	n.world.isPartitioned = !n.world.isPartitioned
	return nil
}

func (n *node) toggleSuspension(step) error {
	n.model.suspendsPeer = !n.model.suspendsPeer
	if n.model.suspendsPeer {
		n.replica.Suspend(n.peer.model.name)
	} else {
		n.replica.Resume(n.peer.model.name)
	}
	return nil
}

// toggleDowntime stops the peer, or starts it again after some hours. In between, all steps run on this node.
func (n *node) toggleDowntime(s step) error {
	if !n.peer.isDown {
		n.peer.isDown = true
		return nil
	}

	n.world.sleep(cmp.Or(s.duration, 8*time.Hour))
	n.peer.isDown = false
	return n.peer.restart(s)
}
