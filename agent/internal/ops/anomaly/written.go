package anomaly

import "github.com/mxshield/mxshield/agent/internal/lib/sketch"

// written remembers to whom mail went out. It is a Bloom filter for each period, so one stranger in some twenty passes for a known
// recipient. A recipient is known from the next day on: otherwise accounts that are hacked on the same day would vouch for each other's
// recipients.
type written struct {
	spans   [periods]filters
	period  uint32 // the present one
	day     uint16
	today   []uint32
	changed map[chunk]struct{} // since the last save
}

// filters are who was written to in one period. Each is twice as large as the one before. A new one begins when the last is full.
type filters struct {
	period uint32
	sketch.Bloom
}

const (
	firstLayer = 512 // words
	maxLayers  = 11  // 8 MB, for 4 million recipients
	keyBits    = 16  // of a filter, for each recipient
	maxToday   = 1 << 21
)

var writtenFilter = sketch.BloomParams{
	FirstWords: firstLayer, MaxLayers: maxLayers, KeyBits: keyBits,
	WordShift: 32, WordMul: 0xd6e8feb86659fd93, MaskShift: 29, MaskMul: 0x9e3779b97f4a7c15,
}

// known reports whether somebody here wrote to a recipient before today.
func (w *written) known(x uint32) bool {
	for i := range w.spans {
		if w.spans[i].Has(&writtenFilter, x) {
			return true
		}
	}
	return false
}

// add notes that somebody wrote to a recipient on a day. A past one is over: at a first start a minute may pass, and with it a Tick, before all
// old lines are read.
func (w *written) add(x uint32, on uint16) {
	if on < w.day {
		w.learn(x)
		return
	}
	if len(w.today) < maxToday && !w.spans[w.period%periods].Has(&writtenFilter, x) {
		w.touch(chunk{span: todaySpan, n: uint16(len(w.today) / (2 * chunkWords))})
		w.today = append(w.today, x)
	}
}

// learn makes a recipient a known one.
func (w *written) learn(x uint32) {
	i := w.period % periods
	w.spans[i].period = w.period
	if layer, word, ok := w.spans[i].Add(&writtenFilter, x); ok {
		w.touch(chunk{uint8(i), uint8(layer), uint16(word / chunkWords)})
	}
}

// turn begins a new day, and forgets what is too old. span is the length of a period in seconds.
func (w *written) turn(now, span uint32) {
	today, period := uint16(now/day), now/span
	if today <= w.day {
		return
	}
	for i := 0; i < len(w.today); i += 2 * chunkWords {
		w.touch(chunk{span: todaySpan, n: uint16(i / (2 * chunkWords))})
	}
	for _, x := range w.today {
		w.learn(x)
	}
	w.day, w.today = today, nil
	if period <= w.period {
		return
	}
	for p := max(w.period+1, period-min(period, periods-1)); p <= period; p++ {
		w.forget(int(p % periods))
	}
	w.period = period
}

// forget empties a span.
func (w *written) forget(i int) {
	for layer := range w.spans[i].Layers {
		for n := range 1 << layer {
			w.touch(chunk{uint8(i), uint8(layer), uint16(n)})
		}
	}
	w.spans[i] = filters{}
}
