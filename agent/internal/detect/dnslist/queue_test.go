package dnslist

import (
	"net/netip"
	"testing"
)

func TestQueueServesNewestAndEvictsOldest(t *testing.T) {
	e := NewEngine(Options{Resolver: &fakeDNS{}, QueueSize: 3, QueryPrivate: true})
	source := func(i byte) netip.Addr { return netip.AddrFrom4([4]byte{198, 18, 0, i}) }

	for i := range byte(5) {
		if !e.Enqueue(source(i)) {
			t.Errorf("Enqueue(%v) = false, want true", source(i))
		}
	}
	if s := e.Status(); s.Queued != 3 || s.Dropped != 2 || s.Waiting != 3 {
		t.Errorf("Status() = %+v, want 3 sources queued, 2 dropped and 3 waiting", s)
	}

	if !e.Enqueue(source(0)) { // the evicted source appears again
		t.Error("an evicted source cannot be queued again")
	}

	for _, want := range []byte{0, 4, 3} {
		<-e.queue.ready
		if got := e.pop(); got != source(want) {
			t.Errorf("pop() = %v, want %v", got, source(want))
		}
	}
	if len(e.queue.ready) > 0 || e.Status().Waiting != 0 {
		t.Errorf("%d sources are ready and %d are waiting, want none", len(e.queue.ready), e.Status().Waiting)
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
	return e.enqueueLocked(a, e.opts.Now()) != nil
}
