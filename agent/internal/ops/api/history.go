package api

import (
	"context"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/ops/dispatch"
	"github.com/mxshield/mxshield/bpf"
)

const (
	historyKey   = "history"        // in the state file; release 0.1.0 ignores it
	countEvery   = 10 * time.Second // how often the totals are read
	historyEvery = 10 * time.Minute // how often the history is written: a crash loses so much of it at most
)

// counts remembers for a month how much was dropped and blocked.
type counts struct {
	core *dispatch.Office
	past *History
}

func NewCounts(core *dispatch.Office) *counts {
	c := &counts{core, NewHistory()}
	if b := core.Keeper.Saved(historyKey); b != nil {
		if err := c.past.Decode(b); err != nil {
			core.Log.Warn("the history of what was dropped begins anew", "error", err)
		}
	}
	return c
}

// Run counts until ctx ends.
func (c *counts) Run(ctx context.Context) {
	count, store := time.NewTicker(countEvery), time.NewTicker(historyEvery)
	defer count.Stop()
	defer store.Stop()
	c.Note(time.Now())
	for {
		select {
		case <-ctx.Done():
			c.Store()
			return
		case now := <-count.C:
			c.Note(now)
		case <-store.C:
			c.Store()
		}
	}
}

func (c *counts) Store() { c.core.Keeper.Put(historyKey, c.past.Encode()) }

func (c *counts) Note(now time.Time) {
	drops, err := c.drops()
	if err != nil {
		return // status warns of it
	}
	t := Totals{Drops: drops, Blocks: c.core.Table.Count(now).Blocks}
	c.core.Locked(func() {
		for _, n := range c.core.Made {
			t.Made += n
		}
	})
	c.past.Note(c.core.Steady(now), t)
}

// drops returns how many packets the kernel has dropped.
func (c *counts) drops() (sum uint64, err error) {
	if c.core.Shield == nil {
		return 0, nil // a dry run drops nothing
	}
	counters, err := c.core.Shield.Counters()
	for r, n := range counters {
		if strings.HasPrefix(bpf.Reason(r).String(), "drop") {
			sum += n
		}
	}
	return sum, err
}

// History answers `history`.
func (d *Server) History() control.History { return d.Counts.past.Get(d.Core.Steady(time.Now())) }
