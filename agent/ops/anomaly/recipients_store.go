package anomaly

import (
	"fmt"
	"math/bits"
)

// This file saves and restores a recipientSet, the recipients that local accounts have sent mail to. The set consists
// of a list of today's recipients and one Bloom filter for each period of the retention time. A filter grows by adding
// layers, each twice as large as the one before, and may reach several megabytes.
//
// The set is therefore stored in chunks of 4 kB, and only changed chunks are written. Layer n has 2^n chunks. Their
// keys in the state file and their contents are:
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

// todaySlot follows the slots of the filters.
const todaySlot = numPeriods

func todayChunk(index int) chunk { return chunk{slot: todaySlot, index: index} }

// name returns the key of the chunk in the state file.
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
	count := 0
	for c := range r.changedChunks {
		count++
		if count > maxChunksPerSave && !all {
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

// restore loads the chunks that save wrote, skips expired ones, and reports whether none was damaged. saved returns a
// chunk by its name, or nil.
//
// The set resumes at the saved day instead of today, because the next log lines may be old: on its first start, the
// agent reads the last two weeks of logs.
func (r *recipientSet) restore(saved func(name string) []byte, now, periodSeconds uint32) (valid bool) {
	valid = true

	// Load the filters. A chunk that cannot be used is marked as changed, so that the next save deletes it.
	for slot := range r.filters {
		for layer := range maxFilterLayers {
			for index := range 1 << layer {
				c := chunk{slot, layer, index}
				data := saved(c.name())
				switch {
				case data == nil: // never saved
				case len(data) != filterChunkSize:
					valid = false
					r.markChanged(c)
				case isExpiredChunk(c, data, now/periodSeconds):
					r.markChanged(c)
				default:
					r.loadChunk(c, data)
				}
			}
		}
	}

	// Load the recipients of the day on which the set was saved.
	for n := range maxRecipientsPerDay / hashesPerChunk {
		c := todayChunk(n)
		data := saved(c.name())
		if data == nil {
			continue
		}

		hashes := make([]uint32, max(len(data)-chunkHeaderSize, 0)/4) // a hash takes 4 bytes
		if len(data) < chunkHeaderSize || !decodeAll(data[chunkHeaderSize:], hashes) {
			valid = false
			r.markChanged(c)
			continue
		}

		savedDay := min(byteOrder.Uint32(data), now/day)
		r.advance(savedDay*day, periodSeconds)
		if savedDay < uint32(r.day) { // the agent exited before deleting this chunk of an earlier day
			r.markChanged(c)
			for _, hash := range hashes {
				r.markKnown(hash)
			}
			continue
		}
		r.todaysRecipients = append(r.todaysRecipients, hashes...)
	}
	return valid
}

// isExpiredChunk reports whether a filter chunk is from a period other than the retained one that its slot holds.
func isExpiredChunk(c chunk, data []byte, currentPeriod uint32) bool {
	period := byteOrder.Uint32(data)
	isRetained := period <= currentPeriod && currentPeriod-period < numPeriods
	return !isRetained || period%numPeriods != uint32(c.slot)
}

// loadChunk copies a chunk of filterChunkSize bytes into its filter, adding layers as needed.
func (r *recipientSet) loadChunk(c chunk, data []byte) {
	filter := &r.filters[c.slot]
	filter.period = byteOrder.Uint32(data)
	r.period = max(r.period, filter.period)
	for len(filter.Layers) <= c.layer {
		layerWords := firstFilterLayerWords << len(filter.Layers)
		filter.Layers = append(filter.Layers, make([]uint64, layerWords))
		filter.Keys = 0
	}

	words := filter.words(c)
	decodeAll(data[chunkHeaderSize:], words) // cannot fail, because the sizes are equal

	// The filter needs the number of recipients in its last layer to know when that is full. The number is not stored,
	// so estimate it.
	if c.layer == len(filter.Layers)-1 {
		for _, word := range words {
			filter.Keys += bits.OnesCount64(word) / 4 // each recipient sets four bits
		}
	}
}
