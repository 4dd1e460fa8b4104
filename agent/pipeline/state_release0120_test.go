package pipeline_test

import (
	"math"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// TestLoadsStateOfRelease0120 opens a state file that the release wrote from generated log lines and complaints. The
// expected values are those that its why and status commands reported.
//
//	198.18.1.1   is blocked for the complaints of two users
//	198.18.2.1   is blocked for unknown recipients, of which 50 count against its allowance
//	198.18.3.1   was blocked for two complaints, until one was withdrawn
//	203.0.113.8  is blocked manually
//	203.0.113.9  is allowlisted, and so is 10.8.0.1
func TestLoadsStateOfRelease0120(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		then := time.Date(2027, 1, 3, 15, 4, 4, 0, time.UTC)
		time.Sleep(time.Until(then))
		agent := openFixture(t, "testdata/state-0.12.0.db.gz")

		checkDrops(t, agent, then, map[string]bool{
			"198.18.1.1":  true,
			"198.18.2.1":  true,
			"198.18.3.1":  false,
			"203.0.113.8": true,
		})
		if t.Failed() {
			return
		}

		forComplaints := decideAddr(agent, "198.18.1.1", then)
		checkReason(t, &forComplaints, "spam, 100 points: 2 complaints [complaint] +100")
		checkStoredEvidence(t, agent, "198.18.2.1", true)
		for _, addr := range []string{"203.0.113.9", "10.8.0.1"} {
			if !agent.Engine.IsAllowlisted(netip.MustParseAddr(addr), then) {
				t.Errorf("%s is not allowlisted", addr)
			}
		}

		allowance, _ := agent.Engine.AllowanceOf(netip.MustParseAddr("198.18.2.1"), then)
		if got := math.Round(allowance.Guesses); got != 50 {
			t.Errorf("198.18.2.1 has %v guesses, want 50", got)
		}

		withdrawn, _ := agent.LookupScore(netip.MustParseAddr("198.18.3.1"), then)
		if got := withdrawn.Evidence.Counts[maillog.Complaint]; got != 1 {
			t.Errorf("198.18.3.1 has %d complaints, want 1", got)
		}

		var status control.Status
		agent.ComplaintInbox.Status(&status, nil)
		if got := status.Complaints; got == nil || got.Sources != 2 {
			t.Errorf("status of complaints = %+v, want two clients", got)
		}
	})
}
