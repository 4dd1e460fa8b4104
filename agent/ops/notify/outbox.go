package notify

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/retry"
	"github.com/mxshield/mxshield/agent/lib/wake"
)

const (
	sendTimeout = 20 * time.Second // time limit for one delivery attempt
	// mailTimeout is the time limit for one attempt to deliver an email. It is longer than finalReplyTimeout,
	// because an overloaded server replies late, and disconnecting before its final reply causes duplicate delivery
	// (RFC 5321, section 4.5.3.2.6).
	mailTimeout = 20 * time.Minute

	minRetryInterval  = time.Minute // first retry delay; doubles after each failed attempt
	maxRetryInterval  = time.Hour
	maxMessageAge     = 3 * day // older messages are discarded after a failed attempt
	maxQueuedMessages = 100     // queue length limit for each channel

	// maxQueuedHookCalls limits the number of queued calls of one hook program. The limit is high because no call
	// should be lost: a call may lock a compromised account, for example.
	maxQueuedHookCalls = 10_000
	maxErrorLength     = 300 // length limit for error texts, in characters
)

// outbox is the message queue of one channel, such as one mail recipient. Notifier.mu guards its fields.
//
// Messages are delivered in order, by one deliverLoop per outbox. A message stays at the head of the queue while it is
// being sent. If the attempt fails, the whole queue waits for the retry. A message is discarded if the failure is
// permanent or the message is too old. If the channel is a hook, a message is one call of its program, and is never
// retried.
type outbox struct {
	channel *Channel
	queue   []*Message // undelivered messages, oldest first
	wakeup  wake.Signal
	backoff retry.Backoff // applies to the oldest message

	sentCount, discardedCount uint64
	lastError                 string // error of the last attempt; empty after a success
	failingSince              time.Time
}

// addLocked queues a message. If the queue is full, the oldest message of the most frequent event is discarded.
func (b *outbox) addLocked(m *Message) {
	b.queue = append(b.queue, m)

	limit := maxQueuedMessages
	if b.channel.isHook {
		limit = maxQueuedHookCalls
	}
	if len(b.queue) > limit {
		i := oldestOfMostFrequentEvent(b.queue)
		b.queue = slices.Delete(b.queue, i, i+1)
		b.discardedCount++
	}
	b.wakeup.Notify()
}

// oldestOfMostFrequentEvent returns the index of the message to discard, so that one event cannot displace the others.
func oldestOfMostFrequentEvent(queue []*Message) (index int) {
	counts := map[string]int{}
	for _, m := range queue {
		counts[m.Event]++
	}

	for i, m := range queue {
		if counts[m.Event] > counts[queue[index].Event] {
			index = i
		}
	}
	return index
}

// dropResolvedLocked removes the undelivered messages on a topic whose alerts have all resolved. The message that
// reports the resolution quotes the alerts, and replaces them.
func (b *outbox) dropResolvedLocked(topic string, alerts *alertLog) {
	b.queue = slices.DeleteFunc(b.queue, func(m *Message) bool {
		return m.State == StateBegins && m.Event == topic && !alerts.hasActiveAlerts(m.ID)
	})
}

// deliverLoop sends the messages in box until ctx is canceled.
func (n *Notifier) deliverLoop(ctx context.Context, box *outbox) {
	for {
		m, wait := n.nextMessage(box, time.Now())
		if wait > 0 {
			select {
			case <-ctx.Done():
				return
			case <-box.wakeup:
			case <-time.After(wait):
			}
			continue
		}

		// After a crash, an account must not be locked without an incident, because nothing would unlock it.
		if box.channel.Kind == accountHook {
			n.opts.AwaitSave()
		}

		response, err := n.send(ctx, box, m)
		if ctx.Err() != nil && err != nil {
			return // the message stays queued and is retried after the restart
		}

		if box.channel.isHook {
			n.opts.OnHookEnded(box.channel.Kind, m.Args, response, err)
		}
		n.recordAttempt(box, m, err, time.Now())
		if err == nil {
			n.opts.OnSent()
		}
	}
}

