package accountsync_test

import (
	"fmt"
	"slices"
	"testing"
	"time"
)

// Mail that was submitted before a clear is no new evidence. Each case also sends the same mail after the clear, which
// must lock the account again.
func TestQueuedSpamDoesNotLockAgain(t *testing.T) {
	t.Parallel()
	const webmailServer = "198.18.200.80"

	for _, tt := range []struct {
		name    string
		clients []string
		deliver func(n *node, queued []message)
	}{
		{name: "direct", deliver: (*node).deliver},
		{name: "content filter", deliver: func(n *node, queued []message) { n.deliver(n.filter(queued)) }},
		{
			name: "content filter and restart",
			deliver: func(n *node, queued []message) {
				reinjected := n.filter(queued)
				n.readLog()
				n.restart()
				n.deliver(reinjected)
			},
		},
		{
			name:    "webmail login of the owner",
			clients: []string{webmailServer},
			deliver: func(n *node, queued []message) {
				n.deliver([]message{n.submit(n.now(), anna, webmailServer, "friend1@example.net")})
				n.deliver(queued)
			},
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			runSite(t, []nodeConfig{{}, {clockAhead: time.Minute}}, func(t *testing.T, s *site) {
				mx1, mx2 := s.nodes[0], s.nodes[1]
				mx2.learnUsualMail(ownersClient, anna)
				queued := mx2.submitSpam(anna, 4*spamMessages, tt.clients...)
				mx2.deliver(queued[:2*spamMessages])
				s.settle()
				s.wantLocked(anna, "mx1", "mx2")

				// The clock of mx1 is behind, so its clear appears to be older than the mail.
				mx1.clear(anna, fixed)
				s.settle()
				s.advance(10 * time.Minute)
				tt.deliver(mx2, queued[2*spamMessages:])
				s.settle()
				for _, n := range s.nodes {
					n.wantHookCalls("lock "+anna, "unlock "+anna)
				}

				tt.deliver(mx2, mx2.submitSpam(anna, 2*spamMessages, tt.clients...))
				s.settle()
				s.wantLocked(anna, "mx1", "mx2")
			})
		})
	}
}

// runClearWhileAgentIsDown runs a test after mx2 has accepted spam while its agent was down, and an operator has locked
// and cleared the account on mx1. The spam is still in the queue.
func runClearWhileAgentIsDown(t *testing.T, test func(s *site, mx2 *node, queued []message)) {
	t.Helper()
	runSite(t, twoNodes, func(_ *testing.T, s *site) {
		mx1, mx2 := s.nodes[0], s.nodes[1]
		mx2.learnUsualMail(ownersClient, anna)
		mx2.stop()
		queued := mx2.submitSpam(anna, 2*spamMessages)

		mx1.lock(anna)
		s.settle()
		s.advance(time.Minute)
		mx1.clear(anna, fixed)
		s.advance(5 * time.Minute)
		test(s, mx2, queued)
	})
}

func TestSpamThatIsReadLateDoesNotLockAgain(t *testing.T) {
	t.Parallel()
	runClearWhileAgentIsDown(t, func(s *site, mx2 *node, queued []message) {
		// The agent reads the lines before it has reached a peer.
		mx2.deliver(queued)
		mx2.partition = 1
		mx2.start()
		for range 10 {
			mx2.work()
			time.Sleep(time.Second)
		}

		mx2.partition = 0
		s.settle()
		s.advance(time.Minute)
		s.nodes[0].wantHookCalls("lock "+anna, "unlock "+anna)
		mx2.wantHookCalls()

		mx2.sendSpam(anna)
		s.settle()
		s.wantLocked(anna, "mx1", "mx2")
	})
}

func TestSecondTheftThatIsReadLateLocks(t *testing.T) {
	t.Parallel()
	runClearWhileAgentIsDown(t, func(s *site, mx2 *node, _ []message) {
		mx2.sendSpam(anna)
		s.advance(time.Minute)

		mx2.start()
		mx2.readLog()
		s.settle()
		s.wantLocked(anna, "mx1", "mx2")
	})
}

// The agent reads the first theft, and the mail after the clear, before it learns of that clear.
func TestMailAfterMissedClearIsJudgedAlone(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		name       string
		firstTheft int // number of further messages
		afterClear func(n *node)
		wantLocked []string
	}{
		{"second theft", 0, func(n *node) { n.sendSpam(anna) }, []string{"mx1", "mx2"}},
		{"more mail than is held", 10_000, func(n *node) { n.sendSpam(anna) }, []string{"mx1", "mx2"}},
		{"owner", 0, func(n *node) {
			for i := range 8 {
				n.deliverAt(n.now(), n.submit(n.now(), anna, ownersClient, fmt.Sprintf("friend%d@example.net", i)))
			}
		}, nil},
	} {
		t.Run(tt.name, func(t *testing.T) {
			runClearWhileAgentIsDown(t, func(s *site, mx2 *node, queued []message) {
				for range tt.firstTheft {
					beforeClear := mx2.now().Add(-6 * time.Minute)
					queued = append(queued, mx2.submit(beforeClear, anna, "198.18.100.9", "r1@example.net"))
				}
				mx2.deliver(queued)
				tt.afterClear(mx2)
				s.advance(time.Hour)

				mx2.start()
				mx2.readLog()
				s.settle()
				s.advance(time.Minute)
				s.wantLocked(anna, tt.wantLocked...)
			})
		})
	}
}

func TestTheftThatIsReadLateHasAllQueueIDs(t *testing.T) {
	t.Parallel()
	runSite(t, twoNodes, func(t *testing.T, s *site) {
		mx2 := s.nodes[1]
		mx2.learnUsualMail(ownersClient, anna)
		mx2.stop()
		spam := mx2.submitSpam(anna, 2*spamMessages)
		mx2.deliver(spam)
		s.advance(time.Hour)

		mx2.start()
		s.settle()
		s.wantLocked(anna, "mx1", "mx2")
		last := spam[len(spam)-1].queueID
		if incident := mx2.incident(anna); incident == nil || !slices.Contains(incident.Queue, last) {
			t.Errorf("incident = %+v, want one with the queue ID %s", incident, last)
		}
	})
}

// The score of a theft must decay only once for the time since then.
func TestTheftBeforeFirstStartLocks(t *testing.T) {
	t.Parallel()
	runSite(t, twoNodes, func(t *testing.T, s *site) {
		mx2 := s.nodes[1]
		mx2.learnUsualMail(ownersClient, anna)
		mx2.stop()
		mx2.sendSpam(anna)
		s.advance(2 * day)

		mx2.firstStart = mx2.now()
		mx2.start()
		s.settle()
		s.advance(time.Minute)
		s.wantLocked(anna, "mx1", "mx2")
	})
}

func TestNodeThatReachesNobodyLocksUntilItLearnsOfClear(t *testing.T) {
	t.Parallel()
	runClearWhileAgentIsDown(t, func(s *site, mx2 *node, queued []message) {
		mx2.deliver(queued)
		mx2.partition = 1
		mx2.start()
		s.settle()
		s.wantLocked(anna, "mx2")

		mx2.partition = 0
		s.settle()
		for _, n := range s.nodes {
			n.wantHookCalls("lock "+anna, "unlock "+anna)
		}
	})
}
