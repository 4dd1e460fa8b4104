package maillog

import (
	"encoding/binary"
	"net/netip"
)

// A pendingTable maps a key, such as a queue ID, to a client until a later line of the same message or session needs
// it. It is a ring buffer in insertion order with a hash index. It grows on demand up to maxEntries, after which each
// new entry evicts the oldest.
type pendingTable struct {
	maxEntries      int
	ring            []pendingEntry // allocated on first use
	index           []uint32       // open-addressing hash table of ring position + 1; 0 is a free slot
	head            int            // ring position of the next insertion
	liveCount       int            // number of entries in use
	maxAge          int64          // lifetime of an entry in seconds
	newestEntryTime int64          // Unix time of the newest entry added
}

// initialRingSize is small so that the ring of a quiet server fits in the CPU cache.
const initialRingSize = 256

type pendingEntry struct {
	key     uint64 // 0 marks an unused entry
	addr    [16]byte
	addedAt int64 // Unix time at which the entry was added
	// submission is set if the client used a submission service or authenticated. The table
	// sendmailParser.rejectedRecipients reuses this field to mean that a recipient is a spamtrap.
	submission bool
	loginOnMX  bool // the client authenticated on port 25 or an unknown port; not persisted
	// The remaining fields describe the message rather than its client.
	trapExempt      bool       // spamtraps do not count, because the sender is authenticated or automated
	singleRecipient bool       // the message has exactly one recipient
	senderKind      SenderKind // how the message was submitted, if it originated locally
	muaHash         uint16     // fingerprint of the mail client; see Outgoing.MUAHash
	senderHash      uint32     // hash of the local sender, or 0; see transitTable.recordSender
}

func (t *pendingTable) init(n int, age int64) { t.maxEntries, t.maxAge = n, max(1, age) }

// resize changes the length of the ring buffer to n. If the length is already n, it only closes the gaps that removed
// entries have left.
func (t *pendingTable) resize(n int) {
	old, from := t.ring, t.head
	if n != len(old) {
		slots := 4
		for slots < 2*n {
			slots *= 2
		}
		t.ring, t.index, t.head = make([]pendingEntry, n), make([]uint32, slots), 0
	} else {
		clear(t.index)
	}
	for i := range old {
		w := old[(from+i)%len(old)]
		if w.key == 0 {
			continue
		}
		old[(from+i)%len(old)] = pendingEntry{}
		t.ring[t.head] = w
		slot, _ := t.find(w.key)
		t.index[slot] = uint32(t.head + 1)
		t.advanceHead()
	}
}

func (t *pendingTable) advanceHead() {
	if t.head++; t.head == len(t.ring) {
		t.head = 0
	}
}

func (t *pendingTable) find(key uint64) (slot int, ok bool) {
	if t.index == nil {
		return 0, false
	}
	mask := len(t.index) - 1
	for i := int(key) & mask; ; i = (i + 1) & mask {
		n := t.index[i]
		if n == 0 {
			return i, false
		}
		if t.ring[n-1].key == key {
			return i, true
		}
	}
}

// add stores a client under key. The returned entry is valid until the next call.
func (t *pendingTable) add(key uint64, a netip.Addr, at int64, sub bool) *pendingEntry {
	if t.index == nil {
		t.resize(min(t.maxEntries, initialRingSize))
	}
	t.newestEntryTime = max(t.newestEntryTime, at)
	slot, moved := t.find(key)
	if moved { // the queue ID was reused, so replace the entry of the abandoned message
		t.deleteSlot(slot)
	}
	if t.ring[t.head].key != 0 { // the oldest entry is still in use
		moved = true
		// Compacting or growing frees at least half of the ring, so it happens rarely.
		switch {
		case t.liveCount <= len(t.ring)/2:
			t.resize(len(t.ring))
		case len(t.ring) < t.maxEntries:
			t.resize(min(t.maxEntries, 2*len(t.ring)))
		}
	}
	w := &t.ring[t.head]
	if w.key != 0 {
		i, _ := t.find(w.key)
		t.deleteSlot(i)
	}
	*w = pendingEntry{key: key, addr: a.As16(), addedAt: at, submission: sub}
	if moved {
		slot, _ = t.find(key)
	}
	t.index[slot] = uint32(t.head + 1)
	t.liveCount++
	t.advanceHead()
	return w
}

