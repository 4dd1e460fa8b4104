package api

import (
	"context"
	"log/slog"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/task"
	"github.com/mxshield/mxshield/agent/pipeline"
	"github.com/mxshield/mxshield/agent/store"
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

// DropHistory records the numbers of dropped packets and blocks for `mxshieldctl history`. It reads the counters every
// few seconds, keeps a month of them in a TimeSeries, and saves that in the state file.
type DropHistory struct {
	opts   HistoryOptions
	series *TimeSeries
}

// NewDropHistory returns a DropHistory that continues the history saved in the state file.
func NewDropHistory(o HistoryOptions) *DropHistory {
	h := &DropHistory{o, NewTimeSeries()}
	if saved := o.State.TakePersistedValue(historyKey); saved != nil {
		if err := h.series.Decode(saved); err != nil {
			o.Log.Warn("cannot decode the saved traffic history; starting a new one", "error", err)
		}
	}
	return h
}

const (
	historyKey            = "history"        // state file key
	historySampleInterval = 10 * time.Second // time between readings of the counters
	historySaveInterval   = 10 * time.Minute // time between saves; a crash loses at most this much history
)

// Run samples the counters and saves the history periodically until ctx is done.
func (h *DropHistory) Run(ctx context.Context) {
	sample := task.NextTick(historySampleInterval)
	save := time.Tick(historySaveInterval)

	h.RecordTotals(time.Now())
	for {
		select {
		case <-ctx.Done():
			h.SaveHistory()
			return
		case now := <-sample:
			sample = task.NextTick(historySampleInterval)
			h.RecordTotals(now)
		case <-save:
			h.SaveHistory()
		}
	}
}

// SaveHistory queues the history for writing to the state file.
func (h *DropHistory) SaveHistory() { h.opts.State.Put(historyKey, h.series.Encode()) }

// RecordTotals reads the current counters and adds them to the history.
func (h *DropHistory) RecordTotals(now time.Time) {
	drops, err := h.totalDrops()
	if err != nil {
		return // `mxshieldctl status` already reports unreadable counters
	}

	h.opts.Table.AwaitCounts()
	totals := Totals{
		Drops:         drops,
		ActiveBlocks:  h.opts.Table.Count(now).Blocks,
		BlocksCreated: h.opts.Driver.BlocksMade(),
	}
	h.series.Record(h.opts.Table.TrustedNow(now), totals)
}

// totalDrops returns the total number of packets that the eBPF program has dropped.
func (h *DropHistory) totalDrops() (uint64, error) {
	if h.opts.Shield == nil {
		return 0, nil // a dry run drops nothing
	}
	counters, err := h.opts.Shield.Counters()
	return counters.Drops(), err
}

// History serves `mxshieldctl history`.
func (h *DropHistory) History() control.History {
	return h.series.Snapshot(h.opts.Table.TrustedNow(time.Now()))
}
