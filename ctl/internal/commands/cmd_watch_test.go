package commands

import (
	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
)

func (d *fakeAgent) Watch(after string) (w control.WatchResponse, more <-chan struct{}) {
	changes, cursor, more := d.table.Watch(after, 100, fixedNow)
	w.Place = cursor
	w.Now = fixedNow
	for _, c := range changes {
		row := control.Change{What: c.What, Place: c.Place, At: c.At}
		if c.Entry.Prefix.IsValid() {
			row.Listed = &control.Listed{Listed: block.Listed{Entry: c.Entry}}
		}
		w.Changes = append(w.Changes, row)
	}
	return w, more
}
