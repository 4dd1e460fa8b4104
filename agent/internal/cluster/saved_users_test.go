package cluster_test

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/internal/daemon/agenttest"
)

// An office logs in to mx1. Its failed logins reach mx2 after two restarts, while mx2 has no contact with mx1.
func TestUserCountsOfPeersSurviveRestarts(t *testing.T) {
	for _, tt := range []struct {
		name        string
		pause       time.Duration // before each restart
		suspend     bool
		wantBlocked bool
	}{
		{name: "recent counts", pause: time.Hour},
		{name: "expired counts", pause: 64 * time.Hour, wantBlocked: true},
		{name: "suspended peer", suspend: true, wantBlocked: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			time.Sleep(time.Until(time.Date(2027, 1, 4, 9, 0, 0, 0, time.UTC))) // sets the simulated clock
			pair := newSimulatedPair(t)
			pair[0].ProcessLog(session{Action: "login", Names: []int{1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12}}.log(0))
			exchange(pair)
			node := pair[1].Agent
			node.Commit(t)
			if tt.suspend {
				pair[1].replica.Suspend("mx1")
				exchange(pair)
			}

			for range 2 {
				time.Sleep(tt.pause)
				node.Commit(t)
				node = node.Restart(t)
			}

			failures := new(agenttest.MailLog)
			for i := range 100 {
				failures.FailedLogin(time.Now(), fmt.Sprintf("other%d@example.org", i), splitClient)
			}
			node.ProcessLog(failures)
			if got := node.Drops(splitClient); got != tt.wantBlocked {
				t.Errorf("%s: the office is blocked: %t, want %t", tt.name, got, tt.wantBlocked)
			}
		})
	}
}
