// Package door limits the number of open connections. When all slots are in use and another connection arrives, one
// connection is evicted, so idle clients cannot lock others out.
//
//	l := door.Listen(inner, door.New(64), nil) // a net.Listener
//
// The connection to evict is chosen by these rules, in order:
//
//  1. A connection that has sent a complete request and awaits the response is kept while there are other candidates.
//  2. The network with the most connections loses one, and within it the host with the most. An attacker thus gains
//     nothing from using all addresses of a /64, or all /64s of a /48.
//  3. The connection that has been idle longest is closed. Idle time counts from the last response, or from the start
//     of the connection. Only a complete request ends it, so a client that trickles single bytes counts as idle.
//
// If all connections await responses, the newest one of the largest network is closed, which may be the one that just
// arrived.
//
// The limiter keeps no state about closed connections. It does not protect against many unrelated hosts that together
// connect faster than a legitimate client can send its request.
package door

import (
	"cmp"
	"net/netip"
	"sync"
)

// Client identifies the network and host that a connection is counted against. Both strings are opaque and are only
// compared for equality.
type Client struct{ Net, Host string }

// ClientAt returns the Client for an IP address. A host is an IPv4 address or an IPv6 /64, and a network is a /24 or a
// /48, since allocations of that size are easy to obtain. An IPv4-mapped IPv6 address counts as IPv4.
func ClientAt(a netip.Addr) Client {
	a = a.Unmap().WithZone("")
	if a.Is6() {
		return Client{Net: prefixString(a, 48), Host: prefixString(a, 64)}
	}
	return Client{Net: prefixString(a, 24), Host: prefixString(a, 32)}
}

func prefixString(a netip.Addr, bits int) string {
	p, _ := a.Prefix(bits) // invalid addresses all share the zero prefix
	return p.String()
}

// Limiter holds a fixed number of connection slots. Its methods and those of Slot are safe for concurrent use.
type Limiter struct {
	maxSlots int

	mu           sync.Mutex
	clock        uint64 // counter that advances on every state change, to order slots by idle time
	slots        map[*Slot]struct{}
	slotsPerNet  map[string]int // number of slots in use per network
	slotsPerHost map[string]int
}

// New returns a Limiter with n slots.
func New(n int) *Limiter {
	return &Limiter{
		maxSlots:     n,
		slots:        map[*Slot]struct{}{},
		slotsPerNet:  map[string]int{},
		slotsPerHost: map[string]int{},
	}
}

// A Slot is the permit for one open connection, issued by a Limiter. A new slot counts as idle.
type Slot struct {
	limiter *Limiter
	client  Client
	onEvict func()

	changedAt        uint64 // value of Limiter.clock at the slot's last state change
	awaitingResponse bool   // true while the client awaits a response
}

// These are the values of Slot.awaitingResponse.
const (
	idle    = false
	waiting = true
)

// Acquire returns a slot, which the caller must free with Release. If all slots are in use, another connection is
// evicted and its onEvict function is called without the lock held. Acquire returns nil if the new connection is the
// one to evict.
func (l *Limiter) Acquire(from Client, onEvict func()) *Slot {
	slot := &Slot{limiter: l, client: from, onEvict: onEvict}
	evicted := l.add(slot)
	if evicted == slot {
		return nil
	}

	if evicted != nil {
		evicted.onEvict()
	}
	return slot
}

// InUse returns the number of occupied slots.
func (l *Limiter) InUse() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.slots)
}

// add inserts slot. If that exceeds the limit, it removes and returns the slot to evict, which may be the new one.
func (l *Limiter) add(slot *Slot) (evicted *Slot) {
	l.mu.Lock()
	defer l.mu.Unlock()

	l.slots[slot] = struct{}{}
	l.adjustCountsLocked(slot.client, 1)

	// The new client has had no time to send a request. Count it as waiting while the slot to evict is chosen, so
	// that idle connections are evicted first.
	l.setStateLocked(slot, waiting)

	if len(l.slots) > l.maxSlots {
		for candidate := range l.slots {
			if evicted == nil || l.evictsBeforeLocked(candidate, evicted) {
				evicted = candidate
			}
		}
		l.removeLocked(evicted)
	}

	slot.awaitingResponse = idle
	return evicted
}

// evictsBeforeLocked reports whether a should be evicted before b. This is a strict total order, so the result of a
// search does not depend on map iteration order.
func (l *Limiter) evictsBeforeLocked(a, b *Slot) bool {
	// An idle connection goes before one that awaits a response.
	if a.awaitingResponse != b.awaitingResponse {
		return b.awaitingResponse
	}

	// Next, the network and then the host with more connections loses one.
	byCount := cmp.Or(
		cmp.Compare(l.slotsPerNet[a.client.Net], l.slotsPerNet[b.client.Net]),
		cmp.Compare(l.slotsPerHost[a.client.Host], l.slotsPerHost[b.client.Host]),
	)
	if byCount != 0 {
		return byCount > 0
	}

	if a.awaitingResponse {
		return a.changedAt >= b.changedAt // the newest request
	}
	return a.changedAt < b.changedAt // the longest idle time
}

func (l *Limiter) setStateLocked(slot *Slot, awaitingResponse bool) {
	l.clock++
	slot.changedAt = l.clock
	slot.awaitingResponse = awaitingResponse
}

// removeLocked frees slot, unless it is free already.
func (l *Limiter) removeLocked(slot *Slot) {
	if _, ok := l.slots[slot]; !ok {
		return
	}
	delete(l.slots, slot)
	l.adjustCountsLocked(slot.client, -1)
}

// adjustCountsLocked adds delta to the number of slots of a client's network and host, and forgets those that reach 0.
func (l *Limiter) adjustCountsLocked(from Client, delta int) {
	l.slotsPerNet[from.Net] += delta
	if l.slotsPerNet[from.Net] == 0 {
		delete(l.slotsPerNet, from.Net)
	}

	l.slotsPerHost[from.Host] += delta
	if l.slotsPerHost[from.Host] == 0 {
		delete(l.slotsPerHost, from.Host)
	}
}

// MarkRequestReceived records that a complete request has arrived and the client now awaits the response.
func (s *Slot) MarkRequestReceived() { s.setState(waiting) }

// MarkResponded records that the response was sent. The connection is idle from then on.
func (s *Slot) MarkResponded() { s.setState(idle) }

func (s *Slot) setState(awaitingResponse bool) {
	s.limiter.mu.Lock()
	defer s.limiter.mu.Unlock()
	s.limiter.setStateLocked(s, awaitingResponse)
}

// Release frees the slot. It is safe to call it more than once, or after the slot was evicted.
func (s *Slot) Release() {
	s.limiter.mu.Lock()
	defer s.limiter.mu.Unlock()
	s.limiter.removeLocked(s)
}
