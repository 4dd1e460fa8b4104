package api

import (
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/detect/history"
	"github.com/mxshield/mxshield/agent/internal/lib/netkey"
)

// This file finds the accepted mail and logins of blocked clients, which may be false positives.

// activityOf returns the accepted mail and logins of a client, or nil if it is unknown.
func activityOf(h *history.History, client netip.Addr, now time.Time) *control.Activity {
	return addActivity(nil, h.Standing(client, now))
}

// addActivity adds a client to sum if it is known, and returns the result. sum may be nil.
func addActivity(sum *control.Activity, s history.Standing) *control.Activity {
	if !s.IsKnown() {
		return sum
	}
	if sum == nil {
		sum = new(control.Activity)
	}

	sum.Accepted += s.Evidence.Accepted
	sum.Logins += s.Evidence.Logins
	sum.KnownToPeers = sum.KnownToPeers || s.Reasons.Peers
	if s.LastMail.After(sum.LastMail) {
		sum.LastMail = s.LastMail.UTC()
	}
	if s.LastLogin.After(sum.LastLogin) {
		sum.LastLogin = s.LastLogin.UTC()
	}
	return sum
}

// isNetwork reports whether p is wider than a single client.
func isNetwork(cfg *config.Block, p netip.Prefix) bool {
	return p.Bits() < cfg.SourceOf(p.Addr()).Bits()
}

// blockedActivity returns the activity of those blocks among rows whose clients are known. A client in a blocked
// network counts for the narrowest such network, unless it is exempt or has been unblocked.
func blockedActivity(
	cfg *config.Block, table *block.Table, h *history.History, rows []block.Listed, now time.Time,
) map[netip.Prefix]*control.Activity {
	found := map[netip.Prefix]*control.Activity{}
	add := func(blocked netip.Prefix, client netip.Addr) {
		if sum := addActivity(found[blocked], h.Standing(client, now)); sum != nil {
			found[blocked] = sum
		}
	}

	var networks netkey.PrefixSet
	for i := range rows {
		p := rows[i].Prefix
		if rows[i].Kind != block.Block || found[p] != nil {
			continue
		}
		if isNetwork(cfg, p) {
			networks.Add(p)
		} else {
			add(p, p.Addr())
		}
	}
	if networks.Len() == 0 {
		return found
	}

	for client := range h.Senders.Tracked {
		source := cfg.SourceOf(client)
		if network, ok := networks.Covering(source); ok && table.Decide(source, now).Drop {
			add(network, client)
		}
	}
	return found
}
