// Package engine decides which clients are blocked. It turns inputs, such as log events and DNS results, into entries
// of the block table and into effects, which its driver carries out. The agent (package pipeline) and the replay
// command are the two drivers.
//
// The engine reads no clock, starts no goroutine, and uses neither files nor the network. It adds entries to the block
// table itself, because the table's answer is part of the decision.
//
// These terms recur:
//
//   - A client is the address of a remote host. Its source is the prefix that is scored and blocked for it: the IPv4
//     address itself or, by default, the IPv6 /64.
//   - A verdict is a proposed block. A Decision tells whether it became a block or its client was exempt.
//   - A trial lets a blocked client connect again for a while. If it delivers mail or logs in, its block is lifted.
//   - A lift ends a block without an operator. An unblock is made by an operator.
//
// Each file has the inputs for one topic:
//
//	events.go         log events, stalled sessions and complaints
//	storms.go         floods of events that add few points or none
//	dns.go            DNSBL and PTR results, including those of the pre-accept lookup
//	rejections.go     rejections of clients that are blocked for the points of their listings
//	brute_force.go    distributed brute force
//	peers.go          scores and entries of other nodes
//	peer_accounts.go  login names that may be in use only on other nodes
//	probation.go      the blocks that get trials
//	trials.go         the connections and events of trials
//	allowance.go      the nonexistent recipients of clients
//	sanctions.go      acts on the decisions of package allowance; names.go looks up their names
//	firewall.go       the blocks without trials
//	warnings.go       the attacks that are let through
//	hidden_clients.go the attacks through an internal address
//	unblocks.go       the end of blocks
//	late_offences.go  offences that are read after their client was unblocked
//	policy.go         the path from a verdict, which is a proposed block, to a block or an exemption
//	deferred.go       verdicts that wait for peers or for a PTR lookup
//	reasons.go        why a client is not blocked
package engine

