package api

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/api/offline"
	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/health"
	"github.com/mxshield/mxshield/agent/lib/task"
)

// offlinePollInterval is the time between scans for new command files. It must be well below the time for which
// mxshieldctl waits for the agent to take a file, which is handoverTimeout in package offline.
const offlinePollInterval = time.Second

// OfflineCommands applies the commands that were issued while no agent was responding.
//
// An operator must be able to unblock a client even then. mxshieldctl changes the BPF maps itself, and saves the
// command in a file, so that the agent can bring its own blocklist up to date. The agent checks for such files at
// startup, before it fills the BPF maps. It also checks periodically afterwards, because it may hang and recover.
type OfflineCommands struct {
	editor   *Editor
	table    *block.Table
	dir      string
	log      *slog.Logger
	warnings *health.Warnings

	// processedFiles holds the paths of the command files that are still on disk but must not be applied again.
	processedFiles map[string]bool
}

// NewOfflineCommands returns an OfflineCommands that reads command files from dir.
func NewOfflineCommands(
	editor *Editor, table *block.Table, dir string, warnings *health.Warnings, log *slog.Logger,
) *OfflineCommands {
	return &OfflineCommands{
		editor:         editor,
		table:          table,
		dir:            dir,
		log:            log,
		warnings:       warnings,
		processedFiles: map[string]bool{},
	}
}

// Run polls for new command files until ctx is done.
func (o *OfflineCommands) Run(ctx context.Context) {
	task.Every(ctx, offlinePollInterval, func(time.Time) { o.ApplyPending() })
}

// ApplyPending applies all pending commands. If one fails, it sets a warning and continues with the next.
func (o *OfflineCommands) ApplyPending() {
	files, err := offline.Orders(o.dir)
	if err != nil {
		o.warnings.Warn("orders", "cannot read the commands that were queued while the agent was down", err)
		return
	}
	o.warnings.Clear("orders")

	for _, file := range files {
		if o.processedFiles[file.Path] {
			continue
		}
		if file.Err != nil {
			o.quarantineFile(&file)
		} else {
			o.applyFile(&file)
		}
	}
}

// applyFile applies the commands in a file, and removes it once they are saved.
func (o *OfflineCommands) applyFile(file *offline.OrderFile) {
	if err := o.Apply(file.Orders...); err != nil {
		// Skip the file from now on, but leave it on disk to be applied again after a restart.
		o.processedFiles[file.Path] = true
		o.warnings.WarnEvent("order "+file.Path,
			"a queued command was applied but cannot be saved to the state file", err)
		return
	}

	if err := file.Remove(); err != nil && !errors.Is(err, fs.ErrNotExist) {
		o.processedFiles[file.Path] = true
		o.warnings.WarnEvent("order "+file.Path, "a queued command was applied but its file cannot be removed", err)
	}
}

// quarantineFile moves an unreadable file out of the queue, and warns about it.
func (o *OfflineCommands) quarantineFile(file *offline.OrderFile) {
	newPath, err := file.Quarantine()
	if err != nil {
		o.processedFiles[file.Path] = true
		newPath = file.Path
	}

	text := "a queued command is unreadable and was not applied; run it again. The file is " + newPath
	o.warnings.WarnEvent("order "+file.Path, text, file.Err)
}

// maxLoggedCommands limits how many commands of one file are logged individually, because a file may hold 200,000.
const maxLoggedCommands = 10

// Apply applies offline commands as if the agent had received them when they were issued. It returns an error if the
// commands took effect but could not be persisted.
func (o *OfflineCommands) Apply(orders ...offline.Order) error {
	var entries []block.Entry
	rejected := 0
	for i := range orders {
		order := &orders[i]
		for _, p := range order.Prefixes {
			entry, err := o.applyToPrefix(order, p)
			if order.IsAutomatic() && isSkipped(err) {
				continue
			}
			if err != nil {
				rejected++
				if rejected <= maxLoggedCommands {
					o.warnRejected(order, p, err)
				}
				continue
			}

			entries = append(entries, entry)
			if len(entries) <= maxLoggedCommands {
				o.log.Info("queued command applied",
					"action", order.Do, "who", order.Who, "prefix", p, "detail", order.Reason)
			}
		}
	}

	if len(entries) > maxLoggedCommands || rejected > maxLoggedCommands {
		o.log.Info("queued commands processed", "applied", len(entries), "rejected", rejected)
	}
	if len(entries) == 0 {
		return nil
	}
	return o.editor.ResetScoresAndSync(entries)
}

