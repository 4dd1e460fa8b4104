package cluster

import (
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/detect/engine"
	"github.com/mxshield/mxshield/gossip"
	"github.com/mxshield/mxshield/gossip/replica"
)

// This file implements control.ClusterAgent, which serves the cluster commands of mxshieldctl.

// lagWarnThreshold is how long replication from a peer may lag before a warning is raised.
const lagWarnThreshold = time.Minute

// differenceWarnThreshold is how long the entries of a peer may differ before a warning is raised.
const differenceWarnThreshold = 5 * time.Minute

// skewWarnThreshold is the clock difference between two nodes above which a warning is raised.
const skewWarnThreshold = 10 * time.Second

// Peers returns the membership and replication state for `mxshieldctl peers`.
func (c *Cluster) Peers() control.Peers {
	warnings := map[string]string{}
	p := c.peers(warnings)
	for _, k := range slices.Sorted(maps.Keys(warnings)) {
		p.Warnings = append(p.Warnings, warnings[k])
	}
	return p
}

// peers is like Peers, but adds the warnings to a map.
func (c *Cluster) peers(warnings map[string]string) control.Peers {
	p := control.Peers{
		Node:      c.opts.Node,
		Clustered: c.replica != nil,
		Members:   []control.Peer{},
		Counters:  map[string]uint64{},
	}
	if c.replica == nil {
		return p
	}
	st := c.replica.Stats()
	p.Muted = st.Muted
	p.Encrypted = c.cfg.KeyFile != ""
	var offset time.Duration
	if g := c.transport.Gossip.Load(); g != nil {
		p.Addr = g.Addr().String()
		offset, _ = g.ClockOffset()
		for _, m := range g.Members() {
			p.Members = append(p.Members, control.Peer{
				Name:        m.Name,
				Self:        m.Self,
				State:       string(m.State),
				Since:       m.Since.UTC(),
				Addr:        m.Addr,
				Version:     m.Version,
				Wire:        m.Wire,
				WireMin:     m.WireMin,
				WireMax:     m.WireMax,
				Key:         m.Key,
				Keys:        m.Keys,
				ClockOffset: m.ClockOffset,
				RTT:         m.RTT,
				Queued:      m.Queued,
				Problem:     m.Problem,
				UDP:         string(m.UDP),
				DryRun:      m.DryRun,
			})
		}
		addGossipCounters(p.Counters, g.Counters())
	}
	p.ClockOffset = offset.Seconds()
	addReplicaCounters(p.Counters, &st)
	for _, o := range st.Origins {
		m := findOrAddPeer(&p, o.Origin)
		m.Entries += o.Live
		m.Lag += o.Lag
		m.Suspended = o.Suspended
		if !o.LagSince.IsZero() {
			m.LagSeconds = max(m.LagSeconds, time.Since(o.LagSince).Seconds())
		}
	}
	for _, name := range c.opts.Table.Suspended() {
		findOrAddPeer(&p, name).Suspended = true
	}
	for i := range p.Members {
		if m := &p.Members[i]; !m.Self {
			m.OverBudget = c.opts.Table.OverBudget(m.Name)
		}
	}
	c.addWarnings(&p, &st, warnings)
	return p
}

// findOrAddPeer returns the member of p with the given name. If there is none, because that node has left the cluster,
// it appends a placeholder.
func findOrAddPeer(p *control.Peers, name string) *control.Peer {
	i := slices.IndexFunc(p.Members, func(m control.Peer) bool { return m.Name == name })
	if i < 0 {
		i = len(p.Members)
		p.Members = append(p.Members, control.Peer{Name: name, Self: name == p.Node, State: "gone"})
		if name == p.Node {
			p.Members[i].State = string(gossip.Alive)
		}
	}
	return &p.Members[i]
}

