package maillog

import (
	"encoding/binary"
	"net/netip"

	"github.com/mxshield/mxshield/agent/internal/lib/recent"
)

// A pendingTable maps a key, such as a queue ID, to a client until a later line of the same message or session needs
// it. Beyond maxEntries, each new entry evicts the oldest.
type pendingTable struct {
	entries         recent.LRU[uint64, pendingEntry]
	maxEntries      int
	maxAge          int64 // lifetime of an entry in seconds
	newestEntryTime int64 // Unix time of the newest entry added
}

type pendingEntry struct {
	key     uint64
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

// init empties the table and sets its limits.
func (t *pendingTable) init(n int, age int64) { *t = pendingTable{maxEntries: n, maxAge: max(1, age)} }

// add stores a client under key, in place of any earlier one.
func (t *pendingTable) add(key uint64, a netip.Addr, at int64, sub bool) *pendingEntry {
	t.newestEntryTime = max(t.newestEntryTime, at)
	w := t.entries.Touch(key, t.maxEntries)
	*w = pendingEntry{key: key, addr: a.As16(), addedAt: at, submission: sub}
	return w
}

// get returns the entry for key, or nil.
func (t *pendingTable) get(key uint64) *pendingEntry { return t.entries.Get(key) }

func (t *pendingTable) remove(key uint64) { t.entries.Delete(key) }

// take removes the entry for key and returns it. It reports whether there was an unexpired one.
func (t *pendingTable) take(key uint64, now int64) (pendingEntry, bool) {
	w := t.getUnexpired(key, now)
	if w == nil {
		return pendingEntry{}, false
	}
	t.remove(key)
	return *w, true
}

// getUnexpired returns the entry for key, or nil if there is none. It deletes an expired entry and returns nil.
func (t *pendingTable) getUnexpired(key uint64, now int64) *pendingEntry {
	w := t.get(key)
	if w != nil && now-w.addedAt > t.maxAge {
		t.remove(key)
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

// copyClientTo copies the client's address, and whether the client used a submission service or authenticated, from the
// tracked message w to the event e.
func (w *pendingEntry) copyClientTo(e *Event) {
	e.Source = w.source()
	e.Submission = w.submission
	e.loginOnMX = w.loginOnMX
}
