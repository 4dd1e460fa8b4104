package check

import (
	"context"
	"fmt"
	"sync"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/ops/feeds"
)

// checkFeeds prints which feeds the agent would download, and whether they are reachable. It does not download them,
// because that would count against the publishers' rate limits.
func (c *checker) checkFeeds(ctx context.Context) {
	errs := make([]error, len(c.cfg.Feeds))
	var wg sync.WaitGroup
	for i := range c.cfg.Feeds { // check concurrently, so that timeouts do not add up
		wg.Go(func() { errs[i] = feeds.Check(ctx, c.cfg.Feeds[i], control.AgentName()) })
	}
	wg.Wait()
	for i, f := range c.cfg.Feeds {
		if err := errs[i]; err != nil {
			c.errs = append(c.errs, fmt.Errorf("feed %s: %s: %w", f.Name, f.Location(), err))
			continue
		}
		c.printLine("feed", "%s, from %s", f.Name, f.Location())
	}
}