func addGossipCounters(to map[string]uint64, c gossip.Counters) {
	maps.Copy(to, map[string]uint64{
		"packets": c.Packets, "streams": c.Streams, "sent_packets": c.SentPackets, "sent_messages": c.SentMessages, "sent_streams": c.SentBatches,
		"refused": c.Refused, "malformed": c.Malformed, "busy": c.Busy, "stranger": c.Stranger, "inbox_full": c.InboxFull,
		"queue_full": c.QueueFull, "unsent": c.Unsent, "send_errors": c.SendErrors, "crashed": c.Crashed,
	})
}

func addReplicaCounters(to map[string]uint64, s *replica.Stats) {
	maps.Copy(to, map[string]uint64{
		"entries_merged": s.Merged, "entries_repaired": s.Repaired, "entries_early": s.Early, "entries_refused": s.Refused, "bursts_cut": s.Dropped,
		"unknown_version": s.UnknownVersion, "unknown_kind": s.UnknownKind, "unknown_records": s.UnknownRecords, "messages_malformed": s.Malformed,
		"pulls": s.Pulls, "pull_timeouts": s.Timeouts, "conflicts": s.Conflicts, "suspensions": s.Suspensions,
		"evidence": uint64(s.Evidence), "evidence_dropped": s.EvidenceDropped,
	})
}

// addWarnings adds warnings about cluster problems, such as unreachable peers or replication lag, to the given map.
func (c *Cluster) addWarnings(p *control.Peers, st *replica.Stats, warnings map[string]string) {
	for _, a := range st.Alarms {
		warnings["cluster "+a.Key] = a.Text
	}
	by := map[string][]string{}
	for i := range p.Members {
		m := &p.Members[i]
		if m.Self {
			if m.Problem != "" {
				warnings["cluster name"] = "another node uses the same name as this node: " + m.Problem
			}
			continue
		}
		switch m.State {
		case string(gossip.Unreached):
			if m.Problem != "" {
				by["unreached"] = append(by["unreached"], fmt.Sprintf("%.100s (%.200s)", m.Name, m.Problem))
			} else {
				by["unreached"] = append(by["unreached"], fmt.Sprintf("%.100s", m.Name))
			}
		case string(gossip.Incompatible):
			by["incompatible"] = append(by["incompatible"], fmt.Sprintf("%s (version %.64s, protocol %d to %d)", m.Name, m.Version, m.WireMin, m.WireMax))
		case string(gossip.Failed):
			by["failed"] = append(by["failed"], m.Name+" since "+control.LocalTime(m.Since))
		default:
			if m.Problem != "" {
				by["problem"] = append(by["problem"], fmt.Sprintf("%s: %.200s", m.Name, m.Problem))
			}
		}
		if m.UDP != "" {
			by["udp "+m.UDP] = append(by["udp "+m.UDP], fmt.Sprintf("%s (%s)", m.Name, m.Addr))
		}
		if m.LagSeconds >= lagWarnThreshold.Seconds() {
			by["lag"] = append(by["lag"], fmt.Sprintf("%s (%s)", m.Name, hint.Count(m.Lag, "entry", "entries")))
		}
		if o := m.ClockOffset; o != nil && (*o > skewWarnThreshold.Seconds() || *o < -skewWarnThreshold.Seconds()) {
			by["clocks"] = append(by["clocks"], fmt.Sprintf("%s (%+.0fs)", m.Name, *o))
		}
		if m.Suspended {
			if k := "cluster breaker " + m.Name; warnings[k] == "" {
				warnings[k] = fmt.Sprintf("peer %.64q is suspended, so its entries are not enforced on this node", m.Name)
			}
			warnings["cluster breaker "+m.Name] += fmt.Sprintf("; run `mxshieldctl origin clear %s` to undo its entries on all nodes, or `mxshieldctl origin resume %s` to enforce them again", m.Name, m.Name)
		}
		if m.OverBudget > 0 {
			by["budget"] = append(by["budget"], fmt.Sprintf("%s (%s)", m.Name, hint.Count(m.OverBudget, "block", "blocks")))
		}
	}
	for _, u := range st.Unmatched {
		if !u.DiffersSince.IsZero() && time.Since(u.DiffersSince) >= differenceWarnThreshold {
			by["differs"] = append(by["differs"], u.Name)
		}
	}
	if c.opts.DryRun && c.cfg.ShareBlocks == nil {
		by["dry run"] = c.EnforcingPeers()
	}
	ports := describePorts(p.Members)
	for k, text := range map[string]string{
		"dry run":                            "this node is in a dry run, but these peers enforce its automatic blocks: %s; set cluster.share_blocks to false to keep new blocks on this node, or to true to accept this, and restart the agent",
		"unreached":                          "cannot reach these configured peers: %s",
		"incompatible":                       "no common protocol version with these peers: %s; nothing is replicated to or from them until you upgrade the older agent",
		"failed":                             "these peers have stopped responding: %s; this node keeps retrying, and they catch up when they return",
		"lag":                                "blocks and unblocks from these peers have been missing for over a minute: %s; check that " + ports + " is open for TCP and UDP in both directions, and run `mxshieldctl status` on those peers",
		"udp " + string(gossip.UDPBlocked):   "UDP is blocked between this node and %s, so this node uses TCP; open UDP " + ports + " in both directions",
		"udp " + string(gossip.UDPLargeLost): "large UDP packets to %s are being lost, so this node uses TCP; the path to UDP " + ports + " must carry packets of 1280 bytes; check the MTU and the firewall",
		"differs":                            "the blocks and unblocks of these peers have differed from this node's for over five minutes: %s; run `mxshieldctl status` on them and on this node, and fix the other warnings",
		"problem":                            "problems were detected with these peers: %s",
		"clocks":                             "the clocks of these peers differ from this node's clock: %s; a node that is 30s or more off the cluster median stops sending new entries",
		"budget":                             "automatic blocks are on hold because a peer created too many at once: %s; they are enforced as its limit allows, or run `mxshieldctl origin clear NODE` to undo all of its entries",
	} {
		if list := by[k]; len(list) > 0 {
			warnings["cluster "+k] = fmt.Sprintf(text, control.SummarizeNames(list))
		}
	}
	if n := st.UnknownVersion + st.UnknownKind + st.UnknownRecords; n > 0 {
		warnings["cluster unknown"] = fmt.Sprintf("skipped %s of a type that this version does not support; upgrade this agent", hint.Count(n, "cluster message or entry", "cluster messages or entries"))
	}
}

