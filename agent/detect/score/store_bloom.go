package score

import (
	"encoding/binary"
	"slices"

	"github.com/mxshield/mxshield/agent/lib/sketch"
)

// A recentSet remembers hashes, such as those of the recipients that received mail, for two periods of two weeks.
// A state file may hold them as Bloom filters instead, one for each set and period. The keys of a filter cannot be
// listed and converted, so this file keeps the filters for lookups until they expire. It never adds to them.
//
// A filter has layers, each twice as large as the one before, and is stored in chunks. The key of a chunk is 0xff, the
// tag of the set, the period (4), the layer (1) and the number of the chunk in the layer (2), in big endian. Its value
// is bloomChunkWords words in little endian.
const (
	bloomKeySize    = 9
	bloomChunkWords = 512
	maxBloomLayers  = 12
)

// bloomParams must remain those with which the filters were written.
var bloomParams = sketch.BloomParams{
	WordShift: 29,
	WordMul:   0xbf58476d1ce4e5b9,
	MaskShift: 31,
	MaskMul:   0x94d049bb133111eb,
}

// To reduce false positives, the keys of some sets are stored with three confirmations: the XOR of the key with each
// of confirmationSalts. Such a filter also holds the confirmations of confirmationMarker. In a filter without those, no
// key has confirmations.
var confirmationSalts = [...]uint32{0x5bd1e995, 0xcc9e2d51, 0x85ebca6b}

const confirmationMarker = 0x6d61726b

// A bloomFilter holds the keys that were added to one set in one period.
type bloomFilter struct {
	sketch.Bloom
	tag       byte
	period    uint32
	storeKeys [][]byte // state file keys of its chunks
}

func (f *bloomFilter) hasConfirmations(hash uint32) bool {
	for _, salt := range confirmationSalts {
		if !f.Has(&bloomParams, hash^salt) {
			return false
		}
	}
	return true
}

// storedFilters holds the Bloom filters of all sets.
type storedFilters struct {
	filters     []*bloomFilter
	expiredKeys [][]byte // state file keys to be deleted
}

// A bloomView selects the stored filters that have the keys of one recentSet.
type bloomView struct {
	stored      *storedFilters
	tag         byte
	isConfirmed bool // the keys were added with confirmations
}

// has reports whether a filter has the hash at the given time. Without confirmations, a few percent of all hashes are
// false positives.
func (v bloomView) has(hash, at uint32) bool {
	for _, f := range v.stored.filters {
		isApplicable := f.tag == v.tag && f.period+1 >= at/recentPeriodSeconds
		if !isApplicable || !f.Has(&bloomParams, hash) {
			continue
		}
		if !v.isConfirmed || f.hasConfirmations(hash) {
			return true
		}
		if !f.hasConfirmations(confirmationMarker) { // no key of this filter has confirmations
			return true
		}
	}
	return false
}

// load restores one chunk.
func (s *storedFilters) load(key, val []byte) error {
	if len(key) != bloomKeySize || len(val) != 8*bloomChunkWords {
		return invalidRecordf("malformed Bloom filter chunk")
	}

	tag := key[1]
	period := binary.BigEndian.Uint32(key[2:])
	layer := int(key[6])
	chunk := int(binary.BigEndian.Uint16(key[7:]))
	if layer >= maxBloomLayers || chunk >= 1<<layer {
		return invalidRecordf("Bloom filter chunk is out of range")
	}

	i := slices.IndexFunc(s.filters, func(f *bloomFilter) bool { return f.tag == tag && f.period == period })
	if i < 0 {
		i = len(s.filters)
		s.filters = append(s.filters, &bloomFilter{tag: tag, period: period})
	}
	f := s.filters[i]
	f.storeKeys = append(f.storeKeys, slices.Clone(key))

	for len(f.Layers) <= layer {
		f.Layers = append(f.Layers, make([]uint64, bloomChunkWords<<len(f.Layers)))
	}
	words := f.Layers[layer][chunk*bloomChunkWords:][:bloomChunkWords]
	_, err := binary.Decode(val, binary.LittleEndian, words)
	return err
}

// expire deletes the filters from before the previous period. A filter that is dated in the future, because the system
// clock was wrong, is moved to the current period.
func (s *storedFilters) expire(now uint32) {
	period := now / recentPeriodSeconds
	s.filters = slices.DeleteFunc(s.filters, func(f *bloomFilter) bool {
		if f.period > period+1 {
			f.period = period
		}

		if f.period+1 >= period {
			return false
		}
		s.expiredKeys = append(s.expiredKeys, f.storeKeys...)
		return true
	})
}

// save calls put with a nil value for each expired chunk.
func (s *storedFilters) save(put saveFunc) {
	for _, key := range s.expiredKeys {
		put(key, nil)
	}
	s.expiredKeys = nil
}
