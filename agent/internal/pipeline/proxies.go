package pipeline

import (
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// WithdrawProxyBlock lifts, on all nodes, a block that this node made for the health checks of a proxy before it knew
// that proxy. The exemption applies only here, so the block would stay in force on a router in the cluster.
func (p *Pipeline) WithdrawProxyBlock(proxy netip.Addr, now time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	source := p.opts.Config.SourceOf(proxy)
	cleared := p.opts.Table.ClearedAt(source)
	isBlocked := slices.ContainsFunc(p.opts.Table.CoveringEntries(source), func(e block.Entry) bool {
		isOwn := e.Kind == block.Block && e.Origin == p.opts.Node && e.Prefix == source
		return isOwn && e.Cause == block.ProtocolAbuse && e.Stamp > cleared && e.Until.After(now)
	})
	if isBlocked {
		p.liftBlockLocked(source, block.ProtocolAbuse, "proxy that was blocked for its health checks", now)
	}
}
