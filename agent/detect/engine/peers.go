package engine

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/detect/accounts"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/lib/netkey"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file has the inputs that come from peers, the other nodes of the cluster: their scores for a client, and their
// entries in the block table.

// A node that sees an offence reports the client's score to its peers. A peer replies if it has accepted mail from the
// client or has also seen offences, and its points are added to the score. A verdict waits briefly, and only once, for
// these replies. Without them, a mailing list server would be blocked too early if it has outdated recipients on this
// node but much accepted mail on others.
const (
	replyTimeout   = 300 * time.Millisecond
	queryTTL       = 10 * time.Minute // minimum time between two waits for the same client
	maxPeerQueries = 100_000
)

// peerQueries holds the clients about which the peers were asked.
type peerQueries struct {
	anyAlive  bool                       // at least one peer can reply
	askedAt   map[netip.Prefix]time.Time // by IPv4 address or IPv6 /64
	lastSweep time.Time                  // when the expired entries of askedAt were last deleted
}

// startWait starts the wait for the peers' replies about a client, and returns its end. If a wait has started within
// queryTTL, it returns the end of that one instead. If too many clients are tracked, it returns the zero time.
func (q *peerQueries) startWait(client netip.Addr, now time.Time) (deadline time.Time) {
	p := block.SourceOf(client, block.SourceBits6)
	askedAt := q.askedAt[p]
	if age := now.Sub(askedAt); 0 <= age && age < queryTTL {
		return askedAt.Add(replyTimeout)
	}

	// If the map is full, try to make room, but scan it at most once a second.
	if len(q.askedAt) >= maxPeerQueries && now.Sub(q.lastSweep) > time.Second {
		q.lastSweep = now
		maps.DeleteFunc(q.askedAt, func(_ netip.Prefix, at time.Time) bool { return now.Sub(at) >= queryTTL })
	}
	if len(q.askedAt) >= maxPeerQueries {
		return time.Time{}
	}

	q.askedAt[p] = now
	return now.Add(replyTimeout)
}

// SharesScoreOf reports whether the score of a client is exchanged with the peers. It is not if this node scores IPv6
// prefixes wider than /64, which the peers cannot use, or if the client is behind NAT64, because shared scores identify
// an IPv6 client by its /64.
func (e *Engine) SharesScoreOf(client netip.Addr) bool {
	if client.Is4() {
		return true
	}
	return e.opts.Scoring.Block.IPv6Prefix >= block.SourceBits6 && !netkey.IsTranslated(client)
}

// concernsPeers reports whether an event changes a score that the peers should know. Failed logins are not shared.
func (e *Engine) concernsPeers(event *maillog.Event) bool {
	if !e.SharesScoreOf(event.Source) {
		return false
	}
	if event.Kind == maillog.Delivered { // accepted mail matters to the peers only after they were told of an offence
		_, wasAsked := e.peers.askedAt[block.SourceOf(event.Source, block.SourceBits6)]
		return wasAsked
	}
	return e.offences[event.Kind] && event.Kind != maillog.AuthFailure
}

// PeersAlive is the input for the state of the cluster. It is true if any peer can reply.
type PeersAlive bool

func (in PeersAlive) apply(e *Engine) {
	e.peers.anyAlive = bool(in)
	e.out.ExemptionsChanged = e.peers.anyAlive && !e.hasSeenPeer.Swap(true)
}

// RecordSavedPeer records that the node had a peer before it started, so that Exemptions need not wait for contact.
func (e *Engine) RecordSavedPeer() { e.hasSeenPeer.Store(true) }

// PeerScore is the input for the sum of the scores that peers have reported for a client.
type PeerScore struct {
	Client netip.Addr
	score.SharedScore
	JustAsked bool // this node has just sent its own score, to which the peers may reply
	EndsWait  bool // the client is from DueVerdicts
}

func (in PeerScore) apply(e *Engine) {
	if in.JustAsked {
		e.peers.startWait(in.Client, e.at.Now)
	}

	v, hasVerdict := e.opts.History.SetPeerScore(in.Client, in.SharedScore, e.at.Now)
	if in.EndsWait { // the verdict may be for lines that were read late, whose points have decayed by now
		v, hasVerdict = e.opts.History.Reevaluate(in.Client, e.at.Now)
	}

	// If the peers have no points yet, a verdict would only repeat the one for the event that led to the question.
	addsNothing := in.JustAsked && in.Points == 0
	if hasVerdict && !addsNothing {
		e.decideScored(&v, v.Offender)
	}
}

