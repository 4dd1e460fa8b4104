package check

import (
	"context"
	"fmt"
	"path/filepath"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/task"
	"github.com/mxshield/mxshield/agent/ops/feeds"
)

// checkFeeds prints which feeds the agent would download, and whether they are usable.
func (c *checker) checkFeeds(ctx context.Context) {
	type result struct {
		title string
		err   error
	}

	// Check concurrently, so that timeouts do not add up.
	results := task.Map(c.cfg.Feeds, func(feed config.Feed) result {
		title, err := feeds.Check(ctx, feed, filepath.Dir(c.cfg.StatePath), control.AgentName())
		return result{title, err}
	})

	for i, feed := range c.cfg.Feeds {
		if err := results[i].err; err != nil {
			c.addError(fmt.Errorf("feed %s: %s: %w", feed.Name, feed.Location(), err))
			continue
		}
		c.printLine("feed", "%s, from %s", feed.Name, feed.Location())
		if title := results[i].title; title != "" {
			c.printNotes(fmt.Sprintf("feed %s: skipped the title %q", feed.Name, title))
		}
	}
}
