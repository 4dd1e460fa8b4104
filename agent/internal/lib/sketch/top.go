// Package sketch has counters and sets that do not grow with the number of things they count. Each says how wrong it may be.
package sketch

// Top counts the heaviest keys of a stream in a fixed number of places, by the algorithm Space-Saving (Metwally, Agrawal and El Abbadi,
// 2005). If there is no free place, a new key takes that of the lightest key, and its weight with it. So a key in a place never weighs less
// than in truth, and a key with more than 1/places of all the weight always has a place. A nil Top has no keys.
type Top[K comparable, V any] struct {
	heap  []*Counter[K, V] // places in use, the lightest on top; the free ones are behind them, up to the capacity
	index map[K]*Counter[K, V]
}

// A Counter is the place of one key.
type Counter[K comparable, V any] struct {
	Key    K
	Weight float64 // at least the true weight
	Error  float64 // at most so much of Weight is that of other keys
	Value  V       // what else the caller keeps of the key
	at     int     // in the heap
}

// NewTop returns a Top with that many places. Their memory is allocated here, and hardly any later.
func NewTop[K comparable, V any](places int) *Top[K, V] {
	t := &Top[K, V]{heap: make([]*Counter[K, V], places), index: make(map[K]*Counter[K, V], places)}
	counters := make([]Counter[K, V], places)
	for i := range counters {
		t.heap[i] = &counters[i]
	}
	t.heap = t.heap[:0]
	return t
}

// Add adds weight, which is above 0, to a key and returns its place. If the key had none, fresh is true, and Value is what the
// last key left there.
func (t *Top[K, V]) Add(key K, weight float64) (c *Counter[K, V], fresh bool) {
	c = t.index[key]
	if fresh = c == nil; fresh {
		if n := len(t.heap); n < cap(t.heap) {
			t.heap = t.heap[:n+1]
			c = t.heap[n]
			c.Key, c.Weight, c.Error, c.at = key, 0, 0, n
			t.up(c)
		} else {
			c = t.heap[0]
			delete(t.index, c.Key)
			c.Key, c.Error = key, c.Weight
		}
		t.index[key] = c
	}
	c.Weight += weight
	t.down(c)
	return c, fresh
}

// Remove takes weight from a key. It returns false if the key has no place. A key without any weight left loses its place.
func (t *Top[K, V]) Remove(key K, weight float64) (ok bool) {
	c := t.Get(key)
	if c == nil {
		return false
	}
	c.Weight -= weight
	t.up(c)
	if c.Weight <= 0 { // now it is the first
		delete(t.index, key)
		last := len(t.heap) - 1
		t.put(t.heap[last], 0)
		t.put(c, last)
		t.heap = t.heap[:last]
		if last > 0 {
			t.down(t.heap[0])
		}
	}
	return true
}

// up moves a place that has become lighter to where it belongs in the heap.
func (t *Top[K, V]) up(c *Counter[K, V]) {
	i := c.at
	for i > 0 && c.Weight < t.heap[(i-1)/2].Weight {
		t.put(t.heap[(i-1)/2], i)
		i = (i - 1) / 2
	}
	t.put(c, i)
}

// down moves a place that has become heavier to where it belongs in the heap.
func (t *Top[K, V]) down(c *Counter[K, V]) {
	i := c.at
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
		t.put(t.heap[child], i)
		i = child
	}
	t.put(c, i)
}

func (t *Top[K, V]) put(c *Counter[K, V], i int) { t.heap[i], c.at = c, i }

// Get returns the place of a key, nil if it has none.
func (t *Top[K, V]) Get(key K) *Counter[K, V] {
	if t == nil {
		return nil
	}
	return t.index[key]
}

// Counters returns the places in use, in no order. Callers may change each Value, and multiply all weights by the same number.
func (t *Top[K, V]) Counters() []*Counter[K, V] {
	if t == nil {
		return nil
	}
	return t.heap
}
