package oldlogs

import (
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// A stepFilter corrects the times of events that were logged while the clock was briefly wrong. Such events would age
// the history of their clients by the clock's error. The log's time then jumps, and soon returns to where it was,
// whereas it does not return after a gap in the log. The filter holds back the events after a jump until it can tell.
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
	distance := max(e.Time.Unix()-f.last, f.last-e.Time.Unix())
	isNearLast := isDated && (f.last == 0 || distance < minClockStep)

	switch {
	case isNearLast && len(f.held) > 0:
		f.correctHeld(e.Time)
		fallthrough
	case isNearLast, !isDated && len(f.held) == 0:
		f.pass(e)
	default:
		f.held = append(f.held, *e)
		if len(f.held) == maxHeldEvents {
			f.acceptJump()
		}
	}
}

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

	fits := true
	for i := range f.held {
		if t := f.held[i].Time; !t.IsZero() {
			t = t.Add(offset)
			fits = fits && t.After(start.Add(-slack)) && t.Before(returned.Add(slack))
		}
	}

	for i := range f.held {
		e := &f.held[i]
		if fits && !e.Time.IsZero() {
			e.Time = e.Time.Add(offset)
		}
		f.pass(e)
	}
	f.held = f.held[:0]
}

// acceptJump passes on the first held event unchanged, and examines the others again for later jumps.
func (f *stepFilter) acceptJump() {
	held := f.held
	f.held = f.held[:0] // add writes only to elements that have been read already
	f.pass(&held[0])
	for i := range held[1:] {
		f.add(&held[1+i])
	}
}

// flush passes on the held events at the end of the log.
func (f *stepFilter) flush() {
	for len(f.held) > 0 {
		f.acceptJump()
	}
}
