package replay

import (
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/ops/accounts"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// guessed judges the sources that guess the password of one account, as accounts.go does it in the live agent.
func (r *replay) guessed(e *maillog.Event, at time.Time) {
	if e.Login == nil {
		return
	}
	if at.Sub(r.ticked) >= time.Minute {
		r.ticked = at
		r.accounts.Tick(at)
	}
	news := r.accounts.Note(e, at)
	for _, a := range news.Stop {
		p := block.SourceOf(a, r.cfg.Block.IPv6Prefix)
		if p.Contains(e.Source) {
			a = e.Source
		}
		if r.table.Blocks(p, block.AuthBrute.Scope(), at) {
			continue
		}
		v := r.scorer.Guesser(p, a, news.From, at.Add(accounts.Pause), at)
		r.judge(&v, a, at)
	}
}