// EnforcingPeers returns the names of the peers that are not known to be in a dry run. It includes peers whose agent
// has failed or stopped, because their filter keeps running.
func (c *Cluster) EnforcingPeers() (names []string) {
	g, err := c.Gossip()
	if err != nil {
		return nil
	}
	for _, m := range g.Members() {
		hasStopped := m.State == gossip.Failed || m.State == gossip.Left
		if !m.Self && !m.DryRun && (m.State == gossip.Alive || hasStopped) {
			names = append(names, m.Name)
		}
	}
	return names
}

// describePorts formats the ports on which the members listen, for example "port 7946".
func describePorts(members []control.Peer) string {
	var ports []string
	for _, m := range members {
		if a, err := netip.ParseAddrPort(m.Addr); err == nil && (m.Self || m.UDP != "" || m.Lag > 0) {
			ports = append(ports, fmt.Sprint(a.Port()))
		}
	}
	slices.Sort(ports)
	return "port " + control.SummarizeNames(slices.Compact(ports))
}

// Status adds the cluster section to the agent's status report.
func (c *Cluster) Status(s *control.Status, warnings map[string]string) {
	if c.replica == nil {
		return
	}
	p := c.peers(warnings)
	st := &control.ClusterStatus{
		Addr:        p.Addr,
		ClockOffset: p.ClockOffset,
		Counters:    p.Counters,
		States:      map[string]int{},
	}
	for _, state := range []gossip.State{gossip.Alive, gossip.Failed, gossip.Left, gossip.Incompatible, gossip.Unreached} {
		st.States[string(state)] = 0
	}
	for _, m := range p.Members {
		if m.Self {
			continue
		}
		if m.State != "gone" {
			st.Peers++
			st.States[m.State]++
		}
		if m.State == string(gossip.Alive) {
			st.Alive++
		}
		if m.Suspended {
			st.Suspended = append(st.Suspended, m.Name)
		}
		st.Learned += m.Entries
		st.Lag += m.Lag
	}
	for _, u := range c.replica.Stats().Unmatched {
		st.Unmatched = append(st.Unmatched, u.Name)
	}
	s.Cluster = st
}

