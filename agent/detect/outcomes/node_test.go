package outcomes

import (
	"net/netip"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/detect/accounts"
	"github.com/mxshield/mxshield/agent/detect/allowance"
	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/agent/detect/history"
	"github.com/mxshield/mxshield/agent/detect/trials"
	"github.com/mxshield/mxshield/agent/lib/resolve"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// Apart from the searches, this is the only file that uses the product. For a comparison, `make bench-score` copies the
// other files into the source of another revision, and this one only if that revision lacks it.

// A node is an agent with the default config, and the packet filter that it controls. It reacts without delay.
type node struct {
	now      time.Time
	nextTick time.Time

	parser  *maillog.Parser
	engine  *engine.Engine
	history *history.History
	table   *block.Table
	effects engine.Effects

	afterStep func(engine.Input) // may be nil

	clientName, otherNames resolve.State // results of the lookups for the client's network, and for all others
	directDomains          []string

	options engine.Options
	saved   map[string][]byte // the engine's part of the state file

	firstStart time.Time // until then, the host has no agent
	hasOldLogs bool      // at its first start, the agent reads the earlier lines

	// These fields are the filter's state for trials.
	silentUntil map[netip.Addr]time.Time     // until then, the filter does not report the attempts of an address
	silentPorts map[netip.AddrPort]time.Time // the same for an address and a local port
	grants      map[trials.Connection]time.Time
	lastOffer   time.Time
	lastPort    uint16

	// These fields count what has happened to the client.
	client                 netip.Addr
	blockCount, trialCount int
	isBlocked, wasWarnedOf bool
	lastBlock, blockEnd    time.Time
	timeBlocked            time.Duration
}

type noAllowlist struct{}

func (noAllowlist) Covers(netip.Addr) (string, bool) { return "", false }
func (noAllowlist) NeedsReverseDNS() bool            { return false }

func hashName(name string) (hash accounts.LoginHash) {
	copy(hash[:], name)
	return hash
}

const trapAddress = "honeypot@example.org"

func newNode(client netip.Addr, now time.Time, seed uint64) *node {
	const isClustered = false
	return newNamedNode("mx1", isClustered, client, now, seed)
}

func newNamedNode(name string, isClustered bool, client netip.Addr, now time.Time, seed uint64) *node {
	traps := new(maillog.Traps)
	if err := traps.Add(trapAddress); err != nil {
		panic(err)
	}

	cfg := config.Default()
	parsing := maillog.Options{Seed: seed, HoldEvents: true, Recipients: true, Traps: traps}
	parsing.Clustered = isClustered
	parsing.Outgoing = isClustered
	n := &node{
		client:      client,
		now:         now,
		nextTick:    now,
		parser:      maillog.New(parsing),
		clientName:  resolve.StateVerified,
		otherNames:  resolve.StateVerified,
		saved:       map[string][]byte{},
		table:       block.New(block.Options{Origin: name, Epoch: 1}),
		silentUntil: map[netip.Addr]time.Time{},
		silentPorts: map[netip.AddrPort]time.Time{},
		grants:      map[trials.Connection]time.Time{},
	}

	scoring := engine.Scoring(cfg.Scoring, n.table, seed)
	scoring.MaxSources = 10_000
	n.history = history.New(scoring)
	n.history.SetInstallTime(now)

	n.options = engine.Options{
		Scoring:     cfg.Scoring,
		GivesTrials: true,
		Clustered:   isClustered,
		Node:        name,
		Table:       n.table,
		History:     n.history,
		Logins:      accounts.New(cfg.Privacy.Retention),
		Trials:      trials.New(1),
		Allowlist:   noAllowlist{},
		HashName:    hashName,
	}
	n.engine = engine.New(n.options)
	return n
}

// setDirectDomains gives the engine the result of the MX lookups.
func (n *node) setDirectDomains(domains []string) {
	n.directDomains = domains
	n.engine.Step(&engine.Clock{Now: n.now}, engine.DirectDomains(domains), new(engine.Effects))
}

func (n *node) removeClientName() { n.clientName = resolve.StateNone }

// advanceTo lets the time pass, with the agent's periodic work.
func (n *node) advanceTo(t time.Time) {
	for !n.nextTick.After(t) {
		n.setClock(n.nextTick)
		n.nextTick = n.nextTick.Add(time.Minute)

		// Only new blocks and trials need a tick in every minute, and ticks would take most of the time of a simulation.
		if n.now.Minute() == 0 || n.now.Sub(n.lastOffer) < 5*time.Hour || n.now.Sub(n.lastBlock) < time.Hour {
			n.step(engine.Tick{})
		}
		if n.now.Hour() == 0 && n.now.Minute() == 0 {
			n.history.Expire(n.now)
		}
		n.isBlocked = n.isBlocked && n.now.Before(n.blockEnd)
	}
	n.setClock(t)
}

func (n *node) setClock(t time.Time) {
	if n.isBlocked {
		n.timeBlocked += t.Sub(n.now)
	}
	n.now = t
	n.releaseHeldEvents()
}

// read passes a log line to the agent.
func (n *node) read(line []byte) {
	var event maillog.Event
	if n.parser.Parse(line, n.now, &event) {
		n.step(engine.Event{Event: &event})
	}
	if delivery, ok := n.parser.Delivery(); ok {
		n.step(engine.Delivery(delivery))
	}
	n.releaseHeldEvents()
}

// countMail tells the agent of accepted messages, which is faster than logging them.
func (n *node) countMail(from netip.Addr, messages int) {
	n.step(engine.Event{Event: &maillog.Event{Kind: maillog.Delivered, Source: from, Time: n.now, Count: messages}})
}

// restart builds a new engine from the saved state. The block table and the history, which save themselves, stay.
func (n *node) restart() {
	n.engine.SaveTrials(func(name string, value []byte) {
		name = strings.TrimPrefix(name, allowance.KeyPrefix)
		n.saved[name] = value
		if value == nil {
			delete(n.saved, name)
		}
	})

	n.options.Trials = trials.New(1)
	if err := n.options.Trials.Restore(func(name string) []byte { return n.saved[name] }); err != nil {
		panic(err)
	}
	if err := n.options.Trials.Allowances.Restore(n.saved); err != nil {
		panic(err)
	}

	n.engine = engine.New(n.options)
	n.setDirectDomains(n.directDomains)
	if n.options.Clustered {
		n.engine.RecordSavedPeer()
	}
}

func (n *node) releaseHeldEvents() {
	for n.parser.HasHeldEvents() {
		var event maillog.Event
		if n.parser.ReleaseAt(n.now, &event) == nil {
			return
		}
		n.step(engine.Event{Event: &event})
	}
}

// step passes an input to the engine, and carries out its effects.
func (n *node) step(in engine.Input) {
	if n.now.Before(n.firstStart) {
		if _, isLine := in.(engine.Event); isLine && n.hasOldLogs {
			n.engine.Step(&engine.Clock{Now: n.firstStart, Backfill: true}, in, &n.effects)
		}
		return
	}
	n.engine.Step(&engine.Clock{Now: n.now}, in, &n.effects)

	for _, notice := range n.effects.Notices {
		n.wasWarnedOf = n.wasWarnedOf || strings.Contains(notice.Text, "mxshieldctl block")
	}
	for _, decision := range n.effects.Decisions {
		if decision.Gate == nil && decision.Verdict.Prefix.Contains(n.client) {
			n.blockCount++
			n.lastBlock = n.now
			n.blockEnd = decision.Verdict.Until
		}
	}
	if len(n.effects.Decisions)+len(n.effects.Lifts) > 0 {
		n.isBlocked = n.blocks(n.client, maillog.ServiceMX) // every block closes port 25
	}

	changes := &n.effects.Trials
	n.trialCount += len(changes.Started)
	for _, grant := range changes.Grants {
		n.grants[grant.Connection] = n.now.Add(grant.Duration)
	}
	for _, offer := range changes.Offers {
		until := n.now.Add(offer.Duration)
		if offer.Count > 0 {
			until = time.Time{}
			n.lastOffer = n.now
		}

		if offer.Port == 0 {
			n.silentUntil[offer.Addr] = until
		} else {
			n.silentPorts[netip.AddrPortFrom(offer.Addr, offer.Port)] = until
		}
	}

	queries := n.effects.PTRQueries
	if n.afterStep != nil {
		n.afterStep(in)
	}
	for _, query := range queries {
		result := engine.PTRResult{PTRQuery: query, State: n.otherNames}
		if netip.PrefixFrom(n.client, n.client.BitLen()-8).Contains(query.Client) {
			result.State = n.clientName
		}
		n.step(result)
	}
}

// isFirewalled reports whether an address is blocked, and gets no trial on port 25.
func (n *node) isFirewalled(a netip.Addr) bool {
	p, _ := n.engine.ProbationOf(a, n.now)
	return p.Daily == trials.Firewalled
}

func (n *node) blocks(a netip.Addr, service maillog.Service) bool {
	scope := block.ScopeAll
	if service == maillog.ServiceMX {
		scope = block.ScopeMX
	}
	return n.table.Blocks(netip.PrefixFrom(a, a.BitLen()), scope, n.now)
}

// A connection is a TCP connection that has passed the filter.
type connection = trials.Connection

// A service is a group of ports.
type service = maillog.Service

const (
	mxPort         = maillog.ServiceMX
	submissionPort = maillog.ServiceSubmission
	mailboxPort    = maillog.ServiceMailbox
)

var ports = [...]uint16{mxPort: 25, submissionPort: 587, mailboxPort: 993}

// isSilent reports whether the filter drops the SYN of a blocked client without a report.
func (n *node) isSilent(c connection) bool {
	a := c.Peer.Addr()
	return n.now.Before(n.silentUntil[a]) || n.now.Before(n.silentPorts[netip.AddrPortFrom(a, c.Port)])
}

// portSilence returns for how long the filter reports no attempt of the client on the port of a service.
func (n *node) portSilence(s service) time.Duration {
	return n.silentPorts[netip.AddrPortFrom(n.client, ports[s])].Sub(n.now)
}

// open sends a SYN, and retransmits it once. It reports whether the connection has passed the filter.
func (n *node) open(a netip.Addr, service service) (connection, bool) {
	n.lastPort++
	c := connection{Peer: netip.AddrPortFrom(a, n.lastPort), Port: ports[service], Service: service}
	if !n.blocks(a, service) {
		return c, true
	}
	if n.isSilent(c) {
		return c, false
	}

	n.step(engine.Attempt{Connection: c})
	if n.isSilent(c) {
		return c, false
	}
	n.step(engine.Attempt{Connection: c, IsOpen: true})
	return c, n.passes(c)
}

// passes reports whether the filter still passes the packets of a connection.
func (n *node) passes(c connection) bool {
	return !n.blocks(c.Peer.Addr(), c.Service) || n.now.Before(n.grants[c])
}

func (n *node) close(c connection) {
	if _, isOfTrial := n.grants[c]; isOfTrial {
		n.step(engine.ConnectionsEnded{c})
		delete(n.grants, c)
	}
}
