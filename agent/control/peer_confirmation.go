package control

import (
	"context"
	"fmt"

	"github.com/mxshield/mxshield/agent/hint"
)

// A ConfirmAgent is an [Agent] that finds out which peers have received a change.
type ConfirmAgent interface {
	// Confirm calls change, and then waits up to a few seconds for the peers to confirm that they received it. The
	// result is nil if there is no cluster.
	Confirm(ctx context.Context, change func() error) (*Confirmation, error)
}

// Confirmation reports which peers have confirmed that they received a change.
type Confirmation struct {
	Confirmed   int      `json:"confirmed"`             // number of peers that confirmed the change
	Unconfirmed []string `json:"unconfirmed,omitempty"` // peers that did not confirm, including those that are down
}

// String returns the confirmation as a sentence, such as "confirmed by 2 of 2 peers".
func (c *Confirmation) String() string {
	total := c.Confirmed + len(c.Unconfirmed)
	text := fmt.Sprintf("confirmed by %d of %s", c.Confirmed, hint.Count(total, "peer", "peers"))
	if len(c.Unconfirmed) == 0 {
		return text
	}
	return text + "; NOT confirmed by " + SummarizeNames(c.Unconfirmed) +
		", where the block may remain until the change is replicated (see `mxshieldctl peers`)"
}

// SummarizeNames joins the first five names and appends a count of the rest.
func SummarizeNames(names []string) string { return hint.JoinFirst(names, 5) }

// applyAndConfirm calls change and, if the agent supports it, waits for the peers to confirm it.
func (r *request) applyAndConfirm(change func() error) (*Confirmation, error) {
	if agent, ok := r.server.agent.(ConfirmAgent); ok {
		return agent.Confirm(r.Context(), change)
	}
	return nil, change()
}
