package evidence

import (
	"net/netip"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/score"
)

// AddStored adds this node's stored evidence for the deciding block to why, or else tells where that is. Any node can
// begin or end a firewall, and the log lines then stay with the block that its entry continues.
func AddStored(why *control.Why, table *block.Table, node string, stored func(netip.Prefix) *control.Evidence) {
	deciding := why.Decision.By
	if !deciding.IsScored() {
		return
	}

	first := *deciding
	hasOwnBlock := deciding.Origin == node
	if score.AllowanceResultOf(deciding, why.Now).ExceedsAllowance {
		for _, b := range table.CoveringBlocks(deciding.Prefix, why.Now) {
			isRelated := b.Cause == deciding.Cause || score.AllowanceResultOf(&b, why.Now).ExceedsAllowance
			if b.Prefix != deciding.Prefix || !isRelated {
				continue
			}
			hasOwnBlock = hasOwnBlock || b.Origin == node
			if b.Since.Before(first.Since) {
				first = b
			}
		}
	}

	if hasOwnBlock {
		why.Evidence = stored(deciding.Prefix)
	}
	switch {
	case why.Evidence != nil, !why.Decision.Drop:
	case first.Origin == node:
		why.SummaryOnly = true
	default:
		why.EvidenceNode = first.Origin
	}
}
