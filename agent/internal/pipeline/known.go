package pipeline

import (
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// This file connects package known with the log lines, the state file and the other nodes. floodguard/known.go tells the kernel.

// openKnown takes in who was known to the last agent. If that was one of an earlier release, it stored only the credit of each source.
func (d *Pipeline) openKnown(now time.Time) error {
	found, err := d.Known.Restore(d.Keeper.Saved, now)
	if !found {
		d.Scorer.EachSender(func(a netip.Addr, messages uint32, last time.Time) { d.Known.Assume(a, last, messages, now) })
	}
	return err
}

// noteKnownLocked takes in an event that may make its source known. The scorer must have seen it.
func (d *Pipeline) noteKnownLocked(e *maillog.Event, now time.Time) {
	switch e.Kind {
	case maillog.Delivered, maillog.AuthSuccess:
		if !d.Scorer.SpeaksFirst() {
			return
		}
	case maillog.Written:
		if !d.Scorer.Ours(e) {
			return
		}
	}
	d.Known.Note(e, d.Steady(now))
}