// nextMessage returns the oldest queued message and the time until it is due. If no message can be sent, it returns nil
// and the time to sleep before checking again.
func (n *Notifier) nextMessage(box *outbox, now time.Time) (*Message, time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()

	if len(box.queue) == 0 {
		return nil, maxRetryInterval
	}
	if n.hasEarlierAccountCallLocked(box) {
		return nil, hookOrderInterval
	}
	return box.queue[0], box.backoff.Remaining(now)
}

// send makes one delivery attempt. If that panics, the message is discarded, so that it cannot cause another panic when
// the delivery loop restarts.
func (n *Notifier) send(ctx context.Context, box *outbox, m *Message) (response string, err error) {
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(box.channel.timeout, sendTimeout))
	defer cancel()

	// The panic is not recovered here. It shows in that the call never returns.
	returned := false
	defer func() {
		if !returned {
			n.recordAttempt(box, m, retry.Permanent(errors.New("internal error")), time.Now())
		}
	}()
	response, err = box.channel.send(ctx, m)
	returned = true
	return response, err
}

// recordAttempt updates the outbox with the result of a delivery attempt.
func (n *Notifier) recordAttempt(box *outbox, m *Message, err error, now time.Time) {
	n.mu.Lock()
	defer n.mu.Unlock()

	n.dirty = true
	n.opts.ScheduleSave()

	if err == nil {
		box.sentCount++
		box.resetBackoffLocked()
		box.removeLocked(m)
		return
	}

	if box.lastError == "" {
		box.failingSince = now
	}
	box.lastError = Sanitize(err.Error(), maxErrorLength)

	// While the system clock appears to be wrong, TrustedNow differs from it. The message may have been dated by either
	// of the two, so it must be too old by both.
	isTooOld := min(now.Sub(m.Time), n.opts.TrustedNow(now).Sub(m.Time)) >= maxMessageAge
	givenUp := box.channel.isHook || retry.IsPermanent(err) || isTooOld
	if givenUp {
		box.discardedCount++
		box.backoff.Reset()
		box.removeLocked(m)
	} else {
		box.backoff.Fail(now)
	}
	n.opts.Log.Warn("notification or hook call failed",
		"channel", box.channel.Kind, "to", box.channel.To, "given_up", givenUp, "error", box.lastError)
}

// removeLocked removes m from the head of the queue. It does nothing if m was removed while it was being sent, for
// example because the queue overflowed.
func (b *outbox) removeLocked(m *Message) {
	if len(b.queue) > 0 && b.queue[0].ID == m.ID {
		b.queue = b.queue[1:]
	}
}

// resetBackoffLocked clears the error state of the channel, so that queued messages are sent immediately.
func (b *outbox) resetBackoffLocked() {
	b.backoff.Reset()
	b.lastError = ""
	b.failingSince = time.Time{}
	b.wakeup.Notify()
}

// redact applies edit to the queued messages. A hook call whose arguments would change is discarded, so that the hook
// never runs with altered arguments.
func (b *outbox) redact(edit func(string) string) {
	wouldChange := func(arg string) bool { return edit(arg) != arg }
	b.queue = slices.DeleteFunc(b.queue, func(m *Message) bool { return slices.ContainsFunc(m.Args, wouldChange) })

	for i, m := range b.queue {
		redacted := *m // copy m, because another goroutine may be sending it
		redacted.Subject = edit(m.Subject)
		redacted.Lines = make([]string, len(m.Lines))
		for j, line := range m.Lines {
			redacted.Lines[j] = edit(line)
		}
		b.queue[i] = &redacted
	}
}

// States returns the delivery status of each channel.
func (n *Notifier) States() (list []control.NotifyChannel) {
	n.mu.Lock()
	defer n.mu.Unlock()

	for _, box := range n.outboxes {
		list = append(list, control.NotifyChannel{
			Way:     box.channel.Kind,
			To:      box.channel.To,
			Sent:    box.sentCount,
			Failed:  box.discardedCount,
			Waiting: len(box.queue),
			Problem: box.lastError,
			Since:   box.failingSince,
			Next:    box.backoff.Next,
		})
	}
	return list
}
