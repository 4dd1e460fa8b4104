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
	"github.com/mxshield/mxshield/agent/internal/enforce/datapath"
	"github.com/mxshield/mxshield/agent/internal/enforce/preaccept"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
	"github.com/mxshield/mxshield/agent/internal/ops/feeds"
	"github.com/mxshield/mxshield/agent/internal/ops/notify"
	"github.com/mxshield/mxshield/agent/internal/pipeline"
	"github.com/mxshield/mxshield/agent/internal/store"
)

// This file makes the changes that people order. Each change is in the table and in the kernel, then on disk, and then it is
// answered.

// EditorOptions holds the dependencies of Editor.
type EditorOptions struct {
	Config    *config.Config
	State     *store.Writer
	Table     *block.Table
	Ports     *datapath.Ports
	Pipeline  *pipeline.Pipeline
	Resolver  *resolve.Resolver
	Rules     *allowlist.Rules
	Registry  *allowlist.Registry
	Names     *allowlist.Names
	Preaccept *preaccept.Checker // nil without dns.before_accept
	Alerts    *notify.Collector
	Feeds     *feeds.Store
}

// Editor applies manual blocks, unblocks and allowlist changes.
type Editor struct{ o EditorOptions }

// NewEditor returns a handler that uses the components in o.
func NewEditor(o EditorOptions) *Editor { return &Editor{o} }

// actions are the names of the changes in the audit trail.
var actions = map[block.Kind]string{block.Block: "block", block.Allow: "allow", block.Clear: "unblock", block.Disallow: "disallow"}

// enter puts an order of a person into force and adds it to the audit trail. The entry needs a kind, a prefix, an end and a
// reason. The caller must call finish, or State.Sync, afterwards.
func (h *Editor) enter(who string, e block.Entry, at time.Time) (block.Result, error) {
	switch e.Kind {
	case block.Block:
		e.Cause, e.Scope = block.Manual, cmp.Or(e.Scope, block.Manual.Scope())
	case block.Allow:
		e.Cause = block.Manual
	}
	r, err := h.o.Table.Apply(e, at)
	if err != nil {
		return r, err
	}
	switch e.Kind {
	case block.Block:
		h.o.Ports.Blocked(e.Prefix)
	case block.Clear:
		h.o.Preaccept.StopHolding(e.Prefix)
	case block.Allow:
		h.o.Registry.Edit(e.Prefix.String(), func(n *allowlist.Note) { n.By, n.Used = who, n.Used+uint64(r.OverriddenTotal) })
	case block.Disallow:
		h.o.Registry.Forget(e.Prefix.String())
	}
	h.o.Alerts.LetIn(&r)
	h.o.State.NoteHand(at, who, actions[e.Kind], e.Prefix, e.Reason)
	return r, nil
}

// finish resets the scores in the unblocked prefixes, and waits until the entries are on disk.
func (h *Editor) finish(unblocked []netip.Prefix, entries []block.Entry) error {
	h.o.Pipeline.Reset(unblocked)
	return h.o.State.Sync(entries...)
}

// one carries out one order and waits until it is on disk.
func (h *Editor) one(who string, e block.Entry) (block.Result, error) {
	r, err := h.enter(who, e, time.Now())
	if err != nil {
		return r, err
	}
	h.o.State.LogHand(who, actions[e.Kind], e.Prefix, e.Reason)
	return r, h.o.State.Sync(r.Entry)
}

// Block answers `block`.
func (h *Editor) Block(who string, p netip.Prefix, dur time.Duration, forever bool, reason string) (block.Result, error) {
	if dur == 0 {
		dur = h.o.Config.Block.For
	}
	return h.one(who, block.Entry{Prefix: p, Kind: block.Block, Until: endIn(dur, forever), Reason: reason})
}

// Allow answers `allow add`.
func (h *Editor) Allow(who string, p netip.Prefix, dur time.Duration, forever bool, reason string) (block.Result, error) {
	return h.one(who, block.Entry{Prefix: p, Kind: block.Allow, Until: endIn(dur, forever), Reason: reason})
}

func endIn(d time.Duration, forever bool) time.Time {
	if forever {
		return time.Time{}
	}
	return time.Now().Add(d)
}

// Unblock answers `unblock`.
func (h *Editor) Unblock(who string, list []netip.Prefix, hold time.Duration, reason string) ([]block.Result, error) {
	now := time.Now()
	results := []block.Result{}
	var errs []error
	var entries []block.Entry
	var cleared []netip.Prefix
	for _, p := range list {
		r, err := h.enter(who, block.Entry{Prefix: p, Kind: block.Clear, Until: now.Add(hold), Reason: reason}, now)
		if err != nil {
			errs = append(errs, err)
			continue
		}
		h.o.State.LogHand(who, "unblock", p, reason)
		results, entries, cleared = append(results, r), append(entries, r.Entry), append(cleared, p)
	}
	return results, errors.Join(append(errs, h.finish(cleared, entries))...)
}

// Disallow answers `allow remove`.
func (h *Editor) Disallow(who string, p netip.Prefix) (block.Result, error) {
	now := time.Now()
	for _, n := range h.o.Table.Never() {
		if n.Config && n.Prefix == p {
			return block.Result{}, &control.Error{Status: http.StatusConflict, Text: fmt.Sprintf("%s is allowed by the config: %s", p, n.Rule), Hint: "take the line out and reload the agent"}
		}
	}
	if !h.o.Table.Allowed(p, now) {
		return block.Result{}, &control.Error{Status: http.StatusNotFound, Text: fmt.Sprintf("%s is not allowed, so nothing was removed", p), Hint: "allow list shows what is; the prefix must be the same"}
	}
	return h.one(who, block.Entry{Prefix: p, Kind: block.Disallow})
}
