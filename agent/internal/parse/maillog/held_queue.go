package maillog

import (
	"container/heap"
	"hash/maphash"
	"iter"
	"net/netip"
	"time"
)

// If one of the first two limits is exceeded, an event is released before its deadline.
const (
	maxHeldEvents    = 4096
	maxHeldPerBucket = 256 // bounds the work for each line; allows for an office whose clients all log in at once
	maxHeldLineLen   = 2048
	heldBuckets      = 1024
)

// A heldEvent is an event whose release depends on later lines.
type heldEvent struct {
	event        Event
	line         []byte    // copy of the event's line
	loginBuf     []byte    // storage for event.Login
	deadline     time.Time // by the timestamps of the log
	readDeadline time.Time // by the reference times of the lines
	confirmed    bool      // the event is due, and later lines no longer affect it
	heldFacts

	sequence  uint64 // order of arrival
	heapIndex int
	next      *heldEvent // in the bucket or the free list
}

// heldFacts is what later lines are compared with.
type heldFacts struct {
	reason    holdReason
	session   uint64 // 0 if unknown
	name      nameKey
	mechanism uint64 // hash of the SASL mechanism; 0 if unknown
	report    loginReport
	// smtpdSession is the session in which smtpd has probably taken over a pregreeting client from postscreen.
	smtpdSession uint64
}

// A holdReason is the reason why an event is held.
type holdReason uint8

const (
	heldInOrder          holdReason = iota // it is confirmed, but must follow the events that it has confirmed
	heldBackendFailure                     // a password database rejected the login
	heldChallengeFailure                   // the server rejected a login with a mechanism that sends no password
	heldUserFailure                        // the server rejected a login of a user who has recently logged in from the address
	heldGreeting                           // see stepEarlyGreeting
	heldWizardGreeting                     // see stepWizardGreeting
)

// A heldQueue stores held events in the order of their release, and finds them by client. It reuses the memory of
// removed events.
type heldQueue struct {
	byDeadline heldHeap
	buckets    []*heldEvent // lists in order of arrival, by the hash of the client; allocated on first use
	seed       maphash.Seed
	free       *heldEvent
	added      uint64
}

func (q *heldQueue) isEmpty() bool { return len(q.byDeadline) == 0 }

// first returns the event to release next, or nil.
func (q *heldQueue) first() *heldEvent {
	if q.isEmpty() {
		return nil
	}
	return q.byDeadline[0]
}

func (q *heldQueue) bucket(client netip.Addr) **heldEvent {
	if q.buckets == nil {
		q.seed = maphash.MakeSeed()
		q.buckets = make([]*heldEvent, heldBuckets)
	}
	b := client.As16()
	return &q.buckets[maphash.Bytes(q.seed, b[:])%heldBuckets]
}

// add stores copies of an event and its line.
func (q *heldQueue) add(e *Event, line []byte, deadline, readDeadline time.Time) *heldEvent {
	w := q.free
	if w == nil {
		w = new(heldEvent)
	}
	q.free = w.next
	q.added++
	*w = heldEvent{
		event:        *e,
		line:         append(w.line[:0], line[:min(len(line), maxHeldLineLen)]...),
		loginBuf:     append(w.loginBuf[:0], e.Login...),
		deadline:     deadline,
		readDeadline: readDeadline,
		sequence:     q.added,
	}
	if e.Login != nil {
		w.event.Login = w.loginBuf
	}
	head := q.bucket(e.Source)
	link, n := head, 0
	for *link != nil {
		link = &(*link).next
		n++
	}
	*link = w
	switch {
	case n >= maxHeldPerBucket:
		q.confirm(*head, e.Time)
	case len(q.byDeadline) >= maxHeldEvents:
		q.confirm(q.first(), e.Time)
	}
	heap.Push(&q.byDeadline, w)
	return w
}

// remove removes w, whose contents remain valid until the next add.
func (q *heldQueue) remove(w *heldEvent) {
	heap.Remove(&q.byDeadline, w.heapIndex)
	link := q.bucket(w.event.Source)
	for *link != w {
		link = &(*link).next
	}
	*link = w.next
	w.next = q.free
	q.free = w
}

// confirm makes w due at the given time.
func (q *heldQueue) confirm(w *heldEvent, at time.Time) {
	w.confirmed = true
	w.deadline = at
	heap.Fix(&q.byDeadline, w.heapIndex)
}

// postpone gives w the deadlines of a later event.
func (q *heldQueue) postpone(w, later *heldEvent) {
	w.deadline, w.readDeadline = later.deadline, later.readDeadline
	heap.Fix(&q.byDeadline, w.heapIndex)
}

// undecided yields the events of a client that are not confirmed, oldest first. The caller may remove or confirm the
// yielded event.
func (q *heldQueue) undecided(client netip.Addr) iter.Seq[*heldEvent] {
	return func(yield func(*heldEvent) bool) {
		if q.isEmpty() {
			return
		}
		for w := *q.bucket(client); w != nil; {
			next := w.next
			if w.event.Source == client && !w.confirmed && !yield(w) {
				return
			}
			w = next
		}
	}
}

// heldHeap implements heap.Interface. Confirmed events come first, and events that are due together keep their order.
type heldHeap []*heldEvent

func (h heldHeap) Len() int { return len(h) }

func (h heldHeap) Less(i, j int) bool {
	a, b := h[i], h[j]
	switch {
	case a.confirmed != b.confirmed:
		return a.confirmed
	case a.confirmed || a.deadline.Equal(b.deadline):
		return a.sequence < b.sequence
	}
	return a.deadline.Before(b.deadline)
}

func (h heldHeap) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].heapIndex, h[j].heapIndex = i, j
}

func (h *heldHeap) Push(x any) {
	w := x.(*heldEvent)
	w.heapIndex = len(*h)
	*h = append(*h, w)
}

func (h *heldHeap) Pop() any {
	last := len(*h) - 1
	w := (*h)[last]
	*h = (*h)[:last]
	return w
}
