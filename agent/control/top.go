package control

import (
	"cmp"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// Top is the response to GET /v1/top, which lists the sources whose packets are currently dropped. Rates are in packets
// per second. For blocked sources they come from counters, and for other drops they are estimated from samples.
type Top struct {
	Now         time.Time          `json:"now"`            // time of the response, by the agent's clock
	SampleEvery int                `json:"sample_every"`   // one in this many dropped packets is sampled
	Window      string             `json:"window"`         // approximate averaging window of the rates
	Lost        uint64             `json:"samples_lost"`   // samples lost since startup because the agent was busy
	Reasons     map[string]float64 `json:"reasons"`        // total drop rate by reason
	Talkers     []Talker           `json:"talkers"`        // clients with the most dropped packets, highest rate first
	Live        *Live              `json:"live,omitempty"` // status summary; set if the "newest" parameter was given
}

// Talker is a source or blocked network whose packets are dropped.
type Talker struct {
	Source  netip.Prefix       `json:"source"`          // an IPv4 /32 or IPv6 /64, or else the whole blocked network
	Rate    float64            `json:"rate"`            // dropped packets per second (a lower bound)
	Error   float64            `json:"error,omitempty"` // maximum amount by which the true rate exceeds Rate
	Reasons map[string]float64 `json:"reasons"`         // drop rate by reason
	Ports   []uint16           `json:"ports"`           // destination ports; 0 if the port could not be read
	Last    time.Time          `json:"last"`            // time of the last observed drop
	Block   netip.Prefix       `json:"block,omitzero"`  // blocked prefix that causes the drops, if any
	Cause   string             `json:"cause,omitempty"` // cause of that block, such as dictionary
	Drops   uint64             `json:"drops,omitempty"` // packets that the block dropped; estimated in a packet flood
}

// Live is the status summary that a continuously updated display shows next to the sources with the most dropped
// packets ([Top]).
type Live struct {
	Node     string   `json:"node"`               // name of this node
	DryRun   bool     `json:"dry_run"`            // whether this node is in a dry run, in which it drops no packets
	Off      *Off     `json:"off,omitempty"`      // set while `mxshieldctl off` has disabled dropping
	Dropped  uint64   `json:"dropped"`            // packets dropped since the BPF maps were created
	Blocks   int      `json:"blocks"`             // number of active blocks
	Newest   []Listed `json:"newest"`             // the newest blocks, excluding feeds
	Behind   []Input  `json:"behind,omitempty"`   // log inputs that are unreadable or lagging
	Warnings []string `json:"warnings,omitempty"` // current problems that need the operator's attention
}

// maxTopRows is the maximum number of talkers in a Top.
const maxTopRows = 1000

func handleTop(agent Agent, r *request) (any, error) {
	params := r.URL.Query()
	limit, err := parseCount("limit", cmp.Or(params.Get("limit"), "20"), 1, maxTopRows)
	if err != nil {
		return nil, err
	}
	top, err := agent.Top(limit)
	if err != nil || !params.Has("newest") {
		return top, err
	}

	// The live view also asks for a status summary with that many of the newest blocks.
	newest, err := parseCount("newest", params.Get("newest"), 0, block.MaxLatest)
	if err != nil {
		return nil, err
	}
	top.Live = new(agent.Live(newest))
	return top, nil
}
