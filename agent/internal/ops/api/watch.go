package api

import (
	"context"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
)

// maxChanges is how many changes one answer to watch has, about.
const maxChanges = 5000

// Watch answers `watch`.
func (d *Server) Watch(after string) (control.Watched, <-chan struct{}) {
	now := time.Now()
	changes, place, more := d.Core.Table.Watch(after, maxChanges, now)
	w := control.Watched{Changes: make([]control.Change, len(changes)), Place: place, Now: now.UTC()}
	rows := make([]control.Listed, len(changes))
	for i, c := range changes {
		rows[i].Listed = block.Listed{Entry: c.Entry, Effective: c.What != block.WatchClear, Rule: c.Rule}
		w.Changes[i] = control.Change{What: c.What, Place: c.Place, At: c.At.UTC(), Feed: c.Feed}
		if c.Entry.Prefix.IsValid() {
			w.Changes[i].Listed = &rows[i]
		}
	}
	d.Core.Reasons(rows)
	d.Core.Book.Describe(rows)
	return w, more
}

// ServeWatchers answers on the socket of programs that want to know who is blocked until ctx ends.
func (d *Server) ServeWatchers(ctx context.Context) {
	d.keepSocket(ctx, "watch", "the socket for `mxshieldctl watch`", control.WatchSocket(d.Core.Config.Socket))
}
