package outcomes

import (
	"cmp"
	"math"
	"slices"
	"time"
)

// This file simulates the queue of a sending mail server. It keeps each message until the receiving server has accepted
// or rejected it, or until the message expires.

// A retrySchedule describes when a mail server retries, with its stock settings.
type retrySchedule struct {
	name        string
	lifetime    time.Duration
	runInterval time.Duration                         // time between two queue runs
	backoff     func(age time.Duration) time.Duration // time to the next attempt, given how long they have failed
	isPerHost   bool                                  // all messages wait for the retry time of an unreachable host
}

func (s *retrySchedule) String() string { return s.name }

var (
	postfixRetries   = &retrySchedule{"Postfix", 5 * day, 5 * time.Minute, postfixBackoff, false}
	eximRetries      = &retrySchedule{"Exim", 4 * day, 30 * time.Minute, eximBackoff, true}
	opensmtpdRetries = &retrySchedule{"OpenSMTPD", 4 * day, 5 * time.Minute, quadraticBackoff, false}
	mailgunRetries   = &retrySchedule{"Mailgun", 8 * time.Hour, 5 * time.Minute, mailgunBackoff, false}
	moxRetries       = &retrySchedule{"mox", 33 * time.Hour, time.Minute, doublingBackoff(450 * time.Second), false}
	kumoRetries      = &retrySchedule{"KumoMTA", 7 * day, 5 * time.Minute, doublingBackoff(20 * time.Minute), false}
	stalwartRetries  = &retrySchedule{"Stalwart", 3 * day, time.Minute, stalwartBackoff, false}

	// The pauses of SES are assumed.
	sesRetries = &retrySchedule{"SES", 14 * time.Hour, 5 * time.Minute, pauses(5, 10, 20, 40, 60), false}
)

var (
	mailgunBackoff  = pauses(10, 15, 30, 60, 120, 240)
	stalwartBackoff = pauses(2, 5, 10, 15, 30, 60, 120, 1440, 4320)
)

// doublingBackoff doubles the pause after each attempt.
func doublingBackoff(first time.Duration) func(time.Duration) time.Duration {
	return func(age time.Duration) time.Duration {
		next := first
		for next <= age {
			next = 2*next + first
		}
		return next - age
	}
}

func postfixBackoff(age time.Duration) time.Duration {
	return min(max(age, 300*time.Second), 4000*time.Second)
}

func eximBackoff(age time.Duration) time.Duration {
	switch {
	case age < 2*time.Hour:
		return 15 * time.Minute
	case age < 16*time.Hour:
		return age / 2
	}
	return 6 * time.Hour
}

// quadraticBackoff makes attempt n at the age of 400 n² seconds.
func quadraticBackoff(age time.Duration) time.Duration {
	n := math.Floor(math.Sqrt(age.Seconds()/400)) + 1
	return time.Duration(400*n*n)*time.Second - age
}

// pauses returns a backoff with the given minutes between the attempts. The last pause is repeated.
func pauses(minutes ...int) func(time.Duration) time.Duration {
	return func(age time.Duration) time.Duration {
		var next time.Duration
		for i := 0; next <= age; i++ {
			next += time.Duration(minutes[min(i, len(minutes)-1)]) * time.Minute
		}
		return next - age
	}
}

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

// A queue sends each message in its own session.
type queue struct {
	server     server
	pace       time.Duration  // time that a session takes
	defers     policy         // nil if the server defers nothing
	retries    *retrySchedule // those of Postfix if it is nil
	isShuffled bool           // a queue run takes the messages in any order, instead of the oldest first

	w                   *world
	messages            []*message
	downSince, nextDial time.Time
}

// start begins the queue runs.
func (q queue) start(w *world) *queue {
	q.w = w
	q.retries = cmp.Or(q.retries, postfixRetries)
	w.poll(q.retries.runInterval, q.runOnce)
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
		if isDeferred {
			isDeferred = q.tryOtherHost(s.node, m)
		}
		q.w.sleep(q.pace)
		if !isDeferred {
			return
		}
	}

	age := q.w.now.Sub(m.queued)
	if s != nil || !q.retries.isPerHost {
		m.nextTry = q.w.now.Add(q.retries.backoff(age))
	}
	if max(age, m.nextTry.Sub(m.queued)) <= q.retries.lifetime {
		q.messages = append(q.messages, m)
	}
}

// tryOtherHost offers a deferred message to a second MX host, if the site has one.
func (q *queue) tryOtherHost(first *node, m *message) (isDeferred bool) {
	for _, n := range q.w.mxHosts() {
		if n == first {
			continue
		}
		if s := q.w.connectAt(n, q.w.client, q.server); s != nil {
			isDeferred = q.transfer(s, m)
			s.quit()
			return isDeferred
		}
	}
	return true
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
	if q.retries.isPerHost {
		q.nextDial = w.now.Add(q.retries.backoff(w.now.Sub(q.downSince)))
	}
	return nil
}
