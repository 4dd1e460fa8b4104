package oldlogs

import (
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// A stepFilter corrects the times of events that were logged while the clock was briefly wrong. Uncorrected, an event
// that is a year ahead would make all that is known about its client seem a year old.
//
// With a wrong clock, the log's time jumps and soon returns to where it was. After a gap in the log, it jumps and does
// not return. The filter holds back the events after a jump until it can tell which is the case:
//
//	in:   Jan 5 10:00:00, Jun 1 08:00:00, Jun 1 08:00:30, Jan 5 10:01:00
//	out:  Jan 5 10:00:00, Jan 5 10:00:00, Jan 5 10:00:30, Jan 5 10:01:00
type stepFilter struct {
	next func(*maillog.Event) // receives all events, in their original order

	last int64           // Unix time of the last event that was passed on; 0 if there was none
	held []maillog.Event // events since a jump
}

const (
	minClockStep  = 2 * 24 * 60 * 60 // seconds between two events that count as a jump
	maxHeldEvents = 1 << 14          // events after which a jump counts as permanent
)

// add passes e on, or holds it back if the log's time has jumped.
func (f *stepFilter) add(e *maillog.Event) {
	isDated := !e.Time.IsZero()
	step := e.Time.Unix() - f.last
	isNearLast := isDated && (f.last == 0 || max(step, -step) < minClockStep)

	switch {
	case isNearLast && len(f.held) > 0: // the time has returned
		f.correctHeld(e.Time)
		f.pass(e)
	case isNearLast, !isDated && len(f.held) == 0: // there is no jump
		f.pass(e)
	default: // the time has jumped, and has not returned yet
		f.held = append(f.held, *e)
		if len(f.held) == maxHeldEvents {
			f.acceptJump()
		}
	}
}

// pass hands e to the next stage, and remembers its time.
func (f *stepFilter) pass(e *maillog.Event) {
	if !e.Time.IsZero() {
		f.last = e.Time.Unix()
	}
	f.next(e)
}

// correctHeld passes on the held events so that they continue from the last event, if they fit before the time at which
// the log has returned. Otherwise they belong to another log that is concatenated with this one, and stay unchanged.
func (f *stepFilter) correctHeld(returned time.Time) {
	const slack = time.Minute // lines of different programs are not strictly in order
	start := time.Unix(f.last, 0)
	offset := start.Sub(f.held[0].Time)

	// Check that all held events, moved by offset, lie between the last event and the return.
	isOutside := func(e maillog.Event) bool {
		moved := e.Time.Add(offset)
		isBetween := moved.After(start.Add(-slack)) && moved.Before(returned.Add(slack))
		return !e.Time.IsZero() && !isBetween
	}
	fits := !slices.ContainsFunc(f.held, isOutside)

	for i := range f.held {
		e := &f.held[i]
		if fits && !e.Time.IsZero() {
			e.Time = e.Time.Add(offset)
		}
		f.pass(e)
	}
	f.held = f.held[:0]
}

// acceptJump treats the jump as a real gap in the log. It passes on the first held event unchanged, and examines the
// others again for later jumps.
func (f *stepFilter) acceptJump() {
	held := f.held
	f.held = f.held[:0] // add writes only to elements that have been read already
	f.pass(&held[0])
	for i := 1; i < len(held); i++ {
		f.add(&held[i])
	}
}

// flush passes on the held events at the end of the log.
func (f *stepFilter) flush() {
	for len(f.held) > 0 {
		f.acceptJump()
	}
}
