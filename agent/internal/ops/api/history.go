package api

import (
	"context"
	"log/slog"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/pipeline"
	"github.com/mxshield/mxshield/agent/internal/store"
	"github.com/mxshield/mxshield/bpf"
)

// HistoryOptions holds the dependencies of DropHistory.
type HistoryOptions struct {
	Log      *slog.Logger
	State    *store.Writer
	Table    *block.Table
	Shield   *bpf.Shield // nil in a dry run
	Pipeline *pipeline.Pipeline
}

// DropHistory records the number of drops and blocks for a month.
type DropHistory struct {
	o    HistoryOptions
	past *History
}

// NewDropHistory returns a handler that uses the components in o.
func NewDropHistory(o HistoryOptions) *DropHistory {
	c := &DropHistory{o, NewHistory()}
	if b := o.State.Saved(historyKey); b != nil {
		if err := c.past.Decode(b); err != nil {
			o.Log.Warn("the history of what was dropped begins anew", "error", err)
		}
	}
	return c
}

const (
	historyKey   = "history"        // in the state file; release 0.1.0 ignores it
	countEvery   = 10 * time.Second // how often the totals are read
	historyEvery = 10 * time.Minute // how often the history is written: a crash loses so much of it at most
)

// Run counts until ctx ends.
func (c *DropHistory) Run(ctx context.Context) {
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

func (c *DropHistory) Store() { c.o.State.Put(historyKey, c.past.Encode()) }

func (c *DropHistory) Note(now time.Time) {
	drops, err := c.drops()
	if err != nil {
		return // status warns of it
	}
	t := Totals{Drops: drops, Blocks: c.o.Table.Count(now).Blocks}
	t.Made = c.o.Pipeline.BlocksMade()
	c.past.Note(c.o.Table.Steady(now), t)
}

// drops returns how many packets the kernel has dropped.
func (c *DropHistory) drops() (sum uint64, err error) {
	if c.o.Shield == nil {
		return 0, nil // a dry run drops nothing
	}
	counters, err := c.o.Shield.Counters()
	for r, n := range counters {
		if strings.HasPrefix(bpf.Reason(r).String(), "drop") {
			sum += n
		}
	}
	return sum, err
}

// History answers `history`.
func (c *DropHistory) History() control.History { return c.past.Get(c.o.Table.Steady(time.Now())) }
