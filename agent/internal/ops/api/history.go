package api

import (
	"context"
	"log/slog"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/lib/task"
	"github.com/mxshield/mxshield/agent/internal/pipeline"
	"github.com/mxshield/mxshield/agent/internal/store"
	"github.com/mxshield/mxshield/bpf"
)

// HistoryOptions holds the dependencies of DropHistory.
type HistoryOptions struct {
	Log    *slog.Logger
	State  *store.Writer
	Table  *block.Table
	Shield *bpf.Shield // nil in dry-run mode
	Driver *pipeline.Driver
}

// DropHistory records the numbers of dropped packets and blocks, and retains them for a month.
type DropHistory struct {
	opts   HistoryOptions
	series *TimeSeries
}

// NewDropHistory returns a DropHistory that continues the history saved in the state file.
func NewDropHistory(o HistoryOptions) *DropHistory {
	c := &DropHistory{o, NewTimeSeries()}
	if b := o.State.TakePersistedValue(historyKey); b != nil {
		if err := c.series.Decode(b); err != nil {
			o.Log.Warn("cannot decode the saved traffic history; starting a new one", "error", err)
		}
	}
	return c
}

const (
	historyKey            = "history"        // state file key; release 0.1.0 ignores it
	historySampleInterval = 10 * time.Second // time between readings of the counters
	historySaveInterval   = 10 * time.Minute // time between saves; a crash loses at most this much history
)

// Run samples the counters and saves the history periodically until ctx is done.
func (c *DropHistory) Run(ctx context.Context) {
	count := task.NextTick(historySampleInterval)
	store := time.NewTicker(historySaveInterval)
	defer store.Stop()
	c.RecordTotals(time.Now())
	for {
		select {
		case <-ctx.Done():
			c.SaveHistory()
			return
		case now := <-count:
			count = task.NextTick(historySampleInterval)
			c.RecordTotals(now)
		case <-store.C:
			c.SaveHistory()
		}
	}
}

// SaveHistory queues the history for writing to the state file.
func (c *DropHistory) SaveHistory() { c.opts.State.Put(historyKey, c.series.Encode()) }

// RecordTotals reads the current counters and adds them to the history.
func (c *DropHistory) RecordTotals(now time.Time) {
	drops, err := c.totalDrops()
	if err != nil {
		return // `mxshieldctl status` already reports unreadable counters
	}
	t := Totals{Drops: drops, ActiveBlocks: c.opts.Table.Count(now).Blocks}
	t.BlocksCreated = c.opts.Driver.BlocksMade()
	c.series.Record(c.opts.Table.TrustedNow(now), t)
}

// totalDrops returns the total number of packets that the eBPF program has dropped.
func (c *DropHistory) totalDrops() (uint64, error) {
	if c.opts.Shield == nil {
		return 0, nil // a dry run drops nothing
	}
	counters, err := c.opts.Shield.Counters()
	return counters.Drops(), err
}

// History serves `mxshieldctl history`.
func (c *DropHistory) History() control.History {
	return c.series.Snapshot(c.opts.Table.TrustedNow(time.Now()))
}
