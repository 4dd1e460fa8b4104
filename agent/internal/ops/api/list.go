package api

import (
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/detect/allowlist"
	"github.com/mxshield/mxshield/agent/internal/enforce/datapath"
	"github.com/mxshield/mxshield/agent/internal/pipeline"
	"github.com/mxshield/mxshield/bpf"
)

// ListOptions holds the dependencies of ListHandler.
type ListOptions struct {
	Table    *block.Table
	Shield   *bpf.Shield // nil in a dry run
	Pipeline *pipeline.Pipeline
	Registry *allowlist.Registry
}

// ListHandler serves list and watch.
type ListHandler struct{ o ListOptions }

// NewListHandler returns a handler that uses the components in o.
func NewListHandler(o ListOptions) *ListHandler { return &ListHandler{o} }

// maxChanges is how many changes one answer to watch has, about.
const maxChanges = 5000

// Watch answers `watch`.
func (h *ListHandler) Watch(after string) (control.Watched, <-chan struct{}) {
	now := time.Now()
	changes, place, more := h.o.Table.Watch(after, maxChanges, now)
	w := control.Watched{Changes: make([]control.Change, len(changes)), Place: place, Now: now.UTC()}
	rows := make([]control.Listed, len(changes))
	for i, c := range changes {
		rows[i].Listed = block.Listed{Entry: c.Entry, Effective: c.What != block.WatchClear, Rule: c.Rule}
		w.Changes[i] = control.Change{What: c.What, Place: c.Place, At: c.At.UTC(), Feed: c.Feed}
		if c.Entry.Prefix.IsValid() {
			w.Changes[i].Listed = &rows[i]
		}
	}
	h.o.Pipeline.Reasons(rows)
	h.o.Registry.Describe(rows)
	return w, more
}

// List answers `list`.
func (h *ListHandler) List(q block.Query) control.List {
	rows, total := h.o.Table.List(q, time.Now())
	l := control.List{Total: total, Entries: make([]control.Listed, len(rows))}
	for i := range rows {
		l.Entries[i] = control.Listed{Listed: rows[i], Drops: datapath.DropsOf(h.o.Shield, rows[i].Prefix)}
	}
	h.o.Pipeline.Reasons(l.Entries)
	h.o.Registry.Describe(l.Entries)
	return l
}
