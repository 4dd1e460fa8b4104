package api

import (
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/allowlist"
	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/agent/detect/evidence"
	"github.com/mxshield/mxshield/agent/detect/history"
	"github.com/mxshield/mxshield/agent/detect/score"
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
	// The entries are kept in a slice of their own, because SetReasons and Annotate complete them in place.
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

	h.opts.Evidence.SetReasons(rows)
	h.opts.Registry.Annotate(rows)
	return response, more
}

// Select finds and sorts the entries of a list.
func (h *ListHandler) Select(q block.Query, options control.ListOptions) (*block.Selection, error) {
	now := time.Now()
	selector := options.Selector(h.dropCounts)
	if options.Known {
		selector = h.onlyKnown(selector, q, now)
	}
	return h.opts.Table.Select(q, selector, now), nil
}

// dropCounts returns the number of packets that the kernel has dropped for each prefix.
func (h *ListHandler) dropCounts(prefixes []netip.Prefix) []uint64 {
	if h.opts.Shield == nil {
		return make([]uint64, len(prefixes))
	}
	return h.opts.Shield.Drops(prefixes)
}

// List serves `mxshieldctl list`.
func (h *ListHandler) List(q block.Query) control.List {
	now := time.Now()
	rows, total := h.opts.Table.List(q, now)

	entries := make([]control.Listed, len(rows))
	for i := range rows {
		entries[i].Listed = rows[i]
	}
	h.opts.Evidence.SetReasons(entries)
	if !q.Brief {
		h.addStatistics(entries, rows, now)
	}
	if !q.Brief && slices.Contains(q.Kinds, block.Allow) { // only allowlist entries have usage counts
		h.opts.Registry.Annotate(entries)
	}
	return control.List{Entries: entries, Total: total}
}

// addStatistics adds the drops, the client's activity and the end of its firewall to entries, which correspond to
// rows.
func (h *ListHandler) addStatistics(entries []control.Listed, rows []block.Listed, now time.Time) {
	prefixes := make([]netip.Prefix, len(rows))
	for i := range rows {
		prefixes[i] = rows[i].Prefix
	}
	drops := h.dropCounts(prefixes)
	known := blockedKnownClients(&h.opts.Block, h.opts.Table, h.opts.History, rows, now)
	reviewer := reviewer{h.opts.Node, h.opts.History, h.opts.Engine}

	for i := range entries {
		entry := &entries[i]
		entry.Drops = drops[i]
		if clients := known[entry.Prefix]; clients != nil {
			entry.Activity = reviewer.activityOf(clients, isNetwork(&h.opts.Block, entry.Prefix), now)
		}

		summary, _ := score.DecodeSummary(entry.Grounds)
		if summary.IsFirewalled && entry.Effective { // the firewall may have ended
			probation, _ := h.opts.Engine.ProbationOf(entry.Prefix.Addr(), now)
			entry.FirewalledUntil = probation.FirewalledUntil.UTC()
		}
	}
}
