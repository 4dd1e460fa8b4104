package api

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/cluster"
	"github.com/mxshield/mxshield/agent/config/dnsbl"
	"github.com/mxshield/mxshield/agent/control"
)

// This file extends what the page for blocked senders says about a sender to the whole cluster. It copies neither the
// name of a peer nor its reason for a block, which may be an operator's comment.

// Anyone can visit the page, and any blocked client has a token. All requests that they cause on the peers therefore
// share one rate limit. The values are chosen: the web server admits 20 views of its landing page in a second.
const (
	peerRequestsPerSecond = 25
	peerRequestBurst      = 10
	maxPeerRequestDelay   = time.Second // the peers are not asked if the rate limit would need a longer wait
)

// describe returns the public details of a sender's blocks and rejections on all nodes.
func (h *PublicHandler) describe(sender netip.Prefix) control.OwnBlock {
	clients := []netip.Prefix{sender}
	replies := h.askPeers(clients)
	nodes, _ := readReplies(replies, clients)

	now := time.Now()
	info := h.opts.Page.BlockInfo(sender, now)
	if info.Blocked && h.dropsNothing() {
		info.Passes = true
	}

	// A peer that has not answered is assumed to enforce the shared blocks.
	unchecked := slices.DeleteFunc(h.opts.Cluster.PeersThatMayDrop(), func(peer string) bool {
		return slices.ContainsFunc(nodes, func(n control.NodeReport) bool { return n.Node == peer && n.Error == "" })
	})
	for _, peer := range enforcingPeers(h.opts.Table, h.opts.Cluster, info.Source, now) {
		if slices.Contains(unchecked, peer) {
			info.Passes = false
		}
	}

	info = h.withPeerBlocks(info, sender, nodes)
	info.Unconfirmed = !info.IsEnforced() && len(unchecked) > 0
	return withReport(info, h.opts.Explainer.dnsblReport(clients, replies, now))
}

// askPeers asks the peers about their blocks of the clients. It returns nil if the rate limit does not allow that.
func (h *PublicHandler) askPeers(clients []netip.Prefix) []cluster.Reply {
	if len(h.opts.Cluster.PeerNames()) == 0 {
		return nil
	}

	ctx, cancel := context.WithTimeout(context.Background(), maxPeerRequestDelay)
	defer cancel()
	if err := h.peerRequests.Wait(ctx); err != nil {
		return nil
	}
	return h.opts.Cluster.Ask(context.Background(), cluster.BlockRequest{Prefixes: clients})
}

// withPeerBlocks adds the blocks that the peers enforce to info, which describes this node's block of the sender.
func (h *PublicHandler) withPeerBlocks(
	info control.OwnBlock, sender netip.Prefix, nodes []control.NodeReport,
) control.OwnBlock {
	onPeer := longestBlock(sender, nodes)
	if onPeer == nil {
		return info
	}

	// This node has more details about its own block, and may be able to lift it.
	isSharedBlock := info.Blocked && info.Cause == onPeer.Cause
	if info.IsEnforced() || isSharedBlock {
		info.Passes = false
		if endsLater(onPeer.Until, info.Until) {
			info.Until = onPeer.Until
		}
		return info
	}

	info = control.OwnBlock{
		Source:  sender,
		Now:     info.Now,
		Blocked: true,
		Network: onPeer.Network,
		Cause:   onPeer.Cause,
		Until:   onPeer.Until,
		Stays:   control.StaysByHand,
		Contact: h.settings.Load().Policy.Contact,
	}
	if onPeer.Cause == block.AuthBrute {
		info.Stays = control.StaysLogins
	}

	// An IPv6 /64 is one client, as in responder.Page.SourceOf.
	client := block.SourceOf(sender.Addr(), block.SourceBits6)
	if onPeer.Network == client && onPeer.Cause != block.DNSBL {
		info.Source = client
		info.Network = netip.Prefix{}
	}
	return info
}

// longestBlock returns the block of the sender that ends last among those that the peers enforce, or nil.
func longestBlock(sender netip.Prefix, nodes []control.NodeReport) (longest *control.NodeBlock) {
	for _, node := range nodes {
		if node.Passes != "" {
			continue
		}
		for _, b := range node.Blocks {
			if b.Prefix == sender && (longest == nil || endsLater(b.Until, longest.Until)) {
				longest = &b
			}
		}
	}
	return longest
}

// endsLater reports whether the expiry a is after the expiry b. The zero time means never.
func endsLater(a, b time.Time) bool { return !b.IsZero() && (a.IsZero() || a.After(b)) }

// withReport adds the rejections in report to info. A list without a known publisher may be private, and is not named.
func withReport(info control.OwnBlock, report *control.DNSBLReport) control.OwnBlock {
	for _, rejection := range report.Rejections {
		info.Rejected = true
		if name, url := dnsbl.Publisher(rejection.List); name != "" {
			info.RejectedBy = control.PublicList{Name: name, URL: url}
		}
	}
	return info
}
