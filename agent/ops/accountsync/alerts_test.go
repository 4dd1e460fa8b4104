package accountsync_test

import (
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/health/healthtest"
	"github.com/mxshield/mxshield/agent/ops/notify"
	"github.com/mxshield/mxshield/agent/ops/reputation"
	"github.com/mxshield/mxshield/gossip"
)

// collectAlerts polls the alerts of a node once, and returns the number of messages that it has queued.
func (n *node) collectAlerts() int {
	collector := notify.NewCollector(notify.CollectorOptions{
		Destinations: notify.Destinations{Notify: config.Notify{Command: "/bin/true"}}, // it is not run
		Node:         n.name,
		State:        n.state,
		Table:        n.table,
		Accounts:     n.logins,
		Log:          healthtest.Logger(n.t),
		Cluster:      func() *gossip.Cluster { return nil },
	})
	collector.Collect(notify.Sources{
		Status:          func() (control.Status, map[string]string) { return control.Status{}, nil },
		ListedAddresses: func() []reputation.OwnAddress { return nil },
		DescribeLocks: func(login string) string {
			n.sync.AwaitLocks(n.t.Context(), login)
			return ""
		},
	}, n.now())
	return collector.Notifier.States()[0].Waiting
}

func TestSimultaneousAlarmsCauseOneAlert(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		name    string
		configs []nodeConfig
		gap     time.Duration
	}{
		{name: "same second", configs: threeNodes},
		{name: "a second apart", configs: threeNodes, gap: time.Second},
		{name: "different clocks", configs: []nodeConfig{{clockAhead: time.Minute}, {}, {}}, gap: time.Second},
		{name: "nodes without hooks", configs: []nodeConfig{{hasNoHooks: true}, {}, {hasNoHooks: true}}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			runSite(t, tt.configs, func(t *testing.T, s *site) {
				// Each node raises its alarm before it has received a record.
				for _, n := range s.nodes {
					n.learnUsualMail(ownersClient, anna)
					n.sendSpam(anna)
					n.readLog()
					if incident := n.incident(anna); incident == nil || incident.OpenedOn != "" {
						t.Fatalf("incident on %s = %+v, want one of its own", n.name, incident)
					}
					time.Sleep(tt.gap)
				}
				s.settle()

				alerts := 0
				for _, n := range s.nodes {
					alerts += n.collectAlerts()
				}
				if alerts != 1 {
					t.Errorf("%d alerts, want 1", alerts)
				}
			})
		})
	}
}

func TestAlarmAfterLockOfPeerCausesNoAlert(t *testing.T) {
	t.Parallel()
	runSite(t, []nodeConfig{{}, {hasNoHooks: true}}, func(t *testing.T, s *site) {
		for _, n := range s.nodes {
			n.learnUsualMail(ownersClient, anna)
			n.sendSpam(anna)
			s.settle()
		}

		if onFirst, onSecond := s.nodes[0].collectAlerts(), s.nodes[1].collectAlerts(); onFirst != 1 || onSecond != 0 {
			t.Errorf("%d alerts on mx1 and %d on mx2, want 1 and 0", onFirst, onSecond)
		}
	})
}

func TestManualLockCausesNoAlert(t *testing.T) {
	t.Parallel()
	runSite(t, twoNodes, func(t *testing.T, s *site) {
		s.nodes[0].lock(anna)
		s.settle()

		s.wantLocked(anna, "mx1", "mx2")
		for _, n := range s.nodes {
			if got := n.collectAlerts(); got != 0 {
				t.Errorf("%d alerts on %s, want 0", got, n.name)
			}
		}
	})
}
