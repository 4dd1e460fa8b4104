package pipeline_test

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// TestLoadsStateOfRelease0130 opens a state file that the release wrote from generated log lines and complaints. The
// expected values are those that its why and allow commands reported.
//
//	198.18.1.1     is blocked for two complaints, one of which was withdrawn and made again
//	198.18.2.1     is blocked for unknown recipients, and so is 2001:db8:2::/64
//	198.18.3.1     was blocked for unknown recipients, until an operator unblocked it
//	198.18.9.0/24  was removed from the allowlist
//	203.0.113.8    is blocked manually
//	203.0.113.9    is allowlisted, and so is 10.8.0.1
func TestLoadsStateOfRelease0130(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		then := time.Date(2027, 1, 4, 4, 4, 44, 0, time.UTC)
		time.Sleep(time.Until(then))
		agent := openFixture(t, "testdata/state-0.13.0.db.gz")

		checkDrops(t, agent, then, map[string]bool{
			"198.18.1.1":    true,
			"198.18.2.1":    true,
			"2001:db8:2::7": true,
			"198.18.3.1":    false,
			"203.0.113.8":   true,
		})
		if t.Failed() {
			return
		}

		forComplaints := decideAddr(agent, "198.18.1.1", then)
		checkReason(t, &forComplaints, "spam, 100 points: 2 complaints [complaint] +100")
		forGuesses := decideAddr(agent, "2001:db8:2::7", then)
		checkReason(t, &forGuesses, "dictionary attack, 100 points: 10 unknown recipients [unknown-recipient] +100")
		checkStoredEvidence(t, agent, "198.18.2.1", true)

		for addr, want := range map[string]bool{"203.0.113.9": true, "10.8.0.1": true, "198.18.9.7": false} {
			if got := agent.Engine.IsAllowlisted(netip.MustParseAddr(addr), then); got != want {
				t.Errorf("IsAllowlisted(%s) = %t, want %t", addr, got, want)
			}
		}

		guesser, _ := agent.LookupScore(netip.MustParseAddr("198.18.2.1"), then)
		if got := guesser.Evidence.Counts[maillog.UnknownRecipient]; got != 14 {
			t.Errorf("198.18.2.1 has %d unknown recipients, want 14", got)
		}
	})
}
