package score

import (
	"encoding/binary"
	"fmt"
	"math/bits"

	"github.com/mxshield/mxshield/agent/internal/lib/sketch"
)

// A recentSet holds the keys that were added in the last two to four weeks. It consists of one Bloom filter for the
// current two-week period and one for the previous period. Callers must tolerate a false positive rate of a few
// percent, or use addConfirmed and hasConfirmed.
//
// It does not use a third-party Bloom filter, because it must save only the changed chunks of a filter, and must grow
// without access to the keys that were added.
type recentSet struct {
	keyTag      byte // identifies this set in state file keys
	generations [2]bloomGeneration
	expiredKeys [][]byte // state file keys of expired chunks, to be deleted
}

// A bloomGeneration holds the keys added in one two-week period. It is a scalable Bloom filter: when the last layer is
// full, a layer of twice its size is added.
type bloomGeneration struct {
	period uint32 // number of two-week periods since the Unix epoch
	sketch.Bloom
	dirty dirtySet // filter chunks with unsaved changes, numbered across all layers
}

const (
	recentPeriodSeconds = 14 * 86400 // period that one Bloom filter covers, in seconds
	recentChunkWords    = 512        // 64-bit words in the Bloom filter's first layer, and in each saved chunk
	maxRecentLayers     = 12         // limits a Bloom filter to 16 MB, enough for 10 million keys
	recentBitsPerKey    = 12         // filter bits per key
)

var recentFilterParams = sketch.BloomParams{
	FirstWords: recentChunkWords, MaxLayers: maxRecentLayers, KeyBits: recentBitsPerKey,
	WordShift: 29, WordMul: 0xbf58476d1ce4e5b9, MaskShift: 31, MaskMul: 0x94d049bb133111eb,
}

// overfullFilterParams lets a full filter take the keys of the previous period, at the cost of more false positives. A
// flood of new keys therefore does not make regular keys expire.
var overfullFilterParams = func() sketch.BloomParams {
	p := recentFilterParams
	p.KeyBits /= 3
	return p
}()

func (g *bloomGeneration) has(x uint32) bool { return g.Has(&recentFilterParams, x) }

func (t *recentSet) has(x uint32) bool {
	return t.generations[0].has(x) || t.generations[1].period+1 >= t.generations[0].period && t.generations[1].has(x)
}

// add inserts a key that was seen at the given time.
func (t *recentSet) add(x uint32, at uint32) {
	t.rotateIfDue(at)
	g, params := &t.generations[0], &recentFilterParams
	if len(g.Layers) == 0 {
		for _, salt := range confirmationSalts {
			g.add(params, confirmationMarker^salt)
		}
	}
	if t.isFull() && t.generations[1].has(x) {
		params = &overfullFilterParams
	}
	g.add(params, x)
}

func (g *bloomGeneration) add(params *sketch.BloomParams, x uint32) {
	if layer, word, ok := g.Add(params, x); ok {
		g.growDirtySet()
		g.dirty.add(1<<layer - 1 + word/recentChunkWords)
	}
}

// confirmationSalts are XORed with a key to form the further keys that addConfirmed adds.
var confirmationSalts = [...]uint32{0x5bd1e995, 0xcc9e2d51, 0x85ebca6b}

// confirmationMarker is a key whose confirmations are added to each new Bloom filter. A filter without them was started
// by release 0.4.0 or earlier, so its keys cannot be confirmed.
const confirmationMarker = 0x6d61726b

// addConfirmed inserts a key so that hasConfirmed finds it. That takes four times the space of add.
func (t *recentSet) addConfirmed(x uint32, at uint32) {
	t.add(x, at)
	for _, salt := range confirmationSalts {
		t.add(x^salt, at)
	}
}

// hasConfirmed reports whether addConfirmed was called for a key. False positives are very rare.
func (t *recentSet) hasConfirmed(x uint32) bool {
	previous := &t.generations[1]
	return t.generations[0].hasConfirmed(x) || previous.period+1 >= t.generations[0].period && previous.hasConfirmed(x)
}

func (g *bloomGeneration) hasConfirmed(x uint32) bool {
	return g.has(x) && (g.hasConfirmations(x) || !g.hasConfirmations(confirmationMarker))
}

func (g *bloomGeneration) hasConfirmations(x uint32) bool {
	for _, salt := range confirmationSalts {
		if !g.has(x ^ salt) {
			return false
		}
	}
	return true
}

// isFull reports whether the current Bloom filter has reached its maximum size. If so, new keys are ignored until the
// next two-week period starts.
func (t *recentSet) isFull() bool { return t.generations[0].Full(&recentFilterParams) }

// growDirtySet enlarges the bitmap of unsaved chunks to cover all layers of the Bloom filter.
func (g *bloomGeneration) growDirtySet() {
	for chunks := 1<<len(g.Layers) - 1; len(g.dirty)*64 < chunks; {
		g.dirty = append(g.dirty, 0)
	}
}

