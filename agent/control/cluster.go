package control

import (
	"fmt"
	"slices"
	"time"
)

// The agents of several mail hosts can form a cluster. Each agent is a node, and the other nodes are its peers. The
// nodes replicate their entries, which are blocks, unblocks and allowlist entries. The node that created an entry is
// its origin.

// ClusterStatus summarizes the state of the cluster for the agent's status response.
type ClusterStatus struct {
	Addr      string   `json:"addr,omitempty"`      // advertised address of this node; empty until the port is open
	Peers     int      `json:"peers"`               // number of other nodes, including departed and unreachable ones
	Alive     int      `json:"alive"`               // number of peers that are alive
	Learned   int      `json:"learned"`             // number of entries from peers, whether in effect or not
	Lag       uint64   `json:"lag"`                 // number of entries that peers have and this node lacks
	Suspended []string `json:"suspended,omitempty"` // peers whose entries this node ignores
	// Unmatched lists the reachable peers whose entries differ from this node's or have not been compared yet.
	Unmatched []string `json:"unmatched,omitempty"`

	Off          []string `json:"off,omitempty"`           // reachable peers whose filtering is switched off
	DryRun       []string `json:"dry_run,omitempty"`       // reachable peers that are in a dry run
	Stopped      []string `json:"stopped,omitempty"`       // peers whose agent was stopped
	WithWarnings []string `json:"with_warnings,omitempty"` // reachable peers whose own status has warnings

	// States maps each peer state, such as alive or failed, to the number of peers in it.
	States      map[string]int    `json:"states"`
	ClockOffset float64           `json:"clock_offset"` // seconds by which this node's clock is ahead of its peers
	Counters    map[string]uint64 `json:"counters"`     // message, connection and error totals since startup

	Unshared bool `json:"unshared,omitempty"` // whether automatic blocks stay on this node, as in a dry run
}

// Peers describes the cluster and its nodes. It is the response to GET /v1/peers.
type Peers struct {
	Node      string `json:"node"`           // name of this node
	Clustered bool   `json:"clustered"`      // whether a cluster is configured
	Addr      string `json:"addr,omitempty"` // advertised address of this node; empty until the port is open
	Encrypted bool   `json:"encrypted"`      // whether cluster traffic is encrypted
	// ClockOffset is how far this node's clock is ahead of the median of its peers' clocks, in seconds.
	ClockOffset float64 `json:"clock_offset"`

	// Muted is the reason why this node has stopped replicating its new entries. It is empty in normal operation.
	Muted   string `json:"muted,omitempty"`
	Members []Peer `json:"members"` // all nodes, including this one
	// Counters holds totals of messages, connections and their errors since the agent started.
	Counters map[string]uint64 `json:"counters"`
	Warnings []string          `json:"warnings,omitempty"` // current problems of the cluster
}

// Peer describes one node of the cluster. It may be this node, a live peer, a configured peer that does not respond, or
// a former member whose entries remain.
type Peer struct {
	Name  string    `json:"name"`           // node name, or the entry of `cluster.peers` if the name is unknown
	Self  bool      `json:"self,omitempty"` // whether this is the local node
	State string    `json:"state"`          // one of alive, failed, left, incompatible, unreached, gone
	Since time.Time `json:"since,omitzero"` // when the peer entered its current state
	Addr  string    `json:"addr,omitempty"` // IP address and cluster port of the node

	Version string   `json:"version,omitempty"`  // the peer's agent version
	Wire    uint32   `json:"wire,omitempty"`     // negotiated protocol version; 0 if there is none in common
	WireMin uint32   `json:"wire_min,omitempty"` // oldest protocol version that the peer supports
	WireMax uint32   `json:"wire_max,omitempty"` // newest protocol version that the peer supports
	Key     string   `json:"key,omitempty"`      // ID of the key that the peer encrypts with
	Keys    []string `json:"keys,omitempty"`     // IDs of the encryption keys that the peer has

	// ClockOffset is how far the peer's clock is ahead of the local one, in seconds, accurate to half the round-trip
	// time. It is nil until measured.
	ClockOffset *float64 `json:"clock_offset,omitempty"`
	RTT         *float64 `json:"rtt,omitempty"`    // round-trip time in seconds
	Queued      int      `json:"queued,omitempty"` // bytes queued for sending to the peer

	// Entries is the number of blocklist entries created by the peer that this node has.
	Entries   int    `json:"entries"`
	Lag       uint64 `json:"lag"`                 // number of the peer's entries that this node lacks
	Suspended bool   `json:"suspended,omitempty"` // whether this node ignores all of the peer's entries
	// OverBudget is the number of the peer's automatic blocks that are not enforced yet because they exceed the
	// per-peer limit; see block.Budget.
	OverBudget int    `json:"over_budget,omitempty"`
	Problem    string `json:"problem,omitempty"` // description of a problem with the peer, if any

	// UDP is empty if UDP works between this node and the peer. Otherwise messages are sent over TCP, and it holds the
	// reason: "blocked", or "large_lost" if large datagrams are lost.
	UDP string `json:"udp,omitempty"`
	// LagSeconds is the longest time, in seconds, for which one of the peer's entries has been missing on this node.
	LagSeconds  float64 `json:"lag_seconds,omitempty"`
	Off         bool    `json:"off,omitempty"`          // whether the peer's filtering is switched off
	HasWarnings bool    `json:"has_warnings,omitempty"` // whether the peer's own status has warnings
	DryRun      bool    `json:"dry_run,omitempty"`      // whether the node is in a dry run
}

