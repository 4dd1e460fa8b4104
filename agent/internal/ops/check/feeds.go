package check

import (
	"context"
	"fmt"
	"sync"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/ops/feeds"
)

// feeds prints which feeds the agent would get, and whether it would reach them. It asks for no list: that would count for the limits of
// its publisher.
func (c *checkup) feeds(ctx context.Context) {
	faults := make([]error, len(c.cfg.Feeds))
	var all sync.WaitGroup
	for i := range c.cfg.Feeds { // at once: a server that hangs takes its time for each
		all.Go(func() { faults[i] = feeds.Check(ctx, c.cfg.Feeds[i], control.AgentName()) })
	}
	all.Wait()
	for i, f := range c.cfg.Feeds {
		if err := faults[i]; err != nil {
			c.faults = append(c.faults, fmt.Errorf("feed %s: %s: %w", f.Name, f.From(), err))
			continue
		}
		c.print("feed", "%s, from %s", f.Name, f.From())
	}
}
