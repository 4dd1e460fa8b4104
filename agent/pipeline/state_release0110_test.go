package pipeline_test

import (
	"math"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// TestLoadsStateOfRelease0110 opens a state file that the release wrote from generated log lines and complaints. The
// expected values are those that its why and status commands reported.
//
//	198.18.1.1   is blocked for the complaints of two users
//	198.18.2.1   is blocked for unknown recipients, of which 50 count against its allowance
//	198.18.3.1   has one complaint
//	203.0.113.7  is blocked by an import
//	203.0.113.8  is blocked manually
//	203.0.113.9  is allowlisted
func TestLoadsStateOfRelease0110(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		then := time.Date(2027, 1, 3, 9, 17, 39, 0, time.UTC)
		time.Sleep(time.Until(then))
		agent := openFixture(t, "testdata/state-0.11.0.db.gz")

		checkDrops(t, agent, then, map[string]bool{
			"198.18.1.1":  true,
			"198.18.2.1":  true,
			"198.18.3.1":  false,
			"203.0.113.7": true,
			"203.0.113.8": true,
		})
		if t.Failed() {
			return
		}

		forComplaints := decideAddr(agent, "198.18.1.1", then)
		checkReason(t, &forComplaints, "spam, 100 points: 2 complaints [complaint] +100")
		checkStoredEvidence(t, agent, "198.18.2.1", true)
		for addr, want := range map[string]bool{"203.0.113.7": true, "203.0.113.8": false} {
			if got := decideAddr(agent, addr, then).By.IsImported(); got != want {
				t.Errorf("%s: IsImported() = %t, want %t", addr, got, want)
			}
		}
		if got := decideAddr(agent, "203.0.113.9", then).Rule; got != block.RuleManualAllow {
			t.Errorf("Decide(203.0.113.9).Rule = %v, want %v", got, block.RuleManualAllow)
		}

		allowance, _ := agent.Engine.AllowanceOf(netip.MustParseAddr("198.18.2.1"), then)
		if got := math.Round(allowance.UsedOfMedium); got != 50 {
			t.Errorf("198.18.2.1 has used %v of its allowance of 1,000, want 50", got)
		}

		reported, _ := agent.LookupScore(netip.MustParseAddr("198.18.3.1"), then)
		if got := reported.Evidence.Counts[maillog.Complaint]; got != 1 {
			t.Errorf("198.18.3.1 has %d complaints, want 1", got)
		}

		var status control.Status
		agent.ComplaintInbox.Status(&status, nil)
		if got := status.Complaints; got == nil || got.Sources != 2 || len(got.Rejected) != 1 {
			t.Errorf("status of complaints = %+v, want two clients and one rejected report", got)
		}
	})
}

// The complaints that led to a block have expired on its second day, but their users can still withdraw them.
func TestWithdrawalEndsBlockOfRelease0110(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		time.Sleep(time.Until(time.Date(2027, 1, 3, 9, 17, 39, 0, time.UTC)))
		agent := openFixture(t, "testdata/state-0.11.0.db.gz")
		stop := agenttest.Go(t, agent.ComplaintInbox.Run)
		time.Sleep(30 * time.Hour)
		stop()
		agent.Commit(t)
		agent = agent.Restart(t)

		client := netip.MustParseAddr("198.18.1.1")
		for _, step := range []struct {
			user      string
			isBlocked bool
		}{{"eva@example.org", true}, {"anna@example.org", false}} {
			request := control.Complaint{Reporter: step.user, Address: client, NotSpam: true}
			if _, err := agent.ComplaintInbox.Complain(t.Context(), "root", request); err != nil {
				t.Fatal(err)
			}
			if got := agent.Drops(client.String()); got != step.isBlocked {
				t.Errorf("after the withdrawal of %s, blocked = %t, want %t", step.user, got, step.isBlocked)
			}
		}
	})
}