// PeerEntries is the input for entries of peers that are not suspended, after they were added to the block table.
type PeerEntries []block.Entry

func (in PeerEntries) apply(e *Engine) {
	for i := range in {
		entry := &in[i]
		switch {
		case entry.Kind == block.Block:
			// A block for a DNSBL is ignored if this node knows the client, or the local MTA does not use the list.
			if entry.IsOfKnownClient() || !e.opts.Table.RejectsByList(entry.List) {
				continue
			}
			e.recordFirewall(entry)
			if e.exemptFromPeerBlock(entry, e.at.Now) {
				e.out.ExemptionsChanged = true
			} else {
				e.out.PeerBlocks = append(e.out.PeerBlocks, entry)
			}

		case entry.EndsListing():
			e.opts.History.HalveScore(entry.Prefix, e.at.Now)

		case entry.IsLift():
			// The client has ended its block itself, with a delivery or login on the peer, or on the self-service page.
			Lifted(entry.Prefix).apply(e)
			if entry.SelfService() {
				e.out.PeerSelfServiceLifts = append(e.out.PeerSelfServiceLifts, entry)
			}

		case entry.Kind == block.Clear && e.opts.Table.ClearedAt(entry.Prefix) >= entry.Stamp:
			// An operator has unblocked the prefix, and this node's table has not ignored that.
			e.liftForgivenBlocks(entry)
			e.scheduleReset(entry.Prefix)

		case entry.Kind == block.OriginClear:
			OriginCleared(entry.Target).apply(e)
		}
	}
}

// loginExemptionRule appears in JSON, so it must not change.
const loginExemptionRule = "user logins from its network"

// Exemptions returns the never-block rules that keep the blocks of peers from affecting this node's users and its main
// senders. The rules override feeds and this node's earlier blocks too, so a node that knows of no peer has none, and
// blocks what a single host does.
func (e *Engine) Exemptions(now time.Time) (list []block.Never) {
	isOfPeer := func(log block.LogInfo) bool { return log.Origin != e.opts.Node }
	hasPeers := e.hasSeenPeer.Load() || slices.ContainsFunc(e.opts.Table.Logs(), isOfPeer)
	if !e.opts.Clustered || !hasPeers {
		return nil
	}

	list = e.trafficExemptions(now)
	recent, _ := e.opts.Table.List(block.Query{Cause: block.AuthBrute, Since: now.Add(-accounts.BlockDuration)}, now)

	e.mu.Lock()
	defer e.mu.Unlock()

	// The exemptions from single blocks are not stored, because they follow from the stored blocks and logins.
	for _, row := range recent {
		e.exemptFromPeerBlock(&row.Entry, now)
	}

	// An exemption ends with the block, also if that is removed or its node is suspended. It also ends if the logins
	// from its network turn out to have used a stolen password.
	needsExemption := func(b block.Entry) bool { return score.IsForGuessedAccount(&b) && !e.isIgnoredHere(&b) }
	maps.DeleteFunc(e.loginExemptions, func(p netip.Prefix, _ bool) bool {
		isBlocked := slices.ContainsFunc(e.opts.Table.CoveringBlocks(p, now), needsExemption)
		return !isBlocked || !e.opts.Logins.HasLoginsFrom(p.Addr())
	})
	for p := range e.loginExemptions {
		list = append(list, block.Never{Prefix: p, Rule: loginExemptionRule, Sender: true})
	}

	// The table keeps the first rule for a prefix, so those without a limit on the ports come first.
	slices.SortStableFunc(list, func(a, b block.Never) int { return cmp.Compare(a.Ports, b.Ports) })
	return list
}

// trafficExemptions returns the never-block rules for the clients that carry much mail or have many users.
func (e *Engine) trafficExemptions(now time.Time) (list []block.Never) {
	for _, exempt := range e.opts.History.Exemptions(now) {
		rule := block.Never{Prefix: exempt.Prefix, Rule: exempt.Reason, Sender: true}
		if exempt.SubmissionOnly {
			rule.Ports = block.ScopeSubmission
		}
		list = append(list, rule)
	}
	return list
}
