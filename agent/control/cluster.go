package control

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"time"
)

// A ClusterAgent handles cluster requests. All methods except Peers fail if no cluster is configured.
type ClusterAgent interface {
	Peers() Peers
	Keys() ([]Key, error)
	ChangeKey(actor string, r KeyRequest) (message string, err error)
	ChangeOrigin(actor string, r OriginRequest) (message string, err error)
}

// ClusterStatus is a summary of Peers.
type ClusterStatus struct {
	Addr      string   `json:"addr,omitempty"` // advertised address of this node; empty until the port is open
	Peers     int      `json:"peers"`          // other members, including departed ones and unreached configured peers
	Alive     int      `json:"alive"`          // number of peers that are alive
	Learned   int      `json:"learned"`        // entries received from peers, whether in effect or not
	Lag       uint64   `json:"lag"`            // entries that peers are known to have and this node lacks
	Suspended []string `json:"suspended,omitempty"`
	// States counts the peers by state. ClockOffset and Counters have the same meaning as in Peers.
	States      map[string]int    `json:"states"`
	ClockOffset float64           `json:"clock_offset"`
	Counters    map[string]uint64 `json:"counters"`
}

// Peers is the response to GET /v1/peers.
type Peers struct {
	Node      string `json:"node"`
	Clustered bool   `json:"clustered"`      // whether a cluster is configured
	Addr      string `json:"addr,omitempty"` // advertised address of this node; empty until the port is open
	Encrypted bool   `json:"encrypted"`
	// ClockOffset is how far this node's clock is ahead of the median of its peers' clocks, in seconds.
	ClockOffset float64 `json:"clock_offset"`
	// Muted is the reason why this node has stopped replicating its new entries. It is empty in normal operation.
	Muted   string `json:"muted,omitempty"`
	Members []Peer `json:"members"` // all nodes, including this one
	// Counters holds totals of messages, connections and their errors since the agent started.
	Counters map[string]uint64 `json:"counters"`
	Warnings []string          `json:"warnings,omitempty"`
}

// Peer describes a node of the cluster. That includes this node, configured peers that do not respond, and former
// members whose entries remain.
type Peer struct {
	Name    string    `json:"name"` // node name; for an unreached peer, the value from the config
	Self    bool      `json:"self,omitempty"`
	State   string    `json:"state"` // one of alive, failed, left, incompatible, unreached, gone
	Since   time.Time `json:"since,omitzero"`
	Addr    string    `json:"addr,omitempty"`
	Version string    `json:"version,omitempty"` // the peer's agent version
	Wire    uint32    `json:"wire,omitempty"`    // negotiated protocol version; 0 if there is none in common
	WireMin uint32    `json:"wire_min,omitempty"`
	WireMax uint32    `json:"wire_max,omitempty"`
	Key     string    `json:"key,omitempty"` // ID of the key that the peer encrypts with
	Keys    []string  `json:"keys,omitempty"`
	// ClockOffset is how far the peer's clock is ahead of the local one, in seconds, accurate to half of RTT. It is nil
	// until measured.
	ClockOffset *float64 `json:"clock_offset,omitempty"`
	RTT         *float64 `json:"rtt,omitempty"`    // round-trip time in seconds
	Queued      int      `json:"queued,omitempty"` // bytes queued for sending to the peer
	// Entries is the number of the peer's entries on this node, and Lag the number known to be missing.
	Entries   int    `json:"entries"`
	Lag       uint64 `json:"lag"`
	Suspended bool   `json:"suspended,omitempty"` // whether this node ignores all of the peer's entries
	// OverBudget is the number of the peer's automatic blocks that are deferred because they exceed its budget.
	OverBudget int    `json:"over_budget,omitempty"`
	Problem    string `json:"problem,omitempty"`
	// UDP is "blocked" or "large_lost" if messages to the peer are sent by TCP for that reason.
	UDP string `json:"udp,omitempty"`
	// LagSeconds is how long the oldest of the entries in Lag has been missing.
	LagSeconds float64 `json:"lag_seconds,omitempty"`
}

// Key describes a cluster encryption key and its distribution.
type Key struct {
	ID      string   `json:"id"`
	Held    bool     `json:"held"` // whether this node has the key
	Used    bool     `json:"used"` // whether this node encrypts with the key
	HeldBy  []string `json:"held_by"`
	UsedBy  []string `json:"used_by"`
	Missing []string `json:"missing"` // members and configured peers not known to have the key
}

// Keys is the response to GET /v1/cluster/keys.
type Keys struct {
	Keys []Key `json:"keys"`
}

// KeyRequest changes this node's cluster keys. The action "add" requires Key; "use" and "remove" require ID.
type KeyRequest struct {
	Do    string `json:"do"` // action: add, use or remove
	Key   string `json:"key,omitempty"`
	ID    string `json:"id,omitempty"`
	Force bool   `json:"force,omitempty"`
}

// OriginRequest suspends, resumes or voids the entries of another node.
type OriginRequest struct {
	Do   string `json:"do"` // action: suspend, resume or clear
	Node string `json:"node"`
}

func (s *Server) registerClusterRoutes(mux *http.ServeMux, get func(path string, f func(q url.Values) (any, error))) {
	get("/v1/peers", func(url.Values) (any, error) { return s.agent.Peers(), nil })
	get("/v1/cluster/keys", func(url.Values) (any, error) {
		list, err := s.agent.Keys()
		return Keys{list}, err
	})
	handlePostWithCreds(mux, s, "/v1/cluster/key", func(_ context.Context, p clientCreds, r KeyRequest) (any, error) {
		switch {
		case !p.mayChangeKeys():
			return nil, errNotRoot
		case r.Do != "add" && r.Do != "use" && r.Do != "remove":
			return nil, badRequest(fmt.Sprintf("%.20q is nothing to do with a key", r.Do), "add, use or remove")
		case (r.Do == "add") != (r.Key != "") || (r.Do == "add") == (r.ID != ""):
			return nil, badRequest("add takes the key, use and remove take its id", "")
		}
		message, err := s.agent.ChangeKey(p.String(), r)
		return Done{Words: message}, err
	})
	handlePost(mux, s, "/v1/origin", func(actor string, r OriginRequest) (any, error) {
		if r.Do != "suspend" && r.Do != "resume" && r.Do != "clear" {
			return nil, badRequest(fmt.Sprintf("%.20q is nothing to do with an origin", r.Do), "suspend, resume or clear")
		}
		if r.Node == "" || len(r.Node) > 255 {
			return nil, badRequest("give the name of a host", "`mxshieldctl peers` lists them")
		}
		message, err := s.agent.ChangeOrigin(actor, r)
		return Done{Words: message}, err
	})
}
