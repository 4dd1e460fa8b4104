package score

import (
	"encoding/binary"
	"slices"

	"github.com/mxshield/mxshield/agent/internal/lib/sketch"
)

// Releases up to 0.5.0 stored Bloom filters in place of recentSets, one for each set and period. Their keys cannot be
// listed, so this file keeps the filters for lookups until they expire.
//
// A filter is stored in chunks. The key of a chunk is 0xff, the tag of the set, the period (4), the layer (1) and the
// number of the chunk in the layer (2), in big endian. Its value is bloomChunkWords words in little endian.
const (
	bloomKeySize    = 9
	bloomChunkWords = 512
	maxBloomLayers  = 12
)

var bloomParams = sketch.BloomParams{
	WordShift: 29,
	WordMul:   0xbf58476d1ce4e5b9,
	MaskShift: 31,
	MaskMul:   0x94d049bb133111eb,
}

// Release 0.5.0 confirmed some keys by adding their XOR with each of confirmationSalts. It also added the confirmations
// of confirmationMarker to each new filter. A filter without those is older, and has no confirmations.
var confirmationSalts = [...]uint32{0x5bd1e995, 0xcc9e2d51, 0x85ebca6b}

const confirmationMarker = 0x6d61726b

type bloomFilter struct {
	sketch.Bloom
	tag       byte
	period    uint32
	storeKeys [][]byte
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
		if !v.isConfirmed || f.hasConfirmations(hash) || !f.hasConfirmations(confirmationMarker) {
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

// expire is like recentSet.expire.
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

// save calls fn with a nil value for each expired chunk.
func (s *storedFilters) save(fn saveFunc) {
	for _, key := range s.expiredKeys {
		fn(key, nil)
	}
	s.expiredKeys = nil
}
