package recent

import "iter"

// An LRU is a map that evicts the entry that was touched least recently. Unlike a Map, it has an exact limit and an
// order, and needs more memory for each entry. The zero value is empty.
type LRU[K comparable, V any] struct {
	byKey map[K]*entry[K, V]
	// root closes the ring of entries: root.next is the least recently touched, and root.prev the most. Package
	// container/list would double the allocations and the memory.
	root *entry[K, V]
	free []*entry[K, V] // deleted entries, for reuse
}

type entry[K comparable, V any] struct {
	prev, next *entry[K, V]
	key        K
	value      V
}

// Get returns the value of k, or nil. It does not change the order.
func (m *LRU[K, V]) Get(k K) *V {
	if e := m.byKey[k]; e != nil {
		return &e.value
	}
	return nil
}

// Touch returns the value of k, and makes it the last to be evicted. If k is absent, Touch adds the zero value, and
// evicts an entry if there would be more than limit. The limit must be positive.
func (m *LRU[K, V]) Touch(k K, limit int) *V {
	if m.root == nil {
		m.byKey = map[K]*entry[K, V]{}
		m.root = new(entry[K, V])
		m.root.prev, m.root.next = m.root, m.root
	}

	e := m.byKey[k]
	if e != nil {
		e.unlink()
	} else {
		if m.Len() >= limit {
			m.Delete(m.root.next.key)
		}
		e = m.newEntry(k)
		m.byKey[k] = e
	}

	e.linkBefore(m.root)
	return &e.value
}

// newEntry returns an unlinked entry with the zero value. It reuses a deleted entry if there is one.
func (m *LRU[K, V]) newEntry(k K) *entry[K, V] {
	last := len(m.free) - 1
	if last < 0 {
		return &entry[K, V]{key: k}
	}

	e := m.free[last]
	m.free = m.free[:last]
	*e = entry[K, V]{key: k}
	return e
}

// Delete removes k if it is present. A pointer to its value remains valid until the next Touch.
func (m *LRU[K, V]) Delete(k K) {
	if e := m.byKey[k]; e != nil {
		e.unlink()
		delete(m.byKey, k)
		m.free = append(m.free, e)
	}
}

// Len returns the number of entries.
func (m *LRU[K, V]) Len() int { return len(m.byKey) }

// All yields the entries, least recently touched first. The caller must not touch or delete entries meanwhile.
func (m *LRU[K, V]) All() iter.Seq2[K, *V] {
	return func(yield func(K, *V) bool) {
		if m.root == nil {
			return
		}
		for e := m.root.next; e != m.root; e = e.next {
			if !yield(e.key, &e.value) {
				return
			}
		}
	}
}

func (e *entry[K, V]) unlink() {
	e.prev.next = e.next
	e.next.prev = e.prev
}

func (e *entry[K, V]) linkBefore(next *entry[K, V]) {
	e.prev = next.prev
	e.next = next
	e.prev.next = e
	e.next.prev = e
}
