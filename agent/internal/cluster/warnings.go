package cluster

import (
	"fmt"
	"math"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/gossip"
	"github.com/mxshield/mxshield/gossip/replica"
)

// This file turns the state of the peers into warnings for the status.

// lagWarnThreshold is how long replication from a peer may lag before a warning is raised.
const lagWarnThreshold = time.Minute

// differenceWarnThreshold is how long the entries of a peer may differ before a warning is raised.
const differenceWarnThreshold = 5 * time.Minute

// skewWarnThreshold is the clock difference between two nodes above which a warning is raised.
const skewWarnThreshold = 10 * time.Second

// addWarnings adds warnings about cluster problems, such as unreachable peers or replication lag, to the given map.
func (c *Cluster) addWarnings(report *control.Peers, stats *replica.Stats, warnings map[string]string) {
	for _, alarm := range stats.Alarms {
		warnings["cluster "+alarm.Key] = alarm.Text
	}

	// Most problems get one warning that names all affected peers.
	affected := map[string][]string{}
	for i := range report.Members {
		m := &report.Members[i]
		if !m.Self {
			addPeerProblems(affected, m)
			addSuspensionWarning(warnings, m)
		} else if m.Problem != "" {
			warnings["cluster name"] = "another node uses the same name as this node: " + m.Problem
		}
	}
	for _, peer := range stats.Unmatched {
		if !peer.DiffersSince.IsZero() && time.Since(peer.DiffersSince) >= differenceWarnThreshold {
			affected["differs"] = append(affected["differs"], peer.Name)
		}
	}
	if c.opts.DryRun && c.cfg.ShareBlocks == nil {
		affected["dry run"] = c.EnforcingPeers()
	}

	for problem, format := range problemFormats(describePorts(report.Members)) {
		if peers := affected[problem]; len(peers) > 0 {
			warnings["cluster "+problem] = fmt.Sprintf(format, control.SummarizeNames(peers))
		}
	}

	if n := stats.UnknownVersion + stats.UnknownKind + stats.UnknownRecords; n > 0 {
		skipped := hint.Count(n, "cluster message or entry", "cluster messages or entries")
		warnings["cluster unknown"] = "skipped " + skipped +
			" of a type that this version does not support; upgrade this agent"
	}
}

// addPeerProblems adds a description of the peer to affected, under each problem that it has.
func addPeerProblems(affected map[string][]string, m *control.Peer) {
	switch state := gossip.State(m.State); {
	case state == gossip.Unreached:
		peer := fmt.Sprintf("%.100s", m.Name)
		if m.Problem != "" {
			peer += fmt.Sprintf(" (%.200s)", m.Problem)
		}
		affected["unreached"] = append(affected["unreached"], peer)
	case state == gossip.Incompatible:
		peer := fmt.Sprintf("%s (version %.64s, protocol %d to %d)", m.Name, m.Version, m.WireMin, m.WireMax)
		affected["incompatible"] = append(affected["incompatible"], peer)
	case state == gossip.Failed:
		affected["failed"] = append(affected["failed"], m.Name+" since "+control.LocalTime(m.Since))
	case m.Problem != "":
		affected["problem"] = append(affected["problem"], fmt.Sprintf("%s: %.200s", m.Name, m.Problem))
	}

	withDetail := func(detail string) string { return m.Name + " (" + detail + ")" }
	if m.UDP != "" {
		affected["udp "+m.UDP] = append(affected["udp "+m.UDP], withDetail(m.Addr))
	}
	if m.LagSeconds >= lagWarnThreshold.Seconds() {
		affected["lag"] = append(affected["lag"], withDetail(hint.Count(m.Lag, "entry", "entries")))
	}
	if m.ClockOffset != nil && math.Abs(*m.ClockOffset) > skewWarnThreshold.Seconds() {
		affected["clocks"] = append(affected["clocks"], fmt.Sprintf("%s (%+.0fs)", m.Name, *m.ClockOffset))
	}
	if m.OverBudget > 0 {
		affected["budget"] = append(affected["budget"], withDetail(hint.Count(m.OverBudget, "block", "blocks")))
	}
}

// addSuspensionWarning warns about a suspended peer. An alarm of the replica may already have given the reason.
func addSuspensionWarning(warnings map[string]string, m *control.Peer) {
	if !m.Suspended {
		return
	}

	key := "cluster breaker " + m.Name
	if warnings[key] == "" {
		warnings[key] = fmt.Sprintf("peer %.64q is suspended, so its entries are not enforced on this node", m.Name)
	}
	warnings[key] += fmt.Sprintf("; run `mxshieldctl origin clear %s` to undo its entries on all nodes, "+
		"or `mxshieldctl origin resume %[1]s` to enforce them again", m.Name)
}

// problemFormats returns the warning for each problem of peers. Its %s stands for the affected peers.
func problemFormats(ports string) map[string]string {
	return map[string]string{
		"dry run": "this node is in a dry run, but these peers enforce its automatic blocks: %s; " +
			"set cluster.share_blocks to false to keep new blocks on this node, or to true to accept this, " +
			"and restart the agent",
		"unreached": "cannot reach these configured peers: %s",
		"incompatible": "no common protocol version with these peers: %s; " +
			"nothing is replicated to or from them until you upgrade the older agent",
		"failed": "these peers have stopped responding: %s; " +
			"this node keeps retrying, and they catch up when they return",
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

// describePorts formats the ports on which the members listen, for example "port 7946".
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
