package api

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/detect/allowlist"
	"github.com/mxshield/mxshield/agent/internal/detect/engine"
	"github.com/mxshield/mxshield/agent/internal/enforce/preaccept"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
	"github.com/mxshield/mxshield/agent/internal/ops/feeds"
	"github.com/mxshield/mxshield/agent/internal/ops/notify"
	"github.com/mxshield/mxshield/agent/internal/pipeline"
	"github.com/mxshield/mxshield/agent/internal/store"
)

// This file applies manual changes. Each change is written to the blocklist and the BPF maps, then to disk, and only
// then acknowledged.

// EditorOptions holds the dependencies of Editor.
type EditorOptions struct {
	Block config.Block

	State      *store.Writer
	Table      *block.Table
	Submit     func(engine.Input)
	PTRLookups *pipeline.PTRLookups
	Resolver   *resolve.Resolver
	Rules      *allowlist.Rules
	Registry   *allowlist.Registry
	Names      *allowlist.DNSEntries
	Preaccept  *preaccept.Checker // nil unless dns.before_accept is set
	Alerts     *notify.Collector
	Feeds      *feeds.Store
}

// Editor applies manual blocks, unblocks and allowlist changes.
type Editor struct{ opts EditorOptions }

// NewEditor returns a new Editor that uses the dependencies in o.
func NewEditor(o EditorOptions) *Editor { return &Editor{o} }

// auditActions maps each entry kind to its action name in the audit trail.
var auditActions = map[block.Kind]string{
	block.Block:    "block",
	block.Allow:    "allow",
	block.Clear:    "unblock",
	block.Disallow: "disallow",
}

// applyEntry applies a manual change and records it in the audit trail. The entry e must have its kind, prefix, expiry
// and reason set. To persist the change, the caller must then call resetScoresAndSync or State.Sync.
func (h *Editor) applyEntry(who string, e block.Entry, at time.Time) (block.Result, error) {
	switch e.Kind {
	case block.Block:
		e.Cause = block.Manual
		e.Scope = cmp.Or(e.Scope, block.Manual.Scope())
	case block.Allow:
		e.Cause = block.Manual
	}

	result, err := h.opts.Table.Apply(e, at)
	if err != nil {
		return result, err
	}

	switch e.Kind {
	case block.Clear:
		h.opts.Preaccept.StopHolding(e.Prefix)
	case block.Allow:
		h.opts.Registry.Edit(e.Prefix.String(), func(m *allowlist.Metadata) {
			m.By = who
			m.Used += uint64(result.OverriddenTotal)
		})
	case block.Disallow:
		h.opts.Registry.Delete(e.Prefix.String())
	}

	h.opts.Alerts.RecordUnblock(&result)
	h.opts.State.AuditManual(at, who, auditActions[e.Kind], e.Prefix, e.Reason)
	return result, nil
}

// resetScoresAndSync resets the scores within the unblocked prefixes, and waits until the entries are on disk.
func (h *Editor) resetScoresAndSync(unblocked []netip.Prefix, entries []block.Entry) error {
	if len(unblocked) > 0 {
		h.opts.Submit(engine.Unblocked(unblocked))
	}
	for _, p := range unblocked {
		h.opts.State.RecordScoreReset(p)
	}
	return h.opts.State.Sync(entries...)
}

// applyAndSync applies a single manual change and waits until it is on disk.
func (h *Editor) applyAndSync(who string, e block.Entry) (block.Result, error) {
	result, err := h.applyEntry(who, e, time.Now())
	if err != nil {
		return result, err
	}

	h.opts.State.LogManual(who, auditActions[e.Kind], e.Prefix, e.Reason)
	return result, h.opts.State.Sync(result.Entry)
}

// Block serves `mxshieldctl block`.
func (h *Editor) Block(who string, p netip.Prefix, d time.Duration, forever bool, reason string) (block.Result, error) {
	until := expiryAfter(cmp.Or(d, h.opts.Block.Duration), forever)
	return h.applyAndSync(who, block.Entry{Prefix: p, Kind: block.Block, Until: until, Reason: reason})
}

// Allow serves `mxshieldctl allow add` for a prefix.
func (h *Editor) Allow(who string, p netip.Prefix, d time.Duration, forever bool, reason string) (block.Result, error) {
	until := expiryAfter(d, forever)
	return h.applyAndSync(who, block.Entry{Prefix: p, Kind: block.Allow, Until: until, Reason: reason})
}

func expiryAfter(d time.Duration, forever bool) time.Time {
	if forever {
		return time.Time{}
	}
	return time.Now().Add(d)
}

// Unblock serves `mxshieldctl unblock`.
func (h *Editor) Unblock(who string, list []netip.Prefix, hold time.Duration, reason string) ([]block.Result, error) {
	now := time.Now()
	results := []block.Result{}
	var errs []error
	var entries []block.Entry
	var cleared []netip.Prefix
	for _, p := range list {
		entry := block.Entry{Prefix: p, Kind: block.Clear, Until: now.Add(hold), Reason: reason}
		result, err := h.applyEntry(who, entry, now)
		if err != nil {
			errs = append(errs, err)
			continue
		}

		h.opts.State.LogManual(who, "unblock", p, reason)
		results = append(results, result)
		entries = append(entries, result.Entry)
		cleared = append(cleared, p)
	}

	errs = append(errs, h.resetScoresAndSync(cleared, entries))
	return results, errors.Join(errs...)
}

// Disallow serves `mxshieldctl allow remove` for a prefix.
func (h *Editor) Disallow(who string, p netip.Prefix) (block.Result, error) {
	now := time.Now()
	for _, never := range h.opts.Table.Never() {
		if never.Config && never.Prefix == p {
			return block.Result{}, &control.Error{
				Status: http.StatusConflict,
				Text:   fmt.Sprintf("cannot remove %s: it is the %s", p, never.Rule),
				Hint:   "remove the entry from the config and reload the agent",
			}
		}
	}

	if !h.opts.Table.Allowed(p, now) {
		return block.Result{}, &control.Error{
			Status: http.StatusNotFound,
			Text:   fmt.Sprintf("%s is not on the allowlist; nothing was removed", p),
			Hint:   "run `mxshieldctl allow list`, and give the entry exactly as it is shown there",
		}
	}
	return h.applyAndSync(who, block.Entry{Prefix: p, Kind: block.Disallow})
}
