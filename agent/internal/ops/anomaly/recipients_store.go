package anomaly

import (
	"fmt"
	"math/bits"
)

// Each filter is stored in chunks of 4 kB, so that only changed chunks are written:
//
//	habits/to/SLOT/LAYER/CHUNK  period number (4 bytes), then the filter words
//	habits/to/today/CHUNK       day number (4 bytes), then the day's recipient hashes
const wordsPerChunk = firstFilterLayerWords

// A chunk identifies a 4 kB piece of the stored recipient data: a Bloom filter (slot), a layer of that filter, and a
// position in the layer. For today's list of recipients, slot is todaySlot.
type chunk struct {
	slot, layer uint8
	index       uint16
}

const todaySlot = numPeriods

func (c chunk) name() string {
	if c.slot == todaySlot {
		return fmt.Sprintf("habits/to/today/%03x", c.index)
	}
	return fmt.Sprintf("habits/to/%d/%d/%03x", c.slot, c.layer, c.index)
}

// markChanged schedules a chunk for the next save.
func (r *recipientSet) markChanged(c chunk) {
	if r.changedChunks == nil {
		r.changedChunks = map[chunk]struct{}{}
	}
	r.changedChunks[c] = struct{}{}
}

// save calls put for up to maxChunksPerSave changed chunks. If the all parameter is true, it saves every changed chunk.
func (r *recipientSet) save(put func(name string, val []byte), all bool) {
	n := 0
	for c := range r.changedChunks {
		n++
		if n > maxChunksPerSave && !all {
			return
		}
		delete(r.changedChunks, c)
		put(c.name(), r.encodeChunk(c))
	}
}

// encodeChunk returns the content of a chunk, or nil if the chunk no longer exists.
func (r *recipientSet) encodeChunk(c chunk) []byte {
	if c.slot == todaySlot {
		from := int(c.index) * 2 * wordsPerChunk
		if from >= len(r.todaysRecipients) {
			return nil
		}
		return appendBinary(byteOrder.AppendUint32(nil, uint32(r.day)), r.todaysRecipients[from:min(from+2*wordsPerChunk, len(r.todaysRecipients))])
	}
	s := &r.filters[c.slot]
	if int(c.layer) >= len(s.Layers) {
		return nil
	}
	return appendBinary(byteOrder.AppendUint32(nil, s.period), s.Layers[c.layer][int(c.index)*wordsPerChunk:][:wordsPerChunk])
}

// restore loads the chunks that save wrote, skips expired ones, and reports whether all were valid. It resumes at the
// saved day instead of today, because the next log lines may be old: on its first start, the agent reads the last two
// weeks of logs.
func (r *recipientSet) restore(saved func(name string) []byte, now, span uint32) (valid bool) {
	valid = true
	for i := range r.filters {
		for layer := range maxFilterLayers {
			for n := range 1 << layer {
				c := chunk{uint8(i), uint8(layer), uint16(n)}
				if v := saved(c.name()); v != nil && !r.loadChunk(c, v, now/span) {
					r.markChanged(c) // the next save deletes the chunk
					valid = valid && len(v) == 4+8*wordsPerChunk
				}
			}
		}
	}
	for n := range maxRecipientsPerDay / (2 * wordsPerChunk) {
		c := chunk{slot: todaySlot, index: uint16(n)}
		v := saved(c.name())
		if v == nil {
			continue
		}
		list := make([]uint32, max(len(v)-4, 0)/4)
		if len(v) < 4 || !decodeAll(v[4:], list) {
			valid = false
			r.markChanged(c)
			continue
		}
		savedDay := min(byteOrder.Uint32(v), now/day)
		r.advance(savedDay*day, span)
		if savedDay < uint32(r.day) { // the agent exited before deleting this chunk of an earlier day
			r.markChanged(c)
			for _, x := range list {
				r.markKnown(x)
			}
			continue
		}
		r.todaysRecipients = append(r.todaysRecipients, list...)
	}
	return valid
}

func decodeAll(b []byte, to any) bool { return decodeNext(&b, to) && len(b) == 0 }

// loadChunk loads a chunk and returns false if it is expired or damaged. The present parameter is the number of the
// current period.
func (r *recipientSet) loadChunk(c chunk, v []byte, present uint32) bool {
	if len(v) != 4+8*wordsPerChunk {
		return false
	}
	period := byteOrder.Uint32(v)
	if period > present || present-period >= numPeriods || period%numPeriods != uint32(c.slot) {
		return false
	}
	r.period = max(r.period, period)
	s := &r.filters[c.slot]
	s.period = period
	for len(s.Layers) <= int(c.layer) {
		s.Layers = append(s.Layers, make([]uint64, firstFilterLayerWords<<len(s.Layers)))
		s.Keys = 0
	}
	words := s.Layers[c.layer][int(c.index)*wordsPerChunk:][:wordsPerChunk]
	if !decodeAll(v[4:], words) {
		return false
	}
	if int(c.layer) == len(s.Layers)-1 {
		for _, x := range words {
			s.Keys += bits.OnesCount64(x) / 4 // each recipient sets four bits
		}
	}
	return true
}
