package anomaly

import (
	"fmt"
	"math/bits"
)

// Each filter is stored in chunks of 4 kB, so that only changed chunks are written:
//
//	habits/to/SLOT/LAYER/CHUNK  period number (4 bytes), then the filter words
//	habits/to/today/CHUNK       day number (4 bytes), then the day's recipient hashes
const (
	wordsPerChunk   = firstFilterLayerWords
	hashesPerChunk  = 2 * wordsPerChunk
	chunkHeaderSize = 4
	filterChunkSize = chunkHeaderSize + 8*wordsPerChunk
)

// A chunk identifies a 4 kB piece of the stored recipient data: a Bloom filter (slot), a layer of that filter, and a
// position in the layer. For today's list of recipients, slot is todaySlot.
type chunk struct{ slot, layer, index int }

const todaySlot = numPeriods

func todayChunk(index int) chunk { return chunk{slot: todaySlot, index: index} }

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
		from := c.index * hashesPerChunk
		if from >= len(r.todaysRecipients) {
			return nil
		}
		to := min(from+hashesPerChunk, len(r.todaysRecipients))
		return appendBinary(byteOrder.AppendUint32(nil, uint32(r.day)), r.todaysRecipients[from:to])
	}

	filter := &r.filters[c.slot]
	if c.layer >= len(filter.Layers) {
		return nil
	}
	return appendBinary(byteOrder.AppendUint32(nil, filter.period), filter.words(c))
}

// words returns the part of the filter that is stored in c.
func (f *periodFilter) words(c chunk) []uint64 {
	return f.Layers[c.layer][c.index*wordsPerChunk:][:wordsPerChunk]
}

// restore loads the chunks that save wrote, skips expired ones, and reports whether all were valid. It resumes at the
// saved day instead of today, because the next log lines may be old: on its first start, the agent reads the last two
// weeks of logs.
func (r *recipientSet) restore(saved func(name string) []byte, now, span uint32) (valid bool) {
	valid = true
	for i := range r.filters {
		for layer := range maxFilterLayers {
			for n := range 1 << layer {
				c := chunk{i, layer, n}
				if data := saved(c.name()); data != nil && !r.loadChunk(c, data, now/span) {
					r.markChanged(c) // the next save deletes the chunk
					valid = valid && len(data) == filterChunkSize
				}
			}
		}
	}

	for n := range maxRecipientsPerDay / hashesPerChunk {
		c := todayChunk(n)
		data := saved(c.name())
		if data == nil {
			continue
		}

		list := make([]uint32, max(len(data)-chunkHeaderSize, 0)/4)
		if len(data) < chunkHeaderSize || !decodeAll(data[chunkHeaderSize:], list) {
			valid = false
			r.markChanged(c)
			continue
		}

		savedDay := min(byteOrder.Uint32(data), now/day)
		r.advance(savedDay*day, span)
		if savedDay < uint32(r.day) { // the agent exited before deleting this chunk of an earlier day
			r.markChanged(c)
			for _, hash := range list {
				r.markKnown(hash)
			}
			continue
		}
		r.todaysRecipients = append(r.todaysRecipients, list...)
	}
	return valid
}

// loadChunk loads a chunk and returns false if it is expired or damaged. The present parameter is the number of the
// current period.
func (r *recipientSet) loadChunk(c chunk, data []byte, present uint32) bool {
	if len(data) != filterChunkSize {
		return false
	}
	period := byteOrder.Uint32(data)
	if period > present || present-period >= numPeriods || period%numPeriods != uint32(c.slot) {
		return false
	}

	r.period = max(r.period, period)
	filter := &r.filters[c.slot]
	filter.period = period
	for len(filter.Layers) <= c.layer {
		filter.Layers = append(filter.Layers, make([]uint64, firstFilterLayerWords<<len(filter.Layers)))
		filter.Keys = 0
	}

	words := filter.words(c)
	if !decodeAll(data[chunkHeaderSize:], words) {
		return false
	}

	if c.layer == len(filter.Layers)-1 {
		for _, word := range words {
			filter.Keys += bits.OnesCount64(word) / 4 // each recipient sets four bits
		}
	}
	return true
}
