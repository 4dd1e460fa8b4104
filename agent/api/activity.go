package api

import (
	"iter"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/agent/detect/history"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/lib/netkey"
)

// This file finds the accepted mail and logins of blocked clients. Such activity can mean that the block is a mistake,
// so `list`, `why` and `status` show it. A client is "known" if the agent or a peer has seen any sign that it is
// legitimate, and its history.Standing holds these signs.
//
// The review of a client compares that activity with its offences. If its block records more offences than this node
// has counted, the review uses the block's number, unless this node has counted a storm for the client. The agent
// counts until now, whereas replay counts to the end of the logs.

// A knownClient is a client with accepted mail or logins.
type knownClient struct {
	addr  netip.Addr
	block *block.Entry // the automatic block of this client alone, or nil
}

// newKnownClient returns the client with address a. by is the entry that decides on it, or nil.
func newKnownClient(cfg *config.Block, a netip.Addr, by *block.Entry) knownClient {
	if by == nil || !by.IsScored() || isNetwork(cfg, by.Prefix) {
		return knownClient{addr: a}
	}
	return knownClient{addr: a, block: by}
}

// A reviewer compares the offences of known clients with their mail and logins.
type reviewer struct {
	node    string
	history *history.History
	engine  *engine.Engine
}

// activityOf returns the sum of the clients' mail and logins, and the review of the client that is most likely to be
// legitimate. If inNetwork is true, the assessment names that client.
func (r reviewer) activityOf(clients []knownClient, inNetwork bool, now time.Time) *control.Activity {
	sum := new(control.Activity)
	var highest score.Assessment
	for i, client := range clients {
		standing := r.history.Standing(client.addr, now)
		addActivity(sum, &standing)

		review := r.history.Review(client.addr, &standing)
		r.engine.ReviewGateway(&review, client.addr, now)
		assessment, text := r.assess(review, &standing, client.block)
		if i > 0 && assessment <= highest {
			continue
		}

		highest = assessment
		sum.Review = review.Describe()
		sum.Offences = review.Offences()
		sum.Since = standing.Evidence.First.UTC()
		sum.MayBeLegitimate = assessment >= score.Legitimate
		sum.Assessment = text
		if inNetwork {
			sum.Assessment = client.addr.String() + " " + text
		}
	}
	return sum
}

// addActivity adds the accepted mail and logins of a known client to sum.
func addActivity(sum *control.Activity, standing *history.Standing) {
	sum.Accepted += standing.Evidence.Accepted
	sum.Logins += standing.Evidence.Logins
	sum.KnownToPeers = sum.KnownToPeers || standing.Reasons.Peers
	if standing.LastMail.After(sum.LastMail) {
		sum.LastMail = standing.LastMail.UTC()
	}
	if standing.LastLogin.After(sum.LastLogin) {
		sum.LastLogin = standing.LastLogin.UTC()
	}
}

// assess returns the result of a client's review, and its text. If the result is unclear and another node has more
// counts, the text refers to that node. by is the client's automatic block, or nil.
func (r reviewer) assess(review score.Review, standing *history.Standing, by *block.Entry) (score.Assessment, string) {
	// The block may be for offences that a peer has seen, or that this node has forgotten. It counts a storm as many.
	missing := 0
	if by != nil && standing.Evidence.Storms == 0 {
		missing = max(0, int(by.Hits)-review.Offences())
	}
	review.OtherOffences += missing

	assessment := review.Assessment()
	switch {
	case assessment != score.Unclear:
	case missing > 0 && by.Origin != r.node:
		return assessment, "is unclear on this node, so review it on " + by.Origin
	case standing.Reasons.Peers:
		return assessment, "is unclear on this node, so review it on the peers that have its mail or logins"
	}
	return assessment, assessment.String()
}

// isNetwork reports whether p is wider than a single client.
func isNetwork(cfg *config.Block, p netip.Prefix) bool {
	return p.Bits() < cfg.SourceOf(p.Addr()).Bits()
}

// blockedKnownClients returns the known clients that the blocks among rows affect, by blocked prefix. A client in a
// blocked network counts for the narrowest such network, unless it is exempt or has been unblocked.
func blockedKnownClients(
	cfg *config.Block, table *block.Table, clients *history.History, rows []block.Listed, now time.Time,
) map[netip.Prefix][]knownClient {
	found := map[netip.Prefix][]knownClient{}
	add := func(blocked netip.Prefix, client netip.Addr, by *block.Entry) {
		if clients.NeedsReview(client, now) {
			found[blocked] = append(found[blocked], newKnownClient(cfg, client, by))
		}
	}

	// Look up the blocked single clients, and collect the blocked networks.
	var networks netkey.PrefixSet
	for i, row := range rows {
		prefix := row.Prefix
		if row.Kind != block.Block || found[prefix] != nil { // count a prefix once, even if it has several blocks
			continue
		}
		if isNetwork(cfg, prefix) {
			networks.Add(prefix)
		} else {
			add(prefix, prefix.Addr(), &rows[i].Entry)
		}
	}

	for network, client := range blockedSenders(cfg, table, clients, &networks, now) {
		add(network, client, nil)
	}
	return found
}

// blockedSenders iterates over the tracked senders that are blocked and in one of the networks. It yields the narrowest
// such network and the sender.
func blockedSenders(
	cfg *config.Block, table *block.Table, clients *history.History, networks *netkey.PrefixSet, now time.Time,
) iter.Seq2[netip.Prefix, netip.Addr] {
	return func(yield func(netip.Prefix, netip.Addr) bool) {
		if networks.Len() == 0 {
			return
		}

		// A network has too many addresses to look them up, so check which of the tracked senders are in one.
		for client := range clients.Senders.Tracked {
			source := cfg.SourceOf(client)
			network, ok := networks.Covering(source)
			if ok && table.Decide(source, now).Drop && !yield(network, client) {
				return
			}
		}
	}
}
