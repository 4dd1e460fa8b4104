package pipeline_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/daemon/wiring"
)

// TestLoadsStateOfRelease0140WithLockedAccount opens a state file that the release wrote from generated log lines of
// Postfix. The expected values are those that its accounts command reported.
//
//	anna@example.org  has sent spam from 198.18.100.9 to 198.18.106.9, and account_hook has locked it
//	203.0.113.7       is the client of its owner
//	203.0.113.8       is blocked manually
func TestLoadsStateOfRelease0140WithLockedAccount(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const login = "anna@example.org"
		lockedAt := time.Date(2027, 1, 9, 15, 34, 30, 0, time.UTC)
		time.Sleep(time.Until(lockedAt.Add(time.Hour)))
		agent := openFixture(t, "testdata/state-0.14.0-locked.db.gz", func(o *wiring.Options) {
			o.Node = "mx1"
			o.Config.Hooks = config.Hooks{Account: "/srv/lock", Unlock: "/srv/unlock"} // their calls are only queued
		})
		agenttest.Go(t, agent.AccountSync.Run)
		agent.Accounts.Tick(time.Now())
		synctest.Wait()

		checkDrops(t, agent, time.Now(), map[string]bool{"203.0.113.8": true})
		response, err := agent.Server.Accounts(login)
		must(t, err)
		if len(response.Accounts) != 1 || len(response.Accounts[0].Cases) != 1 || response.Accounts[0].Mail == nil {
			t.Fatalf("accounts = %+v, want one with an incident and mail statistics", response.Accounts)
		}
		account := response.Accounts[0]
		wantEqual(t, "the number of networks", len(account.Networks), 8)
		wantEqual(t, "the usual number of recipients", account.Mail.Usual, 5)

		incident := account.Cases[0]
		wantEqual(t, "the number of queue IDs", len(incident.Queue), 50)
		incident.Queue = nil
		want := control.AccountCase{
			Login: login,
			Kind:  control.CaseHacked,
			Since: lockedAt,
			Text: "50 recipients in one hour, usually at most 5; 100% new recipients; 40% bounced or rejected; " +
				"logins from several new networks",
			Locks: []control.AccountLock{{Login: login, State: control.LockConfirmed, Time: lockedAt}},
		}
		if diff := cmp.Diff(want, incident); diff != "" {
			t.Errorf("incident mismatch (-want +got):\n%s", diff)
		}

		// An old incident does not spread, and runs no hook again.
		wantEqual(t, "the number of replicated records", len(agent.Accounts.Records.Logins()), 0)
		wantQueuedHooks(t, agent, map[string]int{"account_hook": 0, "unlock_hook": 0})

		const wasOwner = false
		done, err := agent.Server.ClearAccount("root", login, wasOwner, 0)
		must(t, err)
		wantEqual(t, "the number of distrusted clients", len(done.Distrusted), 7)
		wantEqual(t, "the number of open incidents", len(agent.Logins.OpenCases(control.CaseHacked, time.Time{})), 0)
		wantQueuedHooks(t, agent, map[string]int{"account_hook": 0, "unlock_hook": 1})
	})
}

func wantQueuedHooks(t *testing.T, agent *agenttest.Agent, want map[string]int) {
	t.Helper()
	got := map[string]int{}
	for _, channel := range agent.Alerts.Notifier.States() {
		got[channel.Way] = channel.Waiting
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("queued calls of the hooks mismatch (-want +got):\n%s", diff)
	}
}
