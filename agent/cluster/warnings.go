package cluster

import (
	"fmt"
	"math"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/health"
	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/gossip"
	"github.com/mxshield/mxshield/gossip/replica"
)

// This file turns the state of the peers into warnings for the status. Most problems get one warning that names all
// affected peers. If the clocks of mx2 and mx3 are off, the warning with the key "cluster clocks" begins:
//
//	the clocks of these peers differ from this node's clock: mx2 (+42s), mx3 (-15s); ...

// These are the thresholds for a warning about a peer.
const (
	lagWarnThreshold        = time.Minute      // how long entries of the peer have been missing here
	differenceWarnThreshold = 5 * time.Minute  // how long its entries have differed from this node's
	skewWarnThreshold       = 10 * time.Second // how far its clock is from this node's
)

// addWarnings adds warnings about cluster problems, such as unreachable peers or replication lag, to the given map.
func (c *Cluster) addWarnings(report *control.Peers, stats *replica.Stats, warnings map[string]string) {
	for _, alarm := range stats.Alarms {
		warnings["cluster "+alarm.Key] = alarm.Text
	}

	// Collect the descriptions of the affected peers, by the keys of problemFormats.
	affected := map[string][]string{}
	for i := range report.Members {
		member := &report.Members[i]
		if member.Self {
			if member.Problem != "" {
				warnings["cluster name"] = "another node uses the same name as this node: " + member.Problem
			}
			continue
		}
		addPeerProblems(affected, member)
		addSuspensionWarning(warnings, member)
	}
	for _, peer := range stats.Unmatched {
		if !peer.DiffersSince.IsZero() && time.Since(peer.DiffersSince) >= differenceWarnThreshold {
			affected["differs"] = append(affected["differs"], peer.Name)
		}
	}

	ports := describePorts(report.Members)
	for problem, format := range problemFormats(ports) {
		if peers := affected[problem]; len(peers) > 0 {
			warnings["cluster "+problem] = fmt.Sprintf(format, control.SummarizeNames(peers))
		}
	}

	n := stats.UnknownVersion + stats.UnknownKind + stats.UnknownRecords
	if c.skipped.hasGrownRecently(n, time.Now()) {
		skipped := hint.Count(n, "cluster message or entry", "cluster messages or entries")
		warnings["cluster unknown"] = "skipped " + skipped + " of a type that this version does not support; " +
			"upgrade the nodes for which `mxshieldctl peers` shows an older version"
	}
}

// A watchedCounter remembers when a counter of events has last grown.
type watchedCounter struct {
	mu      sync.Mutex
	value   uint64
	grownAt time.Time
}

// hasGrownRecently records the current value, and reports whether the last event still deserves a warning.
func (c *watchedCounter) hasGrownRecently(value uint64, now time.Time) bool {
	c.mu.Lock()
	defer c.mu.Unlock()

	if value > c.value {
		c.value = value
		c.grownAt = now
	}
	return now.Sub(c.grownAt) < health.EventLifetime
}

// addPeerProblems adds a description of the peer to affected, under each problem that it has.
func addPeerProblems(affected map[string][]string, peer *control.Peer) {
	addProblem := func(problem, description string) { affected[problem] = append(affected[problem], description) }

	reason := ""
	if peer.Problem != "" {
		reason = fmt.Sprintf(" (%.200s)", peer.Problem)
	}

	// A peer has at most one of these problems.
	switch state := gossip.State(peer.State); {
	case state == gossip.Unreached:
		addProblem("unreached", fmt.Sprintf("%.100s%s", peer.Name, reason))
	case state == gossip.Incompatible:
		description := fmt.Sprintf("%s (version %.64s, protocol %d to %d)",
			peer.Name, peer.Version, peer.WireMin, peer.WireMax)
		addProblem("incompatible", description)
	case state == gossip.Failed:
		addProblem("failed", peer.Name+" since "+control.LocalTime(peer.Since)+reason)
	case state == gossip.Left && !peer.DryRun && !peer.Off:
		addProblem("stopped", peer.Name+" since "+control.LocalTime(peer.Since))
	case peer.Problem != "":
		addProblem("problem", fmt.Sprintf("%s: %.200s", peer.Name, peer.Problem))
	}

	// It may have any number of these.
	withDetail := func(detail string) string { return peer.Name + " (" + detail + ")" }
	if peer.Off && peer.State == string(gossip.Alive) {
		addProblem("off", peer.Name)
	}
	if peer.UDP != "" { // the kind of UDP fault
		addProblem("udp "+peer.UDP, withDetail(peer.Addr))
	}
	if peer.LagSeconds >= lagWarnThreshold.Seconds() {
		addProblem("lag", withDetail(hint.Count(peer.Lag, "entry", "entries")))
	}
	if peer.ClockOffset != nil && math.Abs(*peer.ClockOffset) > skewWarnThreshold.Seconds() {
		addProblem("clocks", fmt.Sprintf("%s (%+.0fs)", peer.Name, *peer.ClockOffset))
	}
	if peer.OverBudget > 0 { // automatic blocks beyond the peer's rate limit
		addProblem("budget", withDetail(hint.Count(peer.OverBudget, "block", "blocks")))
	}
}

