package block

import (
	"net/netip"
	"slices"
	"sort"
	"time"
)

// A Sink drops packets as the table decides. It is the kernel, or a copy of it in a test. The longest prefix that contains an
// address decides, until that prefix ends. The table is locked while it calls the Sink, because the order of calls matters. So
// a Sink must not call the table.
type Sink interface {
	// Set drops packets from p to the ports of scope (a Scope) until the given time; the zero time is no end. Scope 0 makes a
	// hole: packets from p pass, although a wider prefix is dropped.
	Set(p netip.Prefix, scope uint8, until time.Time) error
	// Remove removes p. It is no error if p was not set.
	Remove(p netip.Prefix) error
}

// A manySink is a Sink that has a faster way to set many prefixes.
type manySink interface {
	// SetMany does what Set does for all prefixes that entries yields, in this order. about is how many there are, or 0 if that
	// is not known. It calls failed for each prefix that could not be set.
	SetMany(about int, entries func(yield func(p netip.Prefix, scope uint8, until time.Time) bool), failed func(p netip.Prefix, err error))
}

// order is what the Sink should have for one prefix.
type order struct {
	key    pkey
	remove bool  // the Sink should have nothing
	scope  Scope // ScopeNone makes a hole
	until  uint32
}

// rank sorts orders. Holes come before drops, so that no innocent source is dropped while a wide block is written. Removals
// come last.
func (o *order) rank() int {
	switch {
	case o.remove:
		return 2
	case o.scope == ScopeNone:
		return 0
	default:
		return 1
	}
}

// writer passes orders to the Sink, and remembers what the Sink refused.
type writer struct {
	sink    Sink // nil: nothing is enforced
	refused map[pkey]error
}

// write passes all orders to the Sink, sorted by rank. In each rank the wide prefixes come first, so that a hole is removed
// after the block around it. It returns the number of orders and the first error.
func (w *writer) write(orders []order) (n int, first error) {
	if w.sink == nil {
		return 0, nil
	}
	slices.SortFunc(orders, func(a, b order) int {
		if r := a.rank() - b.rank(); r != 0 {
			return r
		}
		return int(a.key.bits) - int(b.key.bits)
	})
	sets := sort.Search(len(orders), func(i int) bool { return orders[i].remove })
	_, first = w.setEach(sets, func(yield func(order) bool) {
		for _, o := range orders[:sets] {
			yield(o)
		}
	})
	for i := range orders[sets:] {
		k := orders[sets+i].key
		if err := w.note(k, w.sink.Remove(k.prefix())); first == nil {
			first = err
		}
	}
	return len(orders), first
}

// setEach passes the orders that orders yields to the Sink. They must not be removals. about is how many there are. It returns
// their number and the first error.
func (w *writer) setEach(about int, orders func(yield func(order) bool)) (n int, first error) {
	many, ok := w.sink.(manySink)
	if !ok || about < 16 {
		orders(func(o order) bool {
			n++
			if err := w.note(o.key, w.sink.Set(o.key.prefix(), uint8(o.scope), time32(o.until))); first == nil {
				first = err
			}
			return true
		})
		return n, first
	}
	many.SetMany(about, func(yield func(netip.Prefix, uint8, time.Time) bool) {
		orders(func(o order) bool {
			n++
			delete(w.refused, o.key)
			return yield(o.key.prefix(), uint8(o.scope), time32(o.until))
		})
	}, func(p netip.Prefix, err error) {
		_ = w.note(keyOf(p), err)
		if first == nil {
			first = err
		}
	})
	return n, first
}

// note remembers whether the Sink accepted k.
func (w *writer) note(k pkey, err error) error {
	if err != nil {
		w.refused[k] = err
	} else {
		delete(w.refused, k)
	}
	return err
}
