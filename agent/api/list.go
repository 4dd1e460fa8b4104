package api

import (
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/allowlist"
	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/agent/detect/evidence"
	"github.com/mxshield/mxshield/agent/detect/history"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/enforce/datapath"
	"github.com/mxshield/mxshield/bpf"
)

// ListOptions holds the dependencies of ListHandler.
type ListOptions struct {
	Block config.Block
	Ports config.Ports

	Node     string
	Table    *block.Table
	Engine   *engine.Engine
	History  *history.History
	Shield   *bpf.Shield // nil in dry-run mode
	Evidence *evidence.Reader
	Registry *allowlist.Registry
}

// ListHandler serves `mxshieldctl list` and `mxshieldctl watch`.
type ListHandler struct{ opts ListOptions }

// NewListHandler returns a new ListHandler that uses the dependencies in o.
func NewListHandler(o ListOptions) *ListHandler { return &ListHandler{o} }

// maxChangesPerResponse is the approximate maximum number of changes in one watch response.
const maxChangesPerResponse = 5000

// Watch serves `mxshieldctl watch`. It returns the changes after the given cursor, and a channel that signals further
// changes.
func (h *ListHandler) Watch(after string) (control.WatchResponse, <-chan struct{}) {
	now := time.Now()
	changes, cursor, more := h.opts.Table.Watch(after, maxChangesPerResponse, now)

	response := control.WatchResponse{Changes: make([]control.Change, len(changes)), Place: cursor, Now: now.UTC()}
	// The entries are kept in a slice of their own, because FillReasons and Annotate complete them in place.
	rows := make([]control.Listed, len(changes))
	for i, change := range changes {
		isEffective := change.What != block.WatchClear
		rows[i].Listed = block.Listed{Entry: change.Entry, Effective: isEffective, Rule: change.Rule}

		response.Changes[i] = control.Change{
			What:  change.What,
			Place: change.Place,
			At:    change.At.UTC(),
			Feed:  change.Feed,
		}
		if change.What == block.WatchAll {
			response.Ports = &control.WatchPorts{MX: h.opts.Ports.MX, Exempt: h.opts.Ports.Exempt}
		}
		if change.Entry.Prefix.IsValid() { // some changes, such as those of feeds, have no entry
			response.Changes[i].Listed = &rows[i]
		}
	}

	h.opts.Evidence.FillReasons(rows)
	h.opts.Registry.Annotate(rows)
	return response, more
}

// List serves `mxshieldctl list`.
func (h *ListHandler) List(q block.Query) control.List {
	now := time.Now()
	rows, total := h.opts.Table.List(q, now)
	known := blockedKnownClients(&h.opts.Block, h.opts.Table, h.opts.History, rows, now)
	reviewer := reviewer{h.opts.Node, h.opts.History, h.opts.Engine}

	entries := make([]control.Listed, len(rows))
	for i, row := range rows {
		entries[i] = control.Listed{Listed: row, Drops: datapath.DropCount(h.opts.Shield, row.Prefix)}
		if clients := known[row.Prefix]; clients != nil {
			entries[i].Activity = reviewer.activityOf(clients, isNetwork(&h.opts.Block, row.Prefix), now)
		}

		summary, _ := score.DecodeSummary(row.Grounds)
		if summary.IsFirewalled && row.Effective { // the firewall may have ended
			probation, _ := h.opts.Engine.ProbationOf(row.Prefix.Addr(), now)
			entries[i].FirewalledUntil = probation.FirewalledUntil.UTC()
		}
	}

	h.opts.Evidence.FillReasons(entries)
	h.opts.Registry.Annotate(entries)
	return control.List{Entries: entries, Total: total}
}
