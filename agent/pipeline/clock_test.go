package pipeline_test

import (
	"fmt"
	"net/netip"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/store"
)

const quarter = 90 * 24 * time.Hour

// restartAt starts an agent on the given state file with a clock that shows now, calls f with it, and returns the state
// file that the agent leaves.
func restartAt(t *testing.T, state []byte, now time.Time, f func(*testing.T, *agenttest.Agent)) (newState []byte) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		time.Sleep(time.Until(now))
		a := agenttest.Open(t, state, agenttest.WithSpamtrap)
		f(t, a)

		a.History.Senders.ForceSave()
		a.Accounts.ForceSave()
		a.Commit(t)

		var err error
		newState, err = os.ReadFile(a.Config.StatePath)
		if err != nil {
			t.Fatal(err)
		}
	})
	return newState
}

// TestWrongClockKeepsHistory runs the agent with the right clock, with a wrong one, and with the right one again.
func TestWrongClockKeepsHistory(t *testing.T) {
	start := time.Date(2026, 3, 2, 12, 0, 0, 0, time.UTC)
	office := netip.MustParseAddr("198.18.0.1")

	// The durations are the errors of the agent's clock and of the log's timestamps.
	for name, tt := range map[string]struct{ agent, lines time.Duration }{
		"ahead":                     {quarter, quarter},
		"behind":                    {-quarter, -quarter},
		"years ahead":               {20 * quarter, 20 * quarter},
		"years behind":              {-20 * quarter, -20 * quarter},
		"ahead, with older lines":   {quarter, 0},
		"behind, with older lines":  {-quarter, 0},
		"only the lines are ahead":  {0, quarter},
		"only the lines are behind": {0, -quarter},
	} {
		t.Run(name, func(t *testing.T) {
			// With the right clock, four users log in from an office.
			var wantLogins uint32
			state := restartAt(t, nil, start, func(t *testing.T, a *agenttest.Agent) {
				var log agenttest.MailLog
				for i := range 4 {
					log.Login(start, fmt.Sprint("user", i), office.String())
				}
				a.ProcessLog(&log)
				status, _ := a.LookupScore(office, time.Now())
				wantLogins = status.Evidence.Logins
			})

			check := func(t *testing.T, a *agenttest.Agent, when string) {
				t.Helper()
				trusted := a.Table.TrustedNow(time.Now())
				a.History.Expire(time.Now())
				a.Accounts.Tick(trusted)

				if status, _ := a.LookupScore(office, time.Now()); status.Evidence.Logins < wantLogins {
					t.Errorf("%s: credit for %d logins, want at least %d", when, status.Evidence.Logins, wantLogins)
				}
				if !a.History.Senders.Lookup(office, trusted).Login {
					t.Errorf("%s: the office is unknown, want it known", when)
				}
				if n := len(a.Logins.QueryAccounts("user1", trusted).Accounts); n != 1 {
					t.Errorf("%s: %d accounts named user1, want 1", when, n)
				}
			}

			// With the wrong clock, the history stays and blocks still work.
			state = restartAt(t, state, start.Add(tt.agent+time.Minute), func(t *testing.T, a *agenttest.Agent) {
				var log agenttest.MailLog
				log.Login(start.Add(tt.lines+time.Minute), "user1", office.String())
				a.ProcessLog(&log)
				check(t, a, "with the wrong clock")

				trapLine := strings.ReplaceAll(agenttest.UnknownRecipient("192.0.2.9"), "<x@", "<trap@")
				a.Pipeline.Process(batchAt(time.Now(), "smtpd[7]: "+trapLine))
				if !a.Drops("192.0.2.9") {
					t.Error("with the wrong clock, a spamtrap hit caused no block, want one")
				}
			})

			// After the correction, nothing from either run is lost.
			restartAt(t, state, start.Add(2*time.Minute), func(t *testing.T, a *agenttest.Agent) {
				check(t, a, "after the correction")

				a.State.PurgeIfDue(t.Context(), time.Now())
				const limit = 9
				history, err := a.State.History(netip.MustParsePrefix("192.0.2.9/32"), limit)
				if err != nil {
					t.Fatalf("History: %v", err)
				}
				if len(history) != 1 {
					t.Errorf("after the correction, the audit trail has %v, want the block", history)
				}
			})
		})
	}
}

func TestWrongClockKeepsSavedFeed(t *testing.T) {
	start := time.Date(2026, 3, 2, 12, 0, 0, 0, time.UTC)
	state := restartAt(t, nil, start, func(*testing.T, *agenttest.Agent) {})
	restartAt(t, state, start.Add(quarter), func(t *testing.T, a *agenttest.Agent) {
		feed := block.FeedList{Name: "drop", Since: start, Until: start.AddDate(0, 0, 7)}
		if err := store.WriteFeed(a.Feeds.Path(feed.Name), &feed); err != nil {
			t.Fatal(err)
		}

		a.LoadFeeds()
		a.Table.Expire(time.Now())

		if _, err := os.Stat(a.Feeds.Path(feed.Name)); err != nil {
			t.Errorf("with the clock ahead, the feed's file is gone: %v", err)
		}
		if got := len(a.Table.Feeds()); got != 1 {
			t.Errorf("with the clock ahead, the table has %d feeds, want 1", got)
		}
	})
}

// After a long downtime, the clock is not trusted either. The lines of that time must not count as simultaneous.
func TestBacklogOfDowntimeKeepsItsAge(t *testing.T) {
	start := time.Date(2026, 3, 2, 12, 0, 0, 0, time.UTC)
	state := restartAt(t, nil, start, func(*testing.T, *agenttest.Agent) {})
	restartAt(t, state, start.AddDate(0, 0, 10), func(t *testing.T, a *agenttest.Agent) {
		// A client has tried another unknown recipient every six hours for ten days.
		for i := range 40 {
			at := start.Add(time.Duration(i+1) * 6 * time.Hour)
			line := strings.ReplaceAll(agenttest.UnknownRecipient("192.0.2.9"), "<x@", fmt.Sprintf("<x%d@", i))
			a.Pipeline.Process(batchAt(at, "smtpd[7]: "+line))
		}

		if a.Drops("192.0.2.9") {
			t.Error("four unknown recipients a day caused a block, want none")
		}
	})
}
