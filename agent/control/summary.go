package control

import (
	"time"
)

// Summary is the response to GET /v1/summary. It counts what this node has done in the last seven days.
type Summary struct {
	Node   string    `json:"node"`    // name of this node
	Since  time.Time `json:"since"`   // start of the period; later than a week ago if the agent has counted for less time
	Now    time.Time `json:"now"`     // end of the period
	DryRun bool      `json:"dry_run"` // whether the node is now in a dry run

	Dropped   uint64 `json:"dropped"`   // packets dropped
	Blocked   uint64 `json:"blocked"`   // clients that this node blocked automatically
	Unblocked uint64 `json:"unblocked"` // automatic blocks that an operator removed here, or this node's on a peer
	Lifted    uint64 `json:"lifted"`    // blocks that this node lifted by itself, such as after a passed trial
	// Exempted counts the clients that reached the threshold but were exempt, each at most once an hour.
	Exempted     uint64   `json:"exempted"`
	SelfDelisted []string `json:"self_delisted"`       // clients that were unblocked through the self-service page
	NextStep     string   `json:"next_step,omitempty"` // what the operator should do, if anything
	Lines        []string `json:"lines"`               // the summary as text, as in the weekly notification
}

func handleSummary(agent Agent, _ *request) (any, error) { return agent.Summary(), nil }
