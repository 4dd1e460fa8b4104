package history

import (
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// sendAndBounce records messages that are accepted, deferred, and bounce after the given time.
func (h *host) sendAndBounce(messages int, wait time.Duration) {
	for range messages {
		h.observe(maillog.Event{Kind: maillog.Delivered})
		deferral := maillog.Event{Kind: maillog.Recipient, Source: client, Time: h.now, Pending: 1}
		h.Observe(&deferral, h.now, h.now, new(score.Verdict))
	}

	h.now = h.now.Add(wait)
	for range messages {
		h.observe(maillog.Event{
			Kind:            maillog.Other,
			RevokesDelivery: true,
			Pending:         -1,
			QueuedSeconds:   uint32(wait.Seconds()),
		})
	}
}

func TestBouncedMailLeavesNoCredit(t *testing.T) {
	for _, messages := range []int{1, 3, 10, 100} {
		for _, wait := range []time.Duration{0, time.Hour, day, 4 * day} {
			h := newHost()
			h.sendAndBounce(messages, wait)

			s := h.Standing(client, h.now)
			if s.HasDelivered() || s.Evidence.Score > 10 {
				t.Errorf("%d bounces after %v: HasDelivered() = %t with %.1f points, want false with at most 10",
					messages, wait, s.HasDelivered(), s.Evidence.Score)
			}
		}
	}
}

func TestBounceKeepsDayOfDeliveredMail(t *testing.T) {
	h := newHost()
	for range 2 {
		h.now = h.now.Add(day)
		h.observe(maillog.Event{Kind: maillog.Delivered})
		h.observe(maillog.Event{Kind: maillog.Recipient})
		h.sendAndBounce(1, 0)
	}

	if a := h.Activity(client, h.now); !a.IsRegularSender() || !a.HasAcceptedMail() {
		t.Errorf("the activity is %+v, want a regular sender with credit", a)
	}
}

func TestLateBounceKeepsEarlierDayOfDeliveredMail(t *testing.T) {
	h := newHost()
	for range 2 {
		h.observe(maillog.Event{Kind: maillog.Delivered}) // it stays in the queue
		h.observe(maillog.Event{Kind: maillog.Delivered})
		h.observe(maillog.Event{Kind: maillog.Recipient})
		h.now = h.now.Add(day)
	}

	for _, wait := range []time.Duration{2 * day, day} {
		h.observe(maillog.Event{
			Kind:            maillog.UnknownRecipient,
			RevokesDelivery: true,
			QueuedSeconds:   uint32(wait.Seconds()),
		})
	}
	if a := h.Activity(client, h.now); !a.IsRegularSender() {
		t.Errorf("the activity is %+v, want a regular sender", a)
	}
}