// Key describes a cluster encryption key and which nodes have it and use it.
type Key struct {
	ID      string   `json:"id"`      // ID by which commands refer to the key; it is not secret
	Held    bool     `json:"held"`    // whether this node has the key
	Used    bool     `json:"used"`    // whether this node encrypts with the key
	HeldBy  []string `json:"held_by"` // names of the nodes that have the key
	UsedBy  []string `json:"used_by"` // names of the nodes that encrypt with the key
	Missing []string `json:"missing"` // names of the nodes that are not known to have the key
}

// Keys is the response to GET /v1/cluster/keys.
type Keys struct {
	Keys []Key `json:"keys"` // keys that this node or one of its peers has
}

// KeyRequest changes this node's cluster encryption keys. The action "add" requires the Key field; "use" and "remove"
// require the ID field.
type KeyRequest struct {
	Do    string `json:"do"`              // action: add, use or remove
	Key   string `json:"key,omitempty"`   // encryption key to add
	ID    string `json:"id,omitempty"`    // ID of the key to use or remove
	Force bool   `json:"force,omitempty"` // whether to proceed even if a peer may become unreachable
}

// OriginRequest suspends, resumes or voids the blocks, unblocks and allows that another node created, or forgets that
// node.
type OriginRequest struct {
	Do   string `json:"do"`   // action: suspend, resume, clear or forget
	Node string `json:"node"` // name of the node whose entries are affected
}

func handlePeers(agent Agent, _ *request) (any, error) { return agent.Peers(), nil }

func handleKeys(agent Agent, _ *request) (any, error) {
	keys, err := agent.Keys()
	return Keys{keys}, err
}

func handleChangeKey(agent Agent, r *request, body KeyRequest) (any, error) {
	if !r.creds().isRootOrAgent() {
		return nil, errNotRoot
	}

	var wellFormed bool
	switch body.Do {
	case "add":
		wellFormed = body.Key != "" && body.ID == ""
	case "use", "remove":
		wellFormed = body.ID != "" && body.Key == ""
	default:
		return nil, badRequest(fmt.Sprintf("unknown key operation %.20q", body.Do), "specify add, use or remove")
	}
	if !wellFormed {
		return nil, badRequest("add requires a key; use and remove require a key ID", "")
	}

	message, err := agent.ChangeKey(r.actor(), body)
	return Done{Words: message}, err
}

func handleChangeOrigin(agent Agent, r *request, body OriginRequest) (any, error) {
	const maxNodeNameLen = 255

	if !slices.Contains([]string{"suspend", "resume", "clear", "forget"}, body.Do) {
		return nil, badRequest(fmt.Sprintf("unknown node operation %.20q", body.Do),
			"specify suspend, resume, clear or forget")
	}
	if body.Node == "" || len(body.Node) > maxNodeNameLen {
		return nil, badRequest("node name is missing or too long", "run `mxshieldctl peers` to list the nodes")
	}

	message, err := agent.ChangeOrigin(r.actor(), body)
	return Done{Words: message}, err
}

// UnsharedNote describes a node that does not share its blocks.
const UnsharedNote = "automatic blocks stay on this node, which is the default in a dry run; " +
	"if the peers should enforce them, set cluster.share_blocks to true"