// errNoCluster is returned for requests that require a cluster if none is configured.
var errNoCluster = &control.Error{
	Status: http.StatusConflict,
	Text:   "this host is not part of a cluster: the config has no cluster section",
	Hint:   "see `mxshieldctl manual cluster` to set up a cluster",
}

// toConflictError converts a gossip error that has a hint to an API error with status 409. It returns other errors
// unchanged.
func toConflictError(err error) error {
	if h, ok := errors.AsType[*gossip.HintError](err); ok {
		return &control.Error{Status: http.StatusConflict, Text: err.Error(), Hint: h.Hint}
	}
	return err
}

// Gossip returns the open gossip connection, or an error that explains why there is none.
func (c *Cluster) Gossip() (*gossip.Cluster, error) {
	if c.replica == nil {
		return nil, errNoCluster
	}
	g := c.transport.Gossip.Load()
	if g == nil {
		return nil, &control.Error{
			Status: http.StatusConflict,
			Text:   "this node has not joined the cluster yet",
			Hint:   "run `mxshieldctl status` to see why",
		}
	}
	return g, nil
}

// Keys returns the cluster keys for `mxshieldctl cluster key list`.
func (c *Cluster) Keys() ([]control.Key, error) {
	g, err := c.Gossip()
	if err != nil {
		return nil, err
	}
	list := []control.Key{}
	for _, k := range g.Keys() {
		list = append(list, control.Key{
			ID:      k.Name,
			Held:    k.Held,
			Used:    k.Used,
			HeldBy:  k.HeldBy,
			UsedBy:  k.UsedBy,
			Missing: k.Missing,
		})
	}
	return list, nil
}

// ChangeKey implements `mxshieldctl cluster key add`, `use` and `remove`. It affects only this node, because keys are
// never sent to peers.
func (c *Cluster) ChangeKey(user string, r control.KeyRequest) (msg string, err error) {
	g, err := c.Gossip()
	if err != nil {
		return "", err
	}
	var id gossip.KeyID
	if r.Do == "add" {
		if id, err = g.AddKey(r.Key); err != nil {
			return "", toConflictError(err)
		}
	} else {
		i := slices.IndexFunc(g.Keys(), func(k gossip.Key) bool { return k.Name == strings.ToLower(r.ID) })
		if i < 0 {
			return "", &control.Error{
				Status: http.StatusNotFound,
				Text:   fmt.Sprintf("unknown key ID %.20q", r.ID),
				Hint:   "run `mxshieldctl cluster key list` to see the key IDs",
			}
		}
		id = g.Keys()[i].ID
	}
	switch r.Do {
	case "use":
		err = g.UseKey(id, r.Force)
	case "remove":
		err = g.RemoveKey(id, r.Force)
	}
	if err != nil {
		return "", toConflictError(err)
	}
	c.state.RecordManual(user, "key "+r.Do, netip.Prefix{}, id.String())
	var missing, others []string
	for _, k := range g.Keys() {
		if k.ID == id {
			missing = k.Missing
			for _, m := range g.Members() {
				if m.State != gossip.Left && !slices.Contains(k.UsedBy, m.Name) {
					others = append(others, m.Name)
				}
			}
		}
	}
	switch r.Do {
	case "add":
		msg = fmt.Sprintf("key %s added on this node; ", id)
		if len(missing) > 0 {
			return msg + fmt.Sprintf("not yet confirmed on %s: add it there, then run `mxshieldctl cluster key use %s` on every node", control.SummarizeNames(missing), id), c.state.Sync()
		}
		return msg + fmt.Sprintf("all nodes have it: run `mxshieldctl cluster key use %s` on every node", id), c.state.Sync()
	case "use":
		msg = fmt.Sprintf("this node now encrypts with key %s; ", id)
		if len(others) > 0 {
			return msg + "not yet confirmed on " + control.SummarizeNames(others), c.state.Sync()
		}
		return msg + "all nodes use it: wait 30 seconds, then remove the old key on every node", c.state.Sync()
	}
	return fmt.Sprintf("key %s removed from this node", id), c.state.Sync()
}

