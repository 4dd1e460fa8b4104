package maillog

import (
	"encoding/binary"
	"net/netip"
)

// pending remembers clients by a key, such as a queue id, until a later line of the same message or session needs them.
// It is a ring in the order of arrival, with an index. It grows with what waits, up to max. From there on a new entry
// takes the place of the oldest.
type pending struct {
	max   int
	ring  []waiting // made at the first use
	index []uint32  // ring position + 1, open addressing, 0 is free
	head  int       // where the next one goes
	live  int       // how many there are
	age   int64     // seconds
	last  int64     // the newest time seen, seconds since 1970
}

// firstRing is the length of the ring at first. So a quiet server's fits into the processor's cache.
const firstRing = 256

type waiting struct {
	key        uint64 // 0 is free
	addr       [16]byte
	at         int64 // seconds since 1970
	submission bool  // came in on a submission service, or after a login; of sendmail.refused: one of the recipients is a trap
	loginOnMX  bool  // see Event.loginOnMX; it is not saved
	// What is known of a message beside its client:
	noTraps bool       // no trap counts: its client logged in, or its sender answers other mail
	single  bool       // it has one recipient
	from    WriterKind // how it came in, if it is ours
	tool    uint16     // with which it was written, see Outgoing.Tool
	writer  uint32     // which of our own users wrote it, see transit.noteWriter; 0: none
}

func (t *pending) init(n int, age int64) { t.max, t.age = n, max(1, age) }

// size makes the ring n long. If it is already, size only moves the entries together.
func (t *pending) size(n int) {
	old, from := t.ring, t.head
	if n != len(old) {
		slots := 4
		for slots < 2*n {
			slots *= 2
		}
		t.ring, t.index, t.head = make([]waiting, n), make([]uint32, slots), 0
	} else {
		clear(t.index)
	}
	for i := range old {
		w := old[(from+i)%len(old)]
		if w.key == 0 {
			continue
		}
		old[(from+i)%len(old)] = waiting{}
		t.ring[t.head] = w
		slot, _ := t.find(w.key)
		t.index[slot] = uint32(t.head + 1)
		t.next()
	}
}

func (t *pending) next() {
	if t.head++; t.head == len(t.ring) {
		t.head = 0
	}
}

func (t *pending) find(key uint64) (slot int, ok bool) {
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

// add remembers a client by its key. The entry is valid until the next call.
func (t *pending) add(key uint64, a netip.Addr, at int64, sub bool) *waiting {
	if t.index == nil {
		t.size(min(t.max, firstRing))
	}
	t.last = max(t.last, at)
	slot, moved := t.find(key)
	if moved { // the queue id is used again: the old message never came
		t.drop(slot)
	}
	if t.ring[t.head].key != 0 { // the oldest still waits
		moved = true
		// At least half of the ring is free after this, so it does not happen often.
		switch {
		case t.live <= len(t.ring)/2:
			t.size(len(t.ring))
		case len(t.ring) < t.max:
			t.size(min(t.max, 2*len(t.ring)))
		}
	}
	w := &t.ring[t.head]
	if w.key != 0 {
		i, _ := t.find(w.key)
		t.drop(i)
	}
	*w = waiting{key: key, addr: a.As16(), at: at, submission: sub}
	if moved {
		slot, _ = t.find(key)
	}
	t.index[slot] = uint32(t.head + 1)
	t.live++
	t.next()
	return w
}

// entry is what is known under a key, nil if nothing is. It is valid until the next add.
func (t *pending) entry(key uint64) *waiting {
	if i, ok := t.find(key); ok {
		return &t.ring[t.index[i]-1]
	}
	return nil
}

func (t *pending) remove(key uint64) {
	if i, ok := t.find(key); ok {
		t.drop(i)
	}
}

func (t *pending) take(key uint64, now int64) (w waiting, ok bool) {
	i, ok := t.find(key)
	if !ok {
		return w, false
	}
	w = t.ring[t.index[i]-1]
	t.drop(i)
	return w, now-w.at <= t.age
}

// look is like take, but leaves the entry there.
func (t *pending) look(key uint64, now int64) *waiting {
	i, ok := t.find(key)
	if !ok {
		return nil
	}
	w := &t.ring[t.index[i]-1]
	if now-w.at > t.age {
		t.drop(i)
		return nil
	}
	return w
}

// Some tables hold numbers in place of the address: addNumber one and a hash, addNumbers two.

// number is the first number.
func (w *waiting) number() int { return int(binary.LittleEndian.Uint32(w.addr[:])) }

// who is the hash beside a number.
func (w *waiting) who() uint64 { return binary.LittleEndian.Uint64(w.addr[8:]) }

func (t *pending) addNumber(key uint64, n int, who uint64, trap bool, at int64) {
	var a [16]byte
	binary.LittleEndian.PutUint32(a[:], uint32(min(n, 1e6)))
	a[4] = 1 // so that the address is never 0
	binary.LittleEndian.PutUint64(a[8:], who)
	t.add(key, netip.AddrFrom16(a), at, trap)
}

func (t *pending) addNumbers(key uint64, n int, m uint32, at int64) {
	var w waiting
	w.setNumbers(n, m)
	t.add(key, netip.AddrFrom16(w.addr), at, false)
}

func (w *waiting) numbers() (int, uint32) {
	return w.number(), binary.LittleEndian.Uint32(w.addr[4:])
}

func (w *waiting) setNumbers(n int, m uint32) {
	binary.LittleEndian.PutUint32(w.addr[:], uint32(min(n, 1e6)))
	binary.LittleEndian.PutUint32(w.addr[4:], m)
}

func (w *waiting) source() netip.Addr { return netip.AddrFrom16(w.addr).Unmap() }

// drop frees slot i of the index and its entry. Later slots of the same run move up.
func (t *pending) drop(i int) {
	t.ring[t.index[i]-1] = waiting{}
	t.live--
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

// fill sets the client and the service of an event that is about the message w.
func (w *waiting) fill(e *Event) {
	e.Source, e.Submission, e.loginOnMX = w.source(), w.submission, w.loginOnMX
}
