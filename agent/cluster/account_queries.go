package cluster

import (
	"context"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/detect/accounts"
	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/agent/lib/task"
)

// RunAccountQueries passes each engine.AccountQuery to the peers, and submits their answer, until ctx is done.
func (c *Cluster) RunAccountQueries(ctx context.Context) {
	task.Every(ctx, time.Second, func(time.Time) {
		for _, query := range c.opts.Engine.TakeAccountQueries() {
			hasAccount := c.isAccountOnPeer(ctx, query.Login)
			if ctx.Err() != nil {
				return
			}
			c.opts.Submit(engine.AccountAnswer{AccountQuery: query, HasAccount: hasAccount})
		}
	})
}

// isAccountOnPeer reports whether a name has logged in, with or without its domain, on any peer that answers and is not
// suspended.
func (c *Cluster) isAccountOnPeer(ctx context.Context, login string) bool {
	const withoutDomainToo = true
	var request BlockRequest
	for _, key := range accounts.LoginKeys(login, withoutDomainToo) {
		request.Account = append(request.Account, c.opts.Logins.HashKey(key))
	}
	if request.IsZero() {
		return false
	}

	suspended := c.opts.Table.Suspended()
	return slices.ContainsFunc(c.Ask(ctx, request), func(reply Reply) bool {
		return reply.HasAccount && !slices.Contains(suspended, reply.Node)
	})
}