import (
	"hash/maphash"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/config/rules"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/accounts"
	"github.com/mxshield/mxshield/agent/detect/allowance"
	"github.com/mxshield/mxshield/agent/detect/dnslist"
	"github.com/mxshield/mxshield/agent/detect/history"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/detect/trials"
	"github.com/mxshield/mxshield/agent/lib/recent"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// Options holds the data on which an Engine works. None of it calls the engine or a driver.
type Options struct {
	Scoring     config.Scoring
	GivesTrials bool // whether this node gives trial connections
	Clustered   bool // whether this node is a member of a cluster

	Node      string
	Table     *block.Table
	History   *history.History
	Logins    *accounts.Tracker
	Trials    *trials.Schedule // only the engine may use it
	Allowlist DNSAllowlist
	Listings  Listings // nil if the driver queries no DNSBLs

	HashName func(string) accounts.LoginHash // a keyed hash that is the same on all nodes; nil without a cluster
}

// A DNSAllowlist holds the resolved DNS-based allowlist entries. Its methods make no queries.
type DNSAllowlist interface {
	Covers(netip.Addr) (rule string, ok bool)
	NeedsReverseDNS() bool
}

// Listings holds recent DNSBL and DNSWL results. Its method makes no queries.
type Listings interface {
	CachedListing(netip.Addr) (dnslist.Finding, bool)
}

// An Input is a fact that may change which clients are blocked. Its apply method runs within Engine.Step, so it holds
// the engine's lock, reads the time from Engine.at, and adds its effects to Engine.out.
type Input interface{ apply(*Engine) }

// Effects holds what the driver must record or do after a step.
type Effects struct {
	Decisions            []Decision
	Lifts                []Lift
	Resets               []netip.Prefix // prefixes whose scores were reset
	PeerBlocks           []*block.Entry // elements of PeerEntries that block a client on this node
	PeerSelfServiceLifts []*block.Entry // elements of PeerEntries that come from the self-service page
	Cases                []control.AccountCase
	Notices              []score.Notice
	Sanctioned           []netip.Addr // clients beyond their allowance on which it has acted; see Engine.AllowanceDecision

	// HiddenAttack is set if the event makes this the worst day of an internal address. It has no Warning.
	HiddenAttack *HiddenAttack

	Trials  trials.Changes
	InTrial bool // the event comes from a trial connection

	PTRQueries []PTRQuery // the driver must answer each with PTRResult
	// QueryLists asks for the DNSBL results of the event's client. The driver may answer with DNSResult.
	QueryLists bool
	// ShareScore asks to report the score of the event's client to the peers. The driver may answer with PeerScore.
	ShareScore bool
	// ShareKnownSender and ShareUsers ask to tell the peers that the event's client has become a known sender, and that
	// a user has logged in from it.
	ShareKnownSender, ShareUsers bool
	// ExemptClient is an IPv6 address that would have been blocked, if it were not exempt within its source.
	ExemptClient netip.Addr
	// AwaitsPeers reports that a verdict has been deferred; see Engine.DueVerdicts.
	AwaitsPeers bool
	// ExemptionsChanged reports that Engine.Exemptions has a new result.
	ExemptionsChanged bool
}

// An Engine processes one Input at a time; see Step. It is safe for concurrent use.
type Engine struct {
	opts     Options
	offences rules.KindSet

	hasSeenPeer atomic.Bool // a peer has been alive, in this run or an earlier one

	mu  sync.Mutex // guards the fields below
	at  *Clock     // time of the current step
	out *Effects   // effects of the current step

	verdict score.Verdict // reused for each event

	backfillTime   time.Time       // trusted time of the newest event in the rotated logs so far
	lastLoginsTick time.Time       // when expireLogins last did its work
	ownAddrs       []netip.Addr    // addresses and gateways of this host
	directDomains  map[uint32]bool // by maillog.HashDomain

	deferred deferredVerdicts
	peers    peerQueries
	storms   stormCounts

	rejectedAt recent.Map[uint64, int64] // Unix time of the last rejection, by sourceHash

	reports  []allowance.Report                   // for TakeAllowanceReports
	reviews  recent.LRU[netip.Prefix, netip.Addr] // clients for runReviews, by source
	gateways recent.LRU[netip.Prefix, netip.Addr] // clients for Notices, by source

	internalClients      recent.LRU[netip.Addr, internalClient]
	lastPublicClient     time.Time // of either address family
	lastPublicIPv4Client time.Time
	hiddenCheckedAt      time.Time // when checkHiddenClients last looked for addresses that hide the clients
	hiddenFoundAt        time.Time // when it last found some

	newSenders     recent.LRU[netip.Addr, struct{}] // known senders whose first delivery is awaited
	logsDeliveries bool
	names          nameLookups

	dormantLogins  recent.LRU[dormantLogin, excusedRetries]
	accountQueries []AccountQuery // for TakeAccountQueries

	loginExemptions map[netip.Prefix]bool // by source; see exemptFromPeerBlock
	pendingResets   []netip.Prefix        // networks that peers have unblocked; see scheduleReset
}

// New returns an Engine.
func New(o Options) *Engine {
	e := &Engine{
		opts:            o,
		offences:        rules.Offences(o.Scoring.Weights, o.Scoring.RulePoints),
		deferred:        deferredVerdicts{byPrefix: map[netip.Prefix]deferredVerdict{}},
		peers:           peerQueries{askedAt: map[netip.Prefix]time.Time{}},
		storms:          stormCounts{seed: maphash.MakeSeed()},
		loginExemptions: map[netip.Prefix]bool{},
	}
	e.resumeReviews()
	return e
}

// IsOffence reports whether a kind of event counts against its client.
func (e *Engine) IsOffence(kind maillog.Kind) bool { return e.offences[kind] }

// Scoring returns the settings for the history of an engine that uses s and table.
func Scoring(s config.Scoring, table *block.Table, seed uint64) score.Config {
	c := score.NewConfig(s, seed)
	c.Blocked = table.Blocks
	c.Exempt = func(p netip.Prefix, now time.Time) bool {
		gate, reason := gateOf(table.CheckExemption(p, now))
		return gate != nil && reason != loginExemptionRule // that rule exempts only from a peer's block
	}
	return c
}

// Step processes one input, and replaces the content of out with its effects.
func (e *Engine) Step(at *Clock, in Input, out *Effects) {
	*out = Effects{Decisions: out.Decisions[:0]}

	e.mu.Lock()
	defer e.mu.Unlock()

	e.at = at
	e.out = out
	in.apply(e)
	out.Trials = e.opts.Trials.TakeChanges()
}

// Tick is the input for periodic work. The driver must send it at least once a minute.
type Tick struct{}

func (Tick) apply(e *Engine) {
	e.applyPendingResets()
	e.expireLogins()
	e.expireTrials()
	e.runReviews()
	e.opts.Trials.Allowances.Expire(e.at.Trusted())
}

// OwnAddrs is the input that names the addresses of this site.
type OwnAddrs struct {
	Host []netip.Addr // addresses and gateways of this host
	MX   []netip.Addr // addresses of the MX hosts of the local domains
}

func (in OwnAddrs) apply(e *Engine) {
	e.ownAddrs = in.Host
	e.opts.History.SetOwnMX(in.MX)
}

// HostAddrs returns the addresses and gateways of this host.
func (e *Engine) HostAddrs() []netip.Addr {
	e.mu.Lock()
	defer e.mu.Unlock()
	return slices.Clone(e.ownAddrs)
}

func (e *Engine) standing(a netip.Addr) history.Standing { return e.opts.History.Standing(a, e.at.Now) }

func (e *Engine) activity(a netip.Addr) history.Activity { return e.opts.History.Activity(a, e.at.Now) }

// sourceOf returns the prefix that is scored and blocked for a client.
func (e *Engine) sourceOf(client netip.Addr) netip.Prefix {
	return e.opts.Scoring.Block.SourceOf(client)
}
