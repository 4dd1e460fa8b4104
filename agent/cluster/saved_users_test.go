package cluster_test

import (
	"fmt"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/daemon"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/daemon/wiring"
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

// The peer is down after the restart, and has made no entry from which the node could know of it.
func TestExemptionsApplyAfterRestartIfPeerWasSaved(t *testing.T) {
	c := agenttest.NewCluster(t, daemon.Serve)
	alone := c.Add(defaultConfig)
	alone.Stop()

	c = agenttest.NewCluster(t, daemon.Serve)
	c.Add(defaultConfig)
	member := c.Add(defaultConfig)
	c.AwaitMembers()
	member.Stop()

	for node, want := range map[*agenttest.Node]int{alone: 0, member: 1} {
		agent := agenttest.New(t, func(o *wiring.Options) {
			o.Node = node.Name
			o.Config.Cluster = node.Config().Cluster
			o.Config.StatePath = node.Path("state.db")
		})
		agent.History.SetPeerUsers(netip.MustParseAddr(splitClient), 10, false, time.Now())

		if got := agent.Engine.Exemptions(time.Now()); len(got) != want {
			t.Errorf("with %d saved peers, the exemptions are %v, want %d", want, got, want)
		}
	}
}
