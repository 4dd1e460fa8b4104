package dnslist

import (
	"encoding/binary"
	"net/netip"
)

// sourceCache is an LRU cache of queried sources. Entries are allocated in chunks, so adding one usually does not
// allocate. The caller must hold the engine's lock.
type sourceCache struct {
	capacity  int
	slots     map[sourceKey]uint32             // index in chunks of each source's entry
	chunks    []*[sourceChunkSize]cachedSource // storage for the entries, which form a linked list with slot 0 as its head
	usedSlots uint32                           // number of slots in use
}

const sourceChunkSize = 1024

// sourceKey is an IPv4-mapped address or an IPv6 /64. DNSBLs do not list IPv6 prefixes longer than /64, and an attacker
// may control a whole /64.
type sourceKey struct{ hi, lo uint64 }

// cachedSource is the cache entry of one source.
type cachedSource struct {
	key            sourceKey
	expiresAt      int64    // Unix time at which the cached result expires
	finding        *Finding // nil until there is a result
	prev, next     uint32   // indexes of the neighbouring entries in the LRU list: prev is newer, next is older
	epoch          uint32
	pendingRejects uint16
	pending        bool
}

func toSourceKey(a netip.Addr) sourceKey {
	b := a.As16()
	k := sourceKey{binary.BigEndian.Uint64(b[:]), binary.BigEndian.Uint64(b[8:])}
	if !a.Is4() {
		k.lo = 0 // a /64 key has zero low bits, so it cannot equal an IPv4-mapped key
	}
	return k
}

func newSourceCache(max int) sourceCache {
	s := sourceCache{capacity: max, slots: make(map[sourceKey]uint32, max+1), usedSlots: 1}
	s.chunks = append(s.chunks, new([sourceChunkSize]cachedSource))
	return s
}

func (s *sourceCache) entryAt(slot uint32) *cachedSource {
	return &s.chunks[slot/sourceChunkSize][slot%sourceChunkSize]
}

func (s *sourceCache) get(k sourceKey) *cachedSource {
	if slot, ok := s.slots[k]; ok {
		return s.entryAt(slot)
	}
	return nil
}

// add creates an entry. If the cache is full, it evicts the least recently used entry.
func (s *sourceCache) add(k sourceKey) *cachedSource {
	var slot uint32
	if len(s.slots) >= s.capacity {
		slot = s.entryAt(0).prev
		old := s.entryAt(slot)
		delete(s.slots, old.key)
		s.unlink(old)
	} else {
		slot = s.usedSlots
		s.usedSlots++
		if int(slot/sourceChunkSize) == len(s.chunks) {
			s.chunks = append(s.chunks, new([sourceChunkSize]cachedSource))
		}
	}
	s.slots[k] = slot
	x := s.entryAt(slot)
	*x = cachedSource{key: k}
	s.link(x, slot)
	return x
}

// touch marks an entry as most recently used.
func (s *sourceCache) touch(x *cachedSource) {
	slot := s.slots[x.key]
	s.unlink(x)
	s.link(x, slot)
}

func (s *sourceCache) link(x *cachedSource, slot uint32) {
	head := s.entryAt(0)
	x.prev, x.next = 0, head.next
	s.entryAt(head.next).prev = slot
	head.next = slot
}

func (s *sourceCache) unlink(x *cachedSource) {
	s.entryAt(x.prev).next, s.entryAt(x.next).prev = x.next, x.prev
}
