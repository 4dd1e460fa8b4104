package dnslist

import (
	"net/netip"
	"testing"
)

func TestQueueServesNewestAndEvictsOldest(t *testing.T) {
	e := NewEngine(Options{Resolver: &fakeDNS{}, QueueSize: 3, QueryPrivate: true})
	source := func(i byte) netip.Addr { return netip.AddrFrom4([4]byte{198, 18, 0, i}) }

	// Five sources enter a queue for three, which evicts sources 0 and 1.
	for i := range byte(5) {
		if !e.Enqueue(source(i)) {
			t.Errorf("Enqueue(%v) = false, want true", source(i))
		}
	}
	if s := e.Status(); s.Queued != 3 || s.Dropped != 2 || s.Waiting != 3 {
		t.Errorf("Status() = %+v, want 3 sources queued, 2 dropped and 3 waiting", s)
	}

	// Source 0 appears again, and evicts source 2.
	if !e.Enqueue(source(0)) {
		t.Errorf("Enqueue(%v) after its eviction = false, want true", source(0))
	}

	for _, want := range []byte{0, 4, 3} {
		<-e.queue.ready
		if got := e.pop(); got != source(want) {
			t.Errorf("pop() = %v, want %v", got, source(want))
		}
	}
	if n := len(e.queue.ready); n != 0 {
		t.Errorf("%d sources are ready for a worker at the end, want 0", n)
	}
	if n := e.Status().Waiting; n != 0 {
		t.Errorf("%d sources are waiting at the end, want 0", n)
	}
}

// Enqueue queues a source unless it has a valid cached finding, and reports whether it did. It never blocks.
func (e *Engine) Enqueue(a netip.Addr) bool {
	a = a.Unmap().WithZone("")
	if !e.isQueryable(a) {
		return false
	}

	e.mu.Lock()
	defer e.mu.Unlock()
	pushed := e.queuedCount + e.droppedCount.Load()
	e.enqueueLocked(a, e.opts.Now())
	return e.queuedCount+e.droppedCount.Load() > pushed
}
