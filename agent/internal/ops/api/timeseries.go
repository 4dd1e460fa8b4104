package api

import (
	"encoding/binary"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/control"
)

// This file remembers how much was dropped and blocked: minute by minute for a day, and hour by hour for a month. Its memory
// does not grow.
//
// Note takes totals. What they have grown since the last call belongs to the minute and to the hour of this call.

// Totals are what is counted.
type Totals struct {
	Drops  uint64 // packets, since nobody knows when
	Made   uint64 // blocks, since this process started
	Blocks int    // how many hold now
}

// History may be used from any goroutine.
type History struct {
	mu    sync.Mutex
	rings [2]ring
	last  *Totals // nil: Note was not called yet
}

// New returns an empty history.
func NewHistory() *History {
	return &History{rings: [2]ring{newRing(time.Minute, 24*60), newRing(time.Hour, 31*24)}}
}

// Note adds what has happened since the last call.
func (h *History) Note(now time.Time, t Totals) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.last == nil {
		h.last = &Totals{Drops: t.Drops}
	}
	made, drops := t.Made-h.last.Made, uint64(0)
	if t.Drops > h.last.Drops { // otherwise the kernel may count anew
		drops = t.Drops - h.last.Drops
	}
	h.last = &t
	for i := range h.rings {
		h.rings[i].add(now, drops, made, uint64(t.Blocks))
	}
}

// Get returns what is known at a time.
func (h *History) Get(now time.Time) control.History {
	h.mu.Lock()
	defer h.mu.Unlock()
	return control.History{Now: now.UTC(), Day: h.rings[0].moments(now), Month: h.rings[1].moments(now)}
}

// slot is a minute or an hour: the number-th since 1970.
type slot struct{ number, drops, made, blocks uint64 }

// ring has a place for each slot. A slot stays until another one needs its place, so a clock that jumps does no harm.
type ring struct {
	step  time.Duration
	slots []slot
}

func newRing(step time.Duration, n int) ring { return ring{step, make([]slot, n)} }

func (r *ring) number(t time.Time) uint64 {
	return uint64(max(t.Unix(), 0)) / uint64(r.step/time.Second)
}

func (r *ring) place(number uint64) *slot { return &r.slots[number%uint64(len(r.slots))] }

func (r *ring) add(now time.Time, drops, made, blocks uint64) {
	n := r.number(now)
	s := r.place(n)
	if s.number != n {
		*s = slot{number: n}
	}
	s.drops, s.made, s.blocks = s.drops+drops, s.made+made, blocks
}

func (r *ring) moments(now time.Time) []control.Moment {
	list := []control.Moment{}
	last := r.number(now)
	for n := last - min(last, uint64(len(r.slots)-1)); n <= last; n++ {
		if s := r.place(n); s.number == n && n > 0 {
			began := time.Unix(int64(n)*int64(r.step/time.Second), 0).UTC()
			list = append(list, control.Moment{Time: began, Drops: s.drops, Made: s.made, Blocks: int(s.blocks)})
		}
	}
	return list
}

// The form in which it is stored: a version, and for each ring the number of its slots and the slots. All numbers are varints.
const version = 1

var errForm = errors.New("a history in an unknown form")

// Encode returns what Decode reads.
func (h *History) Encode() []byte {
	h.mu.Lock()
	defer h.mu.Unlock()
	b := []byte{version}
	for _, r := range h.rings {
		used := slices.DeleteFunc(slices.Clone(r.slots), func(s slot) bool { return s.number == 0 })
		b = binary.AppendUvarint(b, uint64(len(used)))
		for _, s := range used {
			for _, v := range []uint64{s.number, s.drops, s.made, s.blocks} {
				b = binary.AppendUvarint(b, v)
			}
		}
	}
	return b
}

// Decode takes over what another history has stored. After an error h is as it was.
func (h *History) Decode(b []byte) error {
	read := NewHistory()
	if len(b) == 0 || b[0] != version {
		return errForm
	}
	b = b[1:]
	ok := true
	next := func() uint64 {
		v, n := binary.Uvarint(b)
		if n <= 0 {
			ok = false
			return 0
		}
		b = b[n:]
		return v
	}
	for i := range read.rings {
		for left := next(); left > 0 && ok; left-- {
			s := slot{next(), next(), next(), next()}
			*read.rings[i].place(s.number) = s
		}
	}
	if !ok || len(b) > 0 {
		return errForm
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.rings = read.rings
	return nil
}
