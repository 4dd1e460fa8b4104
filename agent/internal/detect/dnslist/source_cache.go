package dnslist

// sourceCache is an LRU cache of queried sources. Entries are allocated in chunks, so adding one usually does not
// allocate. The caller must hold the engine's lock.
//
// The keys come from netkey.Of, so an IPv6 /64 has one entry. DNSBLs do not list longer prefixes, and an attacker may
// control a whole /64.
type sourceCache struct {
	capacity  int
	slots     map[uint64]uint32                // index in chunks of each source's entry
	chunks    []*[sourceChunkSize]cachedSource // storage for the entries, which form a linked list with slot 0 as its head
	usedSlots uint32                           // number of slots in use
}

const sourceChunkSize = 1024

// cachedSource is the cache entry of one source.
type cachedSource struct {
	key            uint64
	expiresAt      int64    // Unix time at which the cached result expires
	finding        *Finding // nil until there is a result
	prev, next     uint32   // indexes of the neighbouring entries in the LRU list: prev is newer, next is older
	epoch          uint32
	pendingRejects uint16
	pending        bool
}

func newSourceCache(max int) sourceCache {
	s := sourceCache{capacity: max, slots: make(map[uint64]uint32, max+1), usedSlots: 1}
	s.chunks = append(s.chunks, new([sourceChunkSize]cachedSource))
	return s
}

func (s *sourceCache) entryAt(slot uint32) *cachedSource {
	return &s.chunks[slot/sourceChunkSize][slot%sourceChunkSize]
}

func (s *sourceCache) get(k uint64) *cachedSource {
	if slot, ok := s.slots[k]; ok {
		return s.entryAt(slot)
	}
	return nil
}

// add creates an entry. If the cache is full, it evicts the least recently used entry.
func (s *sourceCache) add(k uint64) *cachedSource {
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
	x.prev = 0
	x.next = head.next
	s.entryAt(head.next).prev = slot
	head.next = slot
}

func (s *sourceCache) unlink(x *cachedSource) {
	s.entryAt(x.prev).next, s.entryAt(x.next).prev = x.next, x.prev
}
