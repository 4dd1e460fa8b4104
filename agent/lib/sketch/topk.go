// Package sketch provides counters and sets whose memory use is bounded regardless of the number of items. Each type
// documents its error.
package sketch

// TopK tracks the heaviest keys of a stream in a fixed number of slots, using the Space-Saving algorithm (Metwally,
// Agrawal and El Abbadi, 2005). If no slot is free, a new key evicts the lightest key and inherits its weight. A
// tracked key's weight is therefore never underestimated, and a key with more than 1/slots of the total weight is
// always tracked. A nil TopK has no keys.
//
// For example, with two slots, the keys a, a, b, c leave a with the weight 2, and c with the weight 2 and the error 1.
type TopK[K comparable, V any] struct {
	heap  []*Counter[K, V] // min-heap by weight; the slice's spare capacity holds the unused counters
	index map[K]*Counter[K, V]
}

// A Counter holds the estimated weight of one key.
type Counter[K comparable, V any] struct {
	Key       K
	Weight    float64 // upper bound on the true weight
	Error     float64 // maximum part of Weight that was inherited from other keys
	Value     V       // caller's data for the key
	heapIndex int     // position in the heap
}

// NewTopK returns a TopK with the given number of slots. It allocates nearly all of its memory up front.
func NewTopK[K comparable, V any](slots int) *TopK[K, V] {
	t := &TopK[K, V]{heap: make([]*Counter[K, V], slots), index: make(map[K]*Counter[K, V], slots)}
	counters := make([]Counter[K, V], slots)
	for i := range counters {
		t.heap[i] = &counters[i]
	}
	t.heap = t.heap[:0]
	return t
}

// Add adds a positive weight to a key and returns its counter. If the key was not tracked before, fresh is true, and
// the reused counter's Value still holds the data of its previous key.
func (t *TopK[K, V]) Add(key K, weight float64) (c *Counter[K, V], fresh bool) {
	c = t.index[key]
	fresh = c == nil
	if fresh {
		c = t.claimCounter()
		c.Key = key
		c.Error = c.Weight // inherited from the evicted key, if there was one
		t.index[key] = c
	}

	c.Weight += weight
	t.siftDown(c)
	return c, fresh
}

// claimCounter returns an unused counter with a weight of zero or, if there is none, evicts the lightest key and
// returns its counter.
func (t *TopK[K, V]) claimCounter() *Counter[K, V] {
	n := len(t.heap)
	if n == cap(t.heap) {
		lightest := t.heap[0]
		delete(t.index, lightest.Key)
		return lightest
	}

	t.heap = t.heap[:n+1]
	c := t.heap[n]
	c.Weight = 0
	c.heapIndex = n
	t.siftUp(c)
	return c
}

// Remove subtracts weight from a key and reports whether the key was tracked. A key whose weight drops to zero is
// removed.
func (t *TopK[K, V]) Remove(key K, weight float64) (ok bool) {
	c := t.Get(key)
	if c == nil {
		return false
	}

	c.Weight -= weight
	t.siftUp(c)
	if c.Weight > 0 {
		return true
	}

	// c is now the root of the heap. Move it to the spare capacity.
	delete(t.index, key)
	last := len(t.heap) - 1
	t.setHeapEntry(t.heap[last], 0)
	t.setHeapEntry(c, last)
	t.heap = t.heap[:last]
	if last > 0 {
		t.siftDown(t.heap[0])
	}
	return true
}

// Get returns the counter of a key, or nil if the key is not tracked.
func (t *TopK[K, V]) Get(key K) *Counter[K, V] {
	if t == nil {
		return nil
	}
	return t.index[key]
}

// Counters returns the counters in use, in no particular order. Callers may modify each Value and may scale all weights
// by the same factor.
func (t *TopK[K, V]) Counters() []*Counter[K, V] {
	if t == nil {
		return nil
	}
	return t.heap
}

// siftUp restores the heap order after the weight of c has decreased.
func (t *TopK[K, V]) siftUp(c *Counter[K, V]) {
	i := c.heapIndex
	for i > 0 && c.Weight < t.heap[(i-1)/2].Weight {
		t.setHeapEntry(t.heap[(i-1)/2], i)
		i = (i - 1) / 2
	}
	t.setHeapEntry(c, i)
}

// siftDown restores the heap order after the weight of c has increased.
func (t *TopK[K, V]) siftDown(c *Counter[K, V]) {
	i := c.heapIndex
	for {
		child := 2*i + 1
		if child >= len(t.heap) {
			break
		}
		if child+1 < len(t.heap) && t.heap[child+1].Weight < t.heap[child].Weight {
			child++
		}

		if c.Weight <= t.heap[child].Weight {
			break
		}
		t.setHeapEntry(t.heap[child], i)
		i = child
	}
	t.setHeapEntry(c, i)
}

func (t *TopK[K, V]) setHeapEntry(c *Counter[K, V], i int) {
	t.heap[i] = c
	c.heapIndex = i
}
