package dnslist

import "net/netip"

// waiting are the sources to be asked about, of which the newest comes first: it is attacking now. If there are too many, the oldest goes.
// Slow lists would else answer about sources that are long gone.
type waiting struct {
	ring   []netip.Addr
	newest int // its place
	n      int
	ready  chan struct{} // one for each of them
}

func newWaiting(most int) waiting {
	return waiting{ring: make([]netip.Addr, most), ready: make(chan struct{}, most)}
}

// push adds a source. It returns the one that had to go, if there is one.
func (w *waiting) push(a netip.Addr) (gone netip.Addr) {
	w.newest = (w.newest + 1) % len(w.ring)
	gone, w.ring[w.newest] = w.ring[w.newest], a
	if w.n == len(w.ring) {
		return gone
	}
	w.n++
	w.ready <- struct{}{} // has room for all
	return netip.Addr{}
}

// pop returns the newest. Call it after ready.
func (w *waiting) pop() netip.Addr {
	a := w.ring[w.newest]
	w.newest = (w.newest + len(w.ring) - 1) % len(w.ring)
	w.n--
	return a
}
