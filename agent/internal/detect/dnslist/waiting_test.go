package dnslist

import (
	"net/netip"
	"testing"
)

// TestNewestFirst: the source that came last is asked about first, and the oldest goes if there are too many.
func TestNewestFirst(t *testing.T) {
	e := NewEngine(Options{Resolver: &fakeDNS{}, Queue: 3, Private: true})
	a := func(i byte) netip.Addr { return netip.AddrFrom4([4]byte{198, 18, 0, i}) }
	for i := range byte(5) {
		if !e.Ask(a(i)) {
			t.Errorf("%v is not queued", a(i))
		}
	}
	if s := e.Status(); s.Asked != 3 || s.Dropped != 2 || s.Waiting != 3 {
		t.Errorf("%+v", s)
	}
	if !e.Ask(a(0)) { // it had to go, and came again
		t.Error("a source that was dropped cannot be asked about again")
	}
	for _, want := range []byte{0, 4, 3} {
		if <-e.queue.ready; e.pop() != a(want) {
			t.Errorf("%v is not the next", a(want))
		}
	}
	if len(e.queue.ready) > 0 || e.Status().Waiting != 0 {
		t.Errorf("%+v", e.Status())
	}
}

// Ask queues a source, unless a recent answer is known. It never waits. It says whether the source was queued.
func (e *Engine) Ask(a netip.Addr) bool {
	a = a.Unmap().WithZone("")
	if !e.askable(a) {
		return false
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.askLocked(a, e.o.Now()) != nil
}
