package replay

import (
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/ops/accounts"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// checkDistributedBruteForce blocks the sources of a distributed brute-force attack on one account, as the live agent
// does.
func (r *replay) checkDistributedBruteForce(e *maillog.Event, at time.Time) {
	if e.Login == nil {
		return
	}
	if at.Sub(r.lastAccountsTick) >= time.Minute {
		r.lastAccountsTick = at
		r.accounts.Tick(at)
	}
	result := r.accounts.Observe(e, at)
	for _, a := range result.SourcesToBlock {
		p := block.SourceOf(a, r.cfg.Block.IPv6Prefix)
		if p.Contains(e.Source) {
			a = e.Source
		}
		if r.table.Blocks(p, block.AuthBrute.Scope(), at) {
			continue
		}
		v := r.scorer.BruteForceVerdict(p, a, result.AttackSources, at.Add(accounts.BlockDuration), at)
		r.applyVerdict(&v, a, at)
	}
}
