package notify

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"
)

const (
	patience = 20 * time.Second // for one try
	// mailPatience is longer than go-smtp waits for an answer. A full mail server answers late, and who goes before it has taken the
	// message sends it twice (RFC 5321, section 4.5.3.2.6).
	mailPatience = 20 * time.Minute
	firstRetry   = time.Minute // doubles with each try
	lastRetry    = time.Hour
	keepTrying   = 3 * day // a message that is older is given up
	maxWaiting   = 100     // messages of one way
	maxCalls     = 10_000  // of a hook: each is about something else, such as an account to lock
	maxProblems  = 300     // characters of an error
)

// final marks an error that the next try would have as well.
type final struct{ error }

func (f final) Unwrap() error { return f.error }

// outbox has the messages that wait for one way. The lock of the Notifier guards its fields.
type outbox struct {
	way     *Way
	waiting []*Message // the oldest first
	more    chan struct{}
	tries   int // of the oldest, since the last success
	next    time.Time

	sent, failed uint64
	problem      string // of the last try; empty if it went well
	since        time.Time
}

// State is how a way fares.
type State struct {
	Kind, To     string
	Sent, Failed uint64 // messages since the start; the failed ones were given up
	Waiting      int
	Problem      string // why the last try failed; empty if it did not
	Since, Next  time.Time
}

// States returns how the ways fare.
func (n *Notifier) States() (list []State) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, b := range n.boxes {
		list = append(list, State{b.way.Kind, b.way.To, b.sent, b.failed, len(b.waiting), b.problem, b.since, b.next})
	}
	return list
}

// addLocked adds a message. If too many wait, the oldest is given up.
func (b *outbox) addLocked(m *Message) {
	b.waiting = append(b.waiting, m)
	most := maxWaiting
	if b.way.hook {
		most = maxCalls
	}
	if len(b.waiting) > most {
		b.waiting = b.waiting[1:]
		b.failed++
	}
	b.wake()
}

// forgetLocked takes out what has not been delivered and is over: the message about the end says it all.
func (b *outbox) forgetLocked(event string, d *diary) {
	b.waiting = slices.DeleteFunc(b.waiting, func(m *Message) bool { return m.State == Begins && m.Event == event && !d.goesOn(m.ID) })
}

// deliver sends what waits in a box until ctx ends.
func (n *Notifier) deliver(ctx context.Context, b *outbox) {
	for {
		m, wait := n.first(b, time.Now())
		if wait > 0 {
			t := time.NewTimer(wait)
			select {
			case <-ctx.Done():
				t.Stop()
				return
			case <-b.more:
			case <-t.C:
			}
			t.Stop()
			continue
		}
		err := n.send(ctx, b, m)
		if ctx.Err() != nil && err != nil {
			return // it is tried again after the start
		}
		if n.tried(b, m, err, time.Now()); err == nil {
			n.o.Sent()
		}
	}
}

// send makes one delivery attempt. A message that causes a panic is discarded, so that it does not block the queue
// after the restart.
func (n *Notifier) send(ctx context.Context, b *outbox, m *Message) error {
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(b.way.patience, patience))
	defer cancel()
	returned := false
	defer func() {
		if !returned {
			n.tried(b, m, final{errors.New("internal error")}, time.Now())
		}
	}()
	_, err := b.way.send(ctx, m)
	returned = true
	return err
}

// first returns the message that is next, and how long to wait for its time. Without a message, that is until there may be one.
func (n *Notifier) first(b *outbox, now time.Time) (*Message, time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if len(b.waiting) == 0 {
		return nil, lastRetry
	}
	if b.next.Sub(now) > lastRetry { // the clock was set back
		b.next = now.Add(lastRetry)
	}
	return b.waiting[0], b.next.Sub(now)
}

// edit changes what waits. A hook is not called with something else than was meant: its message goes.
func (b *outbox) edit(edit func(string) string) {
	changes := func(arg string) bool { return edit(arg) != arg }
	b.waiting = slices.DeleteFunc(b.waiting, func(m *Message) bool { return slices.ContainsFunc(m.Args, changes) })
	for i, m := range b.waiting {
		changed := *m // it may be on its way now
		changed.Subject, changed.Lines = edit(m.Subject), make([]string, len(m.Lines))
		for j, line := range m.Lines {
			changed.Lines[j] = edit(line)
		}
		b.waiting[i] = &changed
	}
}

// worksLocked notes that the way works: what waits is sent at once.
func (b *outbox) worksLocked() {
	b.tries, b.next, b.problem, b.since = 0, time.Time{}, "", time.Time{}
	b.wake()
}

func (b *outbox) wake() {
	select {
	case b.more <- struct{}{}:
	default:
	}
}

// tried notes what came of a try.
func (n *Notifier) tried(b *outbox, m *Message, err error, now time.Time) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.dirty = true
	n.o.Stored()
	var last final
	done := true
	switch {
	case err == nil:
		b.sent++
		b.worksLocked()
	default:
		if b.problem == "" {
			b.since = now
		}
		b.problem = Clean(err.Error(), maxProblems)
		if done = b.way.hook || errors.As(err, &last) || now.Sub(m.Time) >= keepTrying; done {
			b.failed++
			b.tries, b.next = 0, time.Time{}
		} else {
			b.next = now.Add(min(firstRetry<<min(b.tries, 10), lastRetry))
			b.tries++
		}
		n.o.Log.Warn("a message was not delivered", "way", b.way.Kind, "to", b.way.To, "given_up", done, "error", b.problem)
	}
	if done && len(b.waiting) > 0 && b.waiting[0].ID == m.ID { // it is not there if too many waited
		b.waiting = b.waiting[1:]
	}
}