// addSuspensionWarning warns about a suspended peer. An alarm of the replica may already have given the reason.
func addSuspensionWarning(warnings map[string]string, peer *control.Peer) {
	if !peer.Suspended {
		return
	}

	key := "cluster breaker " + peer.Name
	if warnings[key] == "" {
		warnings[key] = fmt.Sprintf("peer %.64q is suspended, so its entries are not enforced on this node", peer.Name)
	}
	warnings[key] += fmt.Sprintf("; run `mxshieldctl origin clear %s` to undo its entries on all nodes, "+
		"or `mxshieldctl origin resume %[1]s` to enforce them again", peer.Name)
}

// problemFormats returns the warning for each problem of peers. Its %s stands for the affected peers.
func problemFormats(ports string) map[string]string {
	return map[string]string{
		"unreached": "cannot reach these configured peers: %s",
		"incompatible": "no common protocol version with these peers: %s; " +
			"nothing is replicated to or from them until you upgrade the older agent",
		"failed": "these peers have stopped responding: %s; " +
			"this node keeps retrying, and they catch up when they return; " +
			"see `mxshieldctl manual cluster` to remove a node",
		"stopped": "the agent is stopped on these peers: %s; their filters keep dropping packets, but get no unblocks " +
			"and give no trials; start the agent there, or see `mxshieldctl manual cluster` to remove the node",
		"off": "filtering is switched off on these peers: %s; run `mxshieldctl on` there to enforce blocks again",
		"lag": "blocks and unblocks from these peers have been missing for over a minute: %s; " +
			"check that " + ports + " is open for TCP and UDP in both directions, " +
			"and run `mxshieldctl status` on those peers",
		"udp " + string(gossip.UDPBlocked): "UDP is blocked between this node and %s, so this node uses TCP; " +
			"open UDP " + ports + " in both directions",
		"udp " + string(gossip.UDPLargeLost): "large UDP packets to %s are being lost, so this node uses TCP; " +
			"the path to UDP " + ports + " must carry packets of 1280 bytes; check the MTU and the firewall",
		"differs": "the blocks and unblocks of these peers have differed from this node's for over five minutes: %s; " +
			"run `mxshieldctl status` on them and on this node, and fix the other warnings",
		"problem": "problems were detected with these peers: %s",
		"clocks": "the clocks of these peers differ from this node's clock: %s; " +
			"a node that is 30s or more off the cluster median stops sending new entries",
		"budget": "automatic blocks are on hold because a peer created too many at once: %s; " +
			"they are enforced as its limit allows, or run `mxshieldctl origin clear NODE` to undo all of its entries",
	}
}

// describePorts formats the ports that the operator should check, for example "port 7946". These are the ports of this
// node and of the peers with a UDP fault or missing entries.
func describePorts(members []control.Peer) string {
	var ports []string
	for _, m := range members {
		isRelevant := m.Self || m.UDP != "" || m.Lag > 0
		if addr, err := netip.ParseAddrPort(m.Addr); err == nil && isRelevant {
			ports = append(ports, fmt.Sprint(addr.Port()))
		}
	}
	slices.Sort(ports)
	return "port " + control.SummarizeNames(slices.Compact(ports))
}
