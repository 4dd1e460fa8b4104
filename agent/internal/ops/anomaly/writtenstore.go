package anomaly

import (
	"fmt"
	"math/bits"
)

// Each filter is stored in chunks of 4 kB, so that only those are written that have changed:
//
//	habits/to/SPAN/LAYER/CHUNK    number of the period (4 bytes), and the words
//	habits/to/today/CHUNK         number of the day (4 bytes), and the recipients of the day
const chunkWords = firstLayer

// A chunk is a part of a filter: its span, layer and number. That of the recipients of the day has todaySpan.
type chunk struct {
	span, layer uint8
	n           uint16
}

const todaySpan = periods

func (c chunk) name() string {
	if c.span == todaySpan {
		return fmt.Sprintf("habits/to/today/%03x", c.n)
	}
	return fmt.Sprintf("habits/to/%d/%d/%03x", c.span, c.layer, c.n)
}

// touch notes that a chunk has changed.
func (w *written) touch(c chunk) {
	if w.changed == nil {
		w.changed = map[chunk]struct{}{}
	}
	w.changed[c] = struct{}{}
}

// save calls put for some of the chunks that have changed, or for all.
func (w *written) save(put func(name string, val []byte), all bool) {
	n := 0
	for c := range w.changed {
		if n++; n > chunksAtOnce && !all {
			return
		}
		delete(w.changed, c)
		put(c.name(), w.pack(c))
	}
}

// pack returns the content of a chunk, nil if there is none any more.
func (w *written) pack(c chunk) []byte {
	if c.span == todaySpan {
		from := int(c.n) * 2 * chunkWords
		if from >= len(w.today) {
			return nil
		}
		return pack(order.AppendUint32(nil, uint32(w.day)), w.today[from:min(from+2*chunkWords, len(w.today))])
	}
	s := &w.spans[c.span]
	if int(c.layer) >= len(s.Layers) {
		return nil
	}
	return pack(order.AppendUint32(nil, s.period), s.Layers[c.layer][int(c.n)*chunkWords:][:chunkWords])
}

// restore takes in what save gave to put, and reports whether all was sound. It forgets what is too old. The day stays the one that was
// saved, because the log lines that come next may be older than now: at a first start they are those of the last two weeks.
func (w *written) restore(saved func(name string) []byte, now, span uint32) (sound bool) {
	sound = true
	for i := range w.spans {
		for layer := range maxLayers {
			for n := range 1 << layer {
				c := chunk{uint8(i), uint8(layer), uint16(n)}
				if v := saved(c.name()); v != nil && !w.take(c, v, now/span) {
					w.touch(c) // so that it is deleted
					sound = sound && len(v) == 4+8*chunkWords
				}
			}
		}
	}
	for n := range maxToday / (2 * chunkWords) {
		c := chunk{span: todaySpan, n: uint16(n)}
		v := saved(c.name())
		if v == nil {
			continue
		}
		list := make([]uint32, max(len(v)-4, 0)/4)
		if len(v) < 4 || !takeAll(v[4:], list) {
			sound = false
			w.touch(c)
			continue
		}
		written := min(order.Uint32(v), now/day)
		w.turn(written*day, span)
		if written < uint32(w.day) { // the agent ended before this chunk of an earlier day was deleted
			w.touch(c)
			for _, x := range list {
				w.learn(x)
			}
			continue
		}
		w.today = append(w.today, list...)
	}
	return sound
}

func takeAll(b []byte, to any) bool { return take(&b, to) && len(b) == 0 }

// take takes in a chunk, unless it is too old or damaged. present is the number of the present period.
func (w *written) take(c chunk, v []byte, present uint32) bool {
	if len(v) != 4+8*chunkWords {
		return false
	}
	period := order.Uint32(v)
	if period > present || present-period >= periods || period%periods != uint32(c.span) {
		return false
	}
	w.period = max(w.period, period)
	s := &w.spans[c.span]
	s.period = period
	for len(s.Layers) <= int(c.layer) {
		s.Layers, s.Keys = append(s.Layers, make([]uint64, firstLayer<<len(s.Layers))), 0
	}
	words := s.Layers[c.layer][int(c.n)*chunkWords:][:chunkWords]
	if !takeAll(v[4:], words) {
		return false
	}
	if int(c.layer) == len(s.Layers)-1 {
		for _, x := range words {
			s.Keys += bits.OnesCount64(x) / 4 // each recipient has four bits
		}
	}
	return true
}