// rotateIfDue starts a new Bloom filter if the given time is in a new two-week period. If the current filter is dated
// in the future, because the system clock was temporarily wrong, it is discarded and the previous filter becomes
// current again.
func (t *recentSet) rotateIfDue(at uint32) {
	period := at / recentPeriodSeconds
	if old := t.generations[1]; period+1 < t.generations[0].period && old.period <= period && len(old.Layers) > 0 {
		t.discard(&t.generations[0])
		t.generations[0], t.generations[1] = old, bloomGeneration{}
	}
	if period > t.generations[0].period {
		t.rotate(period)
	}
}

// rotate discards the older of the two Bloom filters, keeps the newer one for lookups, and starts an empty filter for
// the given period.
func (t *recentSet) rotate(period uint32) {
	old := t.generations[0]
	t.discard(&t.generations[1])
	t.generations[1], t.generations[0] = old, bloomGeneration{period: period}
}

// expire discards the filters from before the previous period, even if no keys are being added. A filter that is dated
// in the future would never be replaced, so it is assigned to the current period.
func (t *recentSet) expire(now uint32) {
	period := now / recentPeriodSeconds
	if future := t.generations[0]; future.period > period+1 {
		t.discard(&t.generations[0])
		t.discard(&t.generations[1])
		future.period = period
		for chunk := range 1<<len(future.Layers) - 1 {
			future.dirty.add(chunk)
		}
		t.generations[0] = future
	}
	for i := range t.generations {
		if g := &t.generations[i]; g.period+1 < period {
			t.discard(g)
		}
	}
}

func (t *recentSet) discard(g *bloomGeneration) {
	for i := range g.Layers {
		for c := range 1 << i {
			t.expiredKeys = append(t.expiredKeys, t.storeKey(g.period, i, c))
		}
	}
	*g = bloomGeneration{}
}

func (t *recentSet) storeKey(period uint32, layer, chunk int) []byte {
	b := binary.BigEndian.AppendUint32([]byte{auxKeyPrefix, t.keyTag}, period)
	return binary.BigEndian.AppendUint16(append(b, byte(layer)), uint16(chunk))
}

// save calls fn with the state file key and value of each changed chunk of the Bloom filters. The value is nil for a
// chunk that must be deleted.
func (t *recentSet) save(fn func(key, val []byte)) {
	for _, k := range t.expiredKeys {
		fn(k, nil)
	}
	t.expiredKeys = nil
	for i := range t.generations {
		g := &t.generations[i]
		g.dirty.drain(func(n int) {
			layer := bits.Len(uint(n+1)) - 1
			chunk := n + 1 - 1<<layer
			b := make([]byte, 0, 8*recentChunkWords)
			for _, v := range g.Layers[layer][chunk*recentChunkWords:][:recentChunkWords] {
				b = binary.LittleEndian.AppendUint64(b, v)
			}
			fn(t.storeKey(g.period, layer, chunk), b)
		})
	}
}

// load restores one saved chunk of a Bloom filter. k is the chunk's state file key without the prefix and tag bytes.
func (t *recentSet) load(k, b []byte) error {
	if len(k) != 7 || len(b) != 8*recentChunkWords || k[4] >= maxRecentLayers {
		return fmt.Errorf("%w: malformed Bloom filter chunk", errInvalidRecord)
	}
	period, layer, chunk := binary.BigEndian.Uint32(k), int(k[4]), int(binary.BigEndian.Uint16(k[5:]))
	if chunk >= 1<<layer {
		return fmt.Errorf("%w: Bloom filter chunk is out of range", errInvalidRecord)
	}
	switch g := &t.generations[0]; {
	case period > g.period && len(g.Layers) == 0:
		g.period = period
	case period > g.period:
		t.rotate(period)
	}
	g := &t.generations[0]
	if period+1 == g.period {
		g = &t.generations[1]
		g.period = period
	}
	if period != g.period {
		t.expiredKeys = append(t.expiredKeys, t.storeKey(period, layer, chunk))
		return nil
	}
	for len(g.Layers) <= layer {
		g.Layers = append(g.Layers, make([]uint64, recentChunkWords<<len(g.Layers)))
	}
	g.growDirtySet()
	set := 0
	for i := range recentChunkWords {
		v := binary.LittleEndian.Uint64(b[8*i:])
		g.Layers[layer][chunk*recentChunkWords+i] = v
		set += bits.OnesCount64(v)
	}
	if layer == len(g.Layers)-1 {
		if chunk == 0 {
			g.Keys = 0
		}
		g.Keys += set / 4 // estimate the number of keys; each key sets four bits of the filter
	}
	return nil
}
