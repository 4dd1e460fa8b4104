// Package recent provides bounded maps that keep the entries that were stored most recently.
package recent

// A Map holds its entries in two generations. New entries go into the current one. When that is full, it becomes the
// previous generation, and the one before is discarded. With a limit of n, a Map thus keeps at least the n keys that
// were stored last, and at most 2n. The zero value is empty.
type Map[K comparable, V any] struct {
	current, previous map[K]V
}

// Get returns the value of k from either generation.
func (m *Map[K, V]) Get(k K) (v V, ok bool) {
	v, ok = m.current[k]
	if !ok {
		v, ok = m.previous[k]
	}
	return v, ok
}

// Put stores v in the current generation. If k is new to that generation and it has limit entries, Put calls Rotate
// first. It reports whether it has done so, which is also the case for the first Put.
func (m *Map[K, V]) Put(k K, v V, limit int) (rotated bool) {
	_, exists := m.current[k]
	overflows := !exists && len(m.current) >= limit
	rotated = m.current == nil || overflows
	if rotated {
		m.Rotate()
	}

	m.current[k] = v
	return rotated
}

// Rotate discards the previous generation and starts a new one.
func (m *Map[K, V]) Rotate() {
	m.previous = m.current
	m.current = map[K]V{}
}

// Len returns the number of entries. A key that is in both generations counts twice.
func (m *Map[K, V]) Len() int { return len(m.current) + len(m.previous) }