// get returns the entry for key, or nil. The entry is valid until the next add.
func (t *pendingTable) get(key uint64) *pendingEntry {
	if i, ok := t.find(key); ok {
		return &t.ring[t.index[i]-1]
	}
	return nil
}

func (t *pendingTable) remove(key uint64) {
	if i, ok := t.find(key); ok {
		t.deleteSlot(i)
	}
}

func (t *pendingTable) take(key uint64, now int64) (w pendingEntry, ok bool) {
	i, ok := t.find(key)
	if !ok {
		return w, false
	}
	w = t.ring[t.index[i]-1]
	t.deleteSlot(i)
	return w, now-w.addedAt <= t.maxAge
}

// getUnexpired returns the entry for key, or nil if there is none. It deletes an expired entry and returns nil.
func (t *pendingTable) getUnexpired(key uint64, now int64) *pendingEntry {
	i, ok := t.find(key)
	if !ok {
		return nil
	}
	w := &t.ring[t.index[i]-1]
	if now-w.addedAt > t.maxAge {
		t.deleteSlot(i)
		return nil
	}
	return w
}

// Some tables of unfinished messages reuse the 16-byte address field of an entry to store numbers. addRejectionCount
// stores a count and a recipient hash there, and addCountPair stores two numbers.

// storedCount returns the count that addRejectionCount or addCountPair stored in the entry's address field.
func (w *pendingEntry) storedCount() int { return int(binary.LittleEndian.Uint32(w.addr[:])) }

// recipientHash returns the hash of the rejected recipient, which addRejectionCount stored in the entry's address
// field.
func (w *pendingEntry) recipientHash() uint64 { return binary.LittleEndian.Uint64(w.addr[8:]) }

func (t *pendingTable) addRejectionCount(key uint64, n int, rcptHash uint64, trap bool, at int64) {
	var a [16]byte
	binary.LittleEndian.PutUint32(a[:], uint32(min(n, 1e6)))
	a[4] = 1 // keep the address nonzero, as RestoreState requires
	binary.LittleEndian.PutUint64(a[8:], rcptHash)
	t.add(key, netip.AddrFrom16(a), at, trap)
}

func (t *pendingTable) addCountPair(key uint64, n int, m uint32, at int64) {
	var w pendingEntry
	w.setCountPair(n, m)
	t.add(key, netip.AddrFrom16(w.addr), at, false)
}

func (w *pendingEntry) countPair() (int, uint32) {
	return w.storedCount(), binary.LittleEndian.Uint32(w.addr[4:])
}

func (w *pendingEntry) setCountPair(n int, m uint32) {
	binary.LittleEndian.PutUint32(w.addr[:], uint32(min(n, 1e6)))
	binary.LittleEndian.PutUint32(w.addr[4:], m)
}

func (w *pendingEntry) source() netip.Addr { return netip.AddrFrom16(w.addr).Unmap() }

// deleteSlot frees index slot i and its entry, and shifts back the later slots of the same probe sequence.
func (t *pendingTable) deleteSlot(i int) {
	t.ring[t.index[i]-1] = pendingEntry{}
	t.liveCount--
	mask := len(t.index) - 1
	for j := (i + 1) & mask; t.index[j] != 0; j = (j + 1) & mask {
		home := int(t.ring[t.index[j]-1].key) & mask
		if (j-home)&mask >= (j-i)&mask {
			t.index[i] = t.index[j]
			i = j
		}
	}
	t.index[i] = 0
}

// copyClientTo copies the client's address, and whether the client used a submission service or authenticated, from the
// tracked message w to the event e.
func (w *pendingEntry) copyClientTo(e *Event) {
	e.Source, e.Submission, e.loginOnMX = w.source(), w.submission, w.loginOnMX
}
