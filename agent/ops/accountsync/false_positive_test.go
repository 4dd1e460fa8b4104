package accountsync_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/ops/accountsync"
)

// submitMailing submits the owner's message to each member of a list. One in five will bounce.
func (n *node) submitMailing(list string, members int) (queued []message) {
	for i := range members {
		m := n.submit(n.now(), anna, ownersClient, fmt.Sprintf("%s%d@example.net", list, i))
		m.bounces = i%5 == 0
		queued = append(queued, m)
	}
	return queued
}

// The operator confirms a mailing as the owner's. It must join the baseline whole, even if the node reads a part of it
// after the clear. A thief's mail must still lock the account, and must not join the baseline after `--fixed`.
func TestMailBeforeClearJoinsBaselineOnlyIfOwnerSentIt(t *testing.T) {
	t.Parallel()
	const members = 1000

	timings := []struct {
		name string
		run  func(s *site, mx2 *node, mailing []message, clear func())
	}{
		{"delivered before the clear", func(s *site, mx2 *node, mailing []message, clear func()) {
			mx2.deliver(mailing)
			s.settle()
			clear()
		}},
		{"partly queued at the clear", func(s *site, mx2 *node, mailing []message, clear func()) {
			mx2.deliver(mailing[:members/10])
			s.settle()
			clear()
			mx2.deliver(mailing[members/10:])
		}},
		{"read before the clear is known", func(_ *site, mx2 *node, mailing []message, clear func()) {
			mx2.stop()
			mx2.deliver(mailing)
			clear()
			mx2.start()
			mx2.readLog()
		}},
		{"read after the clear is known", func(s *site, mx2 *node, mailing []message, clear func()) {
			mx2.stop()
			clear()
			mx2.start()
			s.settle()
			s.advance(time.Minute)
			mx2.deliver(mailing)
		}},
	}

	for _, timing := range timings {
		for _, tt := range []struct {
			name       string
			verdict    accountsync.Verdict
			next       func(mx2 *node)
			wantLocked []string
		}{
			{"same list", falsePositive, func(n *node) { n.deliver(n.submitMailing("member", members)) }, nil},
			{"other list", falsePositive, func(n *node) { n.deliver(n.submitMailing("guest", members)) }, nil},
			{"theft", falsePositive, func(n *node) { n.deliver(n.submitSpam(anna, members)) }, []string{"mx1", "mx2"}},
			{"fixed", fixed, func(n *node) { n.deliver(n.submitMailing("guest", members)) }, []string{"mx1", "mx2"}},
		} {
			t.Run(timing.name+"/"+tt.name, func(t *testing.T) {
				runSite(t, twoNodes, func(_ *testing.T, s *site) {
					mx1, mx2 := s.nodes[0], s.nodes[1]
					mx2.learnUsualMail(ownersClient, anna)

					timing.run(s, mx2, mx2.submitMailing("member", members), func() {
						mx1.lock(anna)
						s.settle()
						s.advance(time.Minute)
						mx1.clear(anna, tt.verdict)
						s.settle()
						s.advance(time.Minute)
					})
					s.settle()
					s.advance(2 * time.Hour)
					s.wantLocked(anna)

					tt.next(mx2)
					s.settle()
					s.wantLocked(anna, tt.wantLocked...)
				})
			})
		}
	}
}

// The retries of a greylisted mailing all succeed. They must not replace its rate of failures in the baseline.
func TestRetriesAfterFalsePositiveKeepRateOfFailures(t *testing.T) {
	t.Parallel()
	runSite(t, twoNodes, func(_ *testing.T, s *site) {
		mx1 := s.nodes[0]
		mx1.learnUsualMail(ownersClient, anna)
		sendGreylisted := func(list string) (deferred []message) {
			for _, m := range mx1.submitMailing(list, 1000) {
				if m.bounces {
					mx1.deliverAt(mx1.now(), m)
				} else {
					mx1.deferDelivery(m)
					deferred = append(deferred, m)
				}
			}
			s.settle()
			return deferred
		}

		deferred := sendGreylisted("member")
		s.wantLocked(anna, "mx1", "mx2")
		mx1.clear(anna, falsePositive)
		s.advance(10 * time.Minute)
		mx1.deliver(deferred)
		s.advance(2 * time.Hour)

		sendGreylisted("guest")
		s.wantLocked(anna)
	})
}

func TestFalsePositiveDoesNotAdoptEarlierTheft(t *testing.T) {
	t.Parallel()
	runClearWhileAgentIsDown(t, func(s *site, mx2 *node, _ []message) {
		const messages = 1000
		mx1 := s.nodes[0]
		mx2.deliver(mx2.submitSpam(anna, messages, ownersClient))
		for _, verdict := range []accountsync.Verdict{fixed, falsePositive} {
			mx1.lock(anna)
			s.advance(time.Minute)
			mx1.clear(anna, verdict)
			s.advance(2 * day)
		}

		// The agent learns of the last clear before it reads the theft.
		mx2.start()
		mx2.sync.AskPeersAndApply(s.t.Context())
		s.settle()
		s.wantLocked(anna)

		mx2.deliver(mx2.submitSpam(anna, messages, ownersClient))
		s.settle()
		s.wantLocked(anna, "mx1", "mx2")
	})
}

// A server that greylists before it checks the recipient reports an unknown user only at the retry.
func TestFalsePositiveAdoptsFailuresOfRetries(t *testing.T) {
	t.Parallel()
	runSite(t, twoNodes, func(_ *testing.T, s *site) {
		mx1 := s.nodes[0]
		mx1.learnUsualMail(ownersClient, anna)
		sendGreylisted := func() (deferred []message) {
			for i, m := range mx1.submitMailing("member", 1000) {
				isGreylisted := i*37%101 < 90 // about nine in ten, whether or not they will bounce
				if isGreylisted {
					mx1.deferDelivery(m)
					deferred = append(deferred, m)
				} else {
					mx1.deliverAt(mx1.now(), m)
				}
			}
			s.settle()
			return deferred
		}

		deferred := sendGreylisted()
		s.advance(5 * time.Minute)
		s.wantLocked(anna, "mx1", "mx2")
		mx1.clear(anna, falsePositive)
		s.advance(5 * time.Minute)
		mx1.deliver(deferred)
		s.advance(2 * time.Hour)
		s.wantLocked(anna)

		deferred = sendGreylisted()
		s.advance(10 * time.Minute)
		mx1.deliver(deferred)
		s.settle()
		s.wantLocked(anna)
	})
}
