package api

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/health"
	"github.com/mxshield/mxshield/agent/internal/lib/task"
	"github.com/mxshield/mxshield/agent/offline"
)

// offlinePollInterval is the time between scans for new command files. It must be well below handoverTimeout in package
// offline.
const offlinePollInterval = time.Second

// OfflineCommands applies the commands that mxshieldctl queued in files while no agent was responding. It checks for
// them at startup, before the BPF maps are filled, and periodically afterwards, because an agent may hang and recover.
type OfflineCommands struct {
	editor         *Editor
	dir            string
	log            *slog.Logger
	warnings       *health.Warnings
	processedFiles map[string]bool // command files that were applied but could not be persisted or removed
}

// NewOfflineCommands returns an OfflineCommands that reads command files from dir.
func NewOfflineCommands(editor *Editor, dir string, warnings *health.Warnings, log *slog.Logger) *OfflineCommands {
	return &OfflineCommands{editor: editor, dir: dir, log: log, warnings: warnings, processedFiles: map[string]bool{}}
}

// Run polls for new command files until ctx is done.
func (o *OfflineCommands) Run(ctx context.Context) {
	task.Every(ctx, offlinePollInterval, func(time.Time) { o.ApplyPending() })
}

// ApplyPending applies all pending commands. If one fails, it sets a warning and continues with the next.
func (o *OfflineCommands) ApplyPending() {
	list, err := offline.Orders(o.dir)
	if err != nil {
		o.warnings.Warn("orders", "cannot read the commands that were queued while the agent was down", err)
		return
	}
	o.warnings.Clear("orders")
	for _, w := range list {
		if o.processedFiles[w.Path] {
			continue
		}
		if w.Err != nil {
			o.quarantineFile(&w)
			continue
		}
		if err := o.Apply(w.Orders...); err != nil {
			o.processedFiles[w.Path] = true // skip the file from now on, but leave it on disk to be applied again after a restart
			o.warnings.Warn("order "+w.Path, "a queued command was applied but cannot be saved to the state file", err)
			continue
		}
		if err := w.Remove(); err != nil && !errors.Is(err, fs.ErrNotExist) {
			o.processedFiles[w.Path] = true
			o.warnings.Warn("order "+w.Path, "a queued command was applied but its file cannot be removed", err)
		}
	}
}

func (o *OfflineCommands) quarantineFile(w *offline.OrderFile) {
	newPath, err := w.Quarantine()
	if err != nil {
		o.processedFiles[w.Path] = true
		newPath = w.Path
	}
	o.warnings.Warn("order "+w.Path, "a queued command is unreadable and was not applied; run it again. The file is "+newPath, w.Err)
}

// maxLoggedCommands limits how many commands of one file are logged individually, because a file may hold 200,000.
const maxLoggedCommands = 10

// Apply applies offline commands as if the agent had received them when they were issued. It returns an error if the
// commands took effect but could not be persisted.
func (o *OfflineCommands) Apply(orders ...offline.Order) error {
	var entries []block.Entry
	var cleared []netip.Prefix
	rejected := 0
	for i := range orders {
		order := &orders[i]
		for _, p := range order.Prefixes {
			e, err := o.applyToPrefix(order, p)
			if err == nil {
				if e.Kind == block.Clear {
					cleared = append(cleared, p)
				}
				entries = append(entries, e)
				if len(entries) <= maxLoggedCommands {
					o.log.Info("queued command applied", "action", order.Do, "who", order.Who, "prefix", p, "detail", order.Reason)
				}
			} else if rejected++; rejected <= maxLoggedCommands {
				what := fmt.Sprintf("queued command \"%s %s\" (run by %s at %s while the agent was down) was not applied", order.Do, control.ShortPrefix(p), order.Who, control.LocalTime(order.Time))
				o.warnings.Warn("order "+what, what, err)
			}
		}
	}
	if len(entries) > maxLoggedCommands || rejected > maxLoggedCommands {
		o.log.Info("queued commands processed", "applied", len(entries), "rejected", rejected)
	}
	if len(entries) == 0 {
		return nil
	}
	return o.editor.resetScoresAndSync(cleared, entries)
}

func (o *OfflineCommands) applyToPrefix(order *offline.Order, p netip.Prefix) (block.Entry, error) {
	if newer := newerManualEntry(o.editor.opts.Table.CoveringEntries(p), p, order.Time); newer != nil {
		return *newer, fmt.Errorf("superseded by a later manual change at %s", control.LocalTime(newer.Since))
	}
	e := order.Entry(p)
	if ended := !e.Until.IsZero() && !e.Until.After(time.Now()); ended && order.Do != offline.Unblock {
		return e, fmt.Errorf("it expired at %s", control.LocalTime(e.Until))
	}
	r, err := o.editor.applyEntry(order.Who, e, order.Time)
	if err != nil {
		return e, err
	}
	return r.Entry, nil
}

// newerManualEntry returns a manual entry for exactly the prefix p that was created after the given time, or nil. It
// compares creation times and not HLC timestamps, which may be ahead of the wall clock.
func newerManualEntry(about []block.Entry, p netip.Prefix, at time.Time) *block.Entry {
	for i := range about {
		if e := &about[i]; e.Prefix == p && !e.Automatic() && !e.IsDelisting() && e.Since.After(at) {
			return e
		}
	}
	return nil
}
