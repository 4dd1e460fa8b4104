package outcomes

import (
	"cmp"
	"slices"
	"time"
)

// This file simulates the queue of a sending mail server. It keeps each message until the receiving server has accepted
// or rejected it, or until the message expires.

const queueLifetime = 5 * day

// A message has one recipient.
type message struct {
	sender, recipient string
	reject            rejection // nil for good mail

	queued, nextTry time.Time
	firstTry        time.Time // when it first reached the server
	followsDelivery bool      // its client had delivered good mail when it was queued
}

// A rejection logs that the server does not take a message, and reports whether that is only a deferral.
type rejection func(s *session, recipient string) (isDeferred bool)

// A policy logs the server's deferral of a message, and reports whether it has deferred it.
type policy func(s *session, m *message) bool

// A queue sends each message in its own session. It retries with the stock settings of Postfix, which has a retry time
// for each message, or of Exim, which has one for a host that it cannot reach.
type queue struct {
	server     server
	pace       time.Duration // time that a session takes
	defers     policy        // nil if the server defers nothing
	isExim     bool
	isShuffled bool // a queue run takes the messages in any order, instead of the oldest first

	w                   *world
	messages            []*message
	downSince, nextDial time.Time
}

// start begins the queue runs.
func (q queue) start(w *world) *queue {
	q.w = w
	interval := 5 * time.Minute
	if q.isExim {
		interval = 30 * time.Minute
	}
	w.poll(interval, q.runOnce)
	return &q
}

// send makes the first attempt for a new message.
func (q *queue) send(m message) {
	m.queued = q.w.now
	m.followsDelivery = q.w.hasDelivered
	if m.reject == nil {
		q.countExpired(&m, 1) // until it is delivered
	}
	q.try(&m)
}

func (q *queue) countExpired(m *message, n int) {
	q.w.result.Expired += n
	if m.followsDelivery {
		q.w.result.expiredAfterDelivery += n
	}
}

func (q *queue) runOnce() {
	var due []*message
	q.messages = slices.DeleteFunc(q.messages, func(m *message) bool {
		isDue := !m.nextTry.After(q.w.now)
		if isDue {
			due = append(due, m)
		}
		return isDue
	})

	if q.isShuffled {
		q.w.rand.Shuffle(len(due), func(i, j int) { due[i], due[j] = due[j], due[i] })
	}
	for _, m := range due {
		q.try(m)
	}
}

// try makes one attempt, and keeps the message if it needs another.
func (q *queue) try(m *message) {
	s := q.dial()
	if s != nil {
		isDeferred := q.transfer(s, m)
		s.quit()
		q.w.sleep(q.pace)
		if !isDeferred {
			return
		}
	}

	age := q.w.now.Sub(m.queued)
	if s != nil || !q.isExim {
		m.nextTry = q.w.now.Add(q.backoff(age))
	}
	if age < queueLifetime {
		q.messages = append(q.messages, m)
	}
}

func (q *queue) transfer(s *session, m *message) (isDeferred bool) {
	w := q.w
	s.sender = cmp.Or(m.sender, s.sender)
	m.firstTry = cmp.Or(m.firstTry, w.now)
	if q.defers != nil && q.defers(s, m) {
		return true
	}
	if m.reject != nil {
		return m.reject(s, m.recipient)
	}

	s.accept(m.recipient)
	q.countExpired(m, -1)
	w.result.HoursWaited = max(w.result.HoursWaited, w.now.Sub(m.queued).Hours())
	return false
}

// dial opens a session. After a failure, it returns nil until the server's retry time.
func (q *queue) dial() *session {
	w := q.w
	if w.now.Before(q.nextDial) {
		return nil
	}

	for range 2 {
		if s := w.connect(w.client, q.server); s != nil {
			q.downSince = time.Time{}
			return s
		}
		w.sleep(3 * time.Second) // TCP retransmits the SYN
	}

	q.downSince = cmp.Or(q.downSince, w.now)
	q.nextDial = w.now.Add(290 * time.Second) // just before Postfix's next queue run
	if q.isExim {
		q.nextDial = w.now.Add(q.backoff(w.now.Sub(q.downSince)))
	}
	return nil
}

// backoff returns the time to the next attempt, given how long the attempts have failed.
func (q *queue) backoff(age time.Duration) time.Duration {
	switch {
	case !q.isExim:
		return min(max(age, 300*time.Second), 4000*time.Second)
	case age < 2*time.Hour:
		return 15 * time.Minute
	case age < 16*time.Hour:
		return age / 2
	}
	return 6 * time.Hour
}
