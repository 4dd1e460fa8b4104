package maillog

// senderNameTable maps hashes to the names of recent local senders, because delivery lines do not contain the names. It
// is a hash table that grows up to maxSenderNames. After that, a new name evicts an older one, and the undelivered
// messages of the evicted sender are reported without a name.
type senderNameTable struct {
	slots []senderName
}

type senderName struct {
	hash uint32 // hash of the sender's name; 0 marks a free slot
	text []byte
}

const (
	maxSenderNames     = 1 << 16
	initialSenderSlots = 64
	maxSenderProbes    = 8 // hash table slots that are searched for a name
)

// put stores a name under its hash. It allocates only for a new name.
func (t *senderNameTable) put(hash uint32, name []byte) {
	if hash == 0 || len(name) > maxLoginLen {
		return
	}
	if t.slots == nil {
		t.slots = make([]senderName, initialSenderSlots)
	}
	w := t.findSlot(hash)
	for w.hash != 0 && w.hash != hash && len(t.slots) < maxSenderNames {
		t.grow()
		w = t.findSlot(hash)
	}
	if w.hash != hash || string(w.text) != string(name) {
		w.hash, w.text = hash, append(w.text[:0], name...)
	}
}

// findSlot returns the slot that holds hash, or else a free slot, or else a slot to evict.
func (t *senderNameTable) findSlot(hash uint32) *senderName {
	mask := len(t.slots) - 1
	first := &t.slots[int(hash)&mask]
	for i := range maxSenderProbes {
		w := &t.slots[(int(hash)+i)&mask]
		if w.hash == hash {
			return w
		}
		if w.hash == 0 && first.hash != 0 {
			first = w
		}
	}
	return first
}

func (t *senderNameTable) grow() {
	old := t.slots
	t.slots = make([]senderName, 2*len(old))
	for _, w := range old {
		if w.hash != 0 {
			*t.findSlot(w.hash) = w
		}
	}
}

// lookup returns the name for hash, or nil if it is unknown. The result is valid until the next put.
func (t *senderNameTable) lookup(hash uint32) []byte {
	if hash == 0 || t.slots == nil {
		return nil
	}
	if w := t.findSlot(hash); w.hash == hash {
		return w.text
	}
	return nil
}