// ChangeOrigin implements `mxshieldctl origin suspend`, `resume` and `clear`, which stop enforcing, enforce again, or
// undo the entries that one node has created.
func (c *Cluster) ChangeOrigin(user string, r control.OriginRequest) (string, error) {
	if c.replica == nil {
		return "", errNoCluster
	}
	p := c.Peers()
	i := slices.IndexFunc(p.Members, func(m control.Peer) bool {
		// The name of an unreached peer may be only an entry of cluster.peers.
		isNodeName := m.State != string(gossip.Unreached) || m.Addr != "" || m.Entries > 0 || m.Lag > 0 || m.Suspended
		return m.Name == r.Node && isNodeName
	})
	if i < 0 {
		return "", &control.Error{
			Status: http.StatusNotFound,
			Text:   fmt.Sprintf("unknown node %.64q", r.Node),
			Hint:   "run `mxshieldctl peers` to see the node names",
		}
	}
	m := &p.Members[i]
	self := r.Node == c.opts.Node
	switch r.Do {
	case "suspend":
		if self {
			return "", &control.Error{
				Status: http.StatusConflict,
				Text:   "a node cannot suspend itself",
				Hint:   "suspend this node on its peers, or run `mxshieldctl off` to stop filtering here",
			}
		}
		if !c.replica.Suspend(r.Node) {
			return fmt.Sprintf("peer %s is already suspended on this node", r.Node), nil
		}
		c.state.RecordManual(user, "origin suspend", netip.Prefix{}, r.Node)
		return fmt.Sprintf("peer %s suspended: this node stops enforcing its %s until you run `mxshieldctl origin resume %s`", r.Node, hint.Count(m.Entries, "entry", "entries"), r.Node), c.state.SyncAll()
	case "resume":
		if !c.replica.Resume(r.Node) {
			return fmt.Sprintf("peer %s is not suspended on this node", r.Node), nil
		}
		c.state.RecordManual(user, "origin resume", netip.Prefix{}, r.Node)
		return fmt.Sprintf("peer %s resumed: this node enforces its %s again", r.Node, hint.Count(m.Entries, "entry", "entries")), c.state.SyncAll()
	}
	e, err := c.opts.Table.ClearOrigin(r.Node, time.Now())
	if err != nil {
		return "", err
	}
	if self {
		c.opts.Submit(engine.AllUnblocked())
	}
	c.state.RecordManual(user, "origin clear", netip.Prefix{}, r.Node)
	msg := fmt.Sprintf("entries of node %s cleared on all nodes (%s); its new entries will be enforced", r.Node, hint.Count(m.Entries, "entry", "entries"))
	if m.Suspended {
		msg = fmt.Sprintf("entries of node %s cleared on all nodes (%s); it stays suspended on this node until you run `mxshieldctl origin resume %s`", r.Node, hint.Count(m.Entries, "entry", "entries"), r.Node)
	}
	return msg, c.state.Sync(e)
}
