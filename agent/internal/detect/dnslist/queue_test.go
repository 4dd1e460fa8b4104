package dnslist

import (
	"net/netip"
	"testing"
)

func TestQueueServesNewestAndEvictsOldest(t *testing.T) {
	e := NewEngine(Options{Resolver: &fakeDNS{}, QueueSize: 3, QueryPrivate: true})
	a := func(i byte) netip.Addr { return netip.AddrFrom4([4]byte{198, 18, 0, i}) }
	for i := range byte(5) {
		if !e.Enqueue(a(i)) {
			t.Errorf("%v is not queued", a(i))
		}
	}
	if s := e.Status(); s.Queued != 3 || s.Dropped != 2 || s.Waiting != 3 {
		t.Errorf("%+v", s)
	}
	if !e.Enqueue(a(0)) { // the evicted source appears again
		t.Error("an evicted source cannot be queued again")
	}
	for _, want := range []byte{0, 4, 3} {
		<-e.queue.ready
		if e.pop() != a(want) {
			t.Errorf("%v is not the next", a(want))
		}
	}
	if len(e.queue.ready) > 0 || e.Status().Waiting != 0 {
		t.Errorf("%+v", e.Status())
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