// isSkipped reports whether err means that a block has ended or is in conflict with another entry.
func isSkipped(err error) bool {
	_, isConflict := errors.AsType[*block.ConflictError](err)
	return isConflict || errors.Is(err, block.ErrExpired)
}

func (o *OfflineCommands) warnRejected(order *offline.Order, p netip.Prefix, err error) {
	text := fmt.Sprintf(`queued command "%s %s" (run by %s at %s while the agent was down) was not applied`,
		order.Do, control.ShortPrefix(p), order.Who, control.LocalTime(order.Time))
	o.warnings.WarnEvent("order "+text, text, err)
}

// applyToPrefix applies a command to one of its prefixes, unless it has been superseded, no longer has an effect, or is
// a ban or an imported block of an exempt client.
func (o *OfflineCommands) applyToPrefix(order *offline.Order, p netip.Prefix) (block.Entry, error) {
	// An automatic block has its own timestamp, which orders it among the other entries.
	entry := order.Entry(p)
	if order.IsAutomatic() {
		if err := o.editor.checkImport(p, entry.Scope, entry.List, time.Now()); err != nil {
			return entry, err
		}
		result, err := o.editor.restoreBlock(entry, time.Now())
		return result.Entry, err
	}

	// An operator may have changed the prefix since, for example on a peer. Compare the creation times, because the
	// logical timestamps of entries may be ahead of the wall clock.
	manual := slices.DeleteFunc(o.table.CoveringEntries(p), func(e block.Entry) bool {
		return e.Prefix != p || e.Automatic() || e.IsLift()
	})
	for _, e := range manual {
		closesFewerPorts := e.Kind == block.Block && e.Scope < entry.Scope // so it says nothing about the others
		if e.Since.After(order.Time) && !closesFewerPorts {
			return e, fmt.Errorf("superseded by a later manual change at %s", control.LocalTime(e.Since))
		}
	}

	// An expired entry still ends the entry that it replaces, which is how fail2ban ends a ban. The end of an unblock
	// is only that of its grace period.
	hasExpired := !entry.Until.IsZero() && !entry.Until.After(time.Now())
	replaces := slices.ContainsFunc(manual, func(e block.Entry) bool {
		return e.Kind == entry.Kind && e.Scope == entry.Scope
	})
	if hasExpired && !replaces && order.Do != offline.Unblock {
		return entry, fmt.Errorf("it expired at %s", control.LocalTime(entry.Until))
	}

	// Without the agent, mxshieldctl did not know all exemptions.
	isBan := order.Do == offline.Block && strings.HasPrefix(order.Reason, control.BanReasonPrefix)
	if isBan && !hasExpired {
		if err := o.checkBan(p, time.Now()); err != nil {
			return entry, err
		}
	}
	if entry.IsImported() {
		if err := o.editor.checkImport(p, entry.Scope, entry.List, time.Now()); err != nil {
			return entry, err
		}
	}

	result, err := o.editor.ApplyEntry(order.Who, entry, order.Time)
	return result.Entry, err
}

// checkBan returns an error if fail2ban must not ban p.
func (o *OfflineCommands) checkBan(p netip.Prefix, now time.Time) error {
	why := control.Why{
		Prefix:       p,
		Now:          now,
		Decision:     o.table.Decide(p, now),
		Entries:      o.table.CoveringEntries(p),
		ExemptInside: o.table.ExemptInside(p, now),
	}
	client := control.ShortPrefix(p)
	return cmp.Or(why.CheckBan(client), why.CheckBanKeepsMXBlock(client, o.table.Origin()))
}
