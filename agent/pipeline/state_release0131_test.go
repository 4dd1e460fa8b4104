package pipeline_test

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// TestLoadsStateOfRelease0131 opens a state file that the release wrote from generated log lines. The expected values
// are those that its why and allow commands reported.
//
//	198.18.1.1     is blocked for failed logins
//	198.18.2.1     is blocked for unknown recipients, and so is 2001:db8:2::/64
//	198.18.3.1     was blocked for unknown recipients, until an operator unblocked it
//	198.18.4.1     has tried too few unknown recipients for a block
//	198.18.9.0/24  was removed from the allowlist
//	203.0.113.8    is blocked manually
//	203.0.113.9    is allowlisted, and so is 10.8.0.1
func TestLoadsStateOfRelease0131(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		then := time.Date(2027, 1, 4, 10, 51, 0, 0, time.UTC)
		time.Sleep(time.Until(then))
		agent := openFixture(t, "testdata/state-0.13.1.db.gz")

		checkDrops(t, agent, then, map[string]bool{
			"198.18.1.1":    true,
			"198.18.2.1":    true,
			"2001:db8:2::7": true,
			"198.18.3.1":    false,
			"198.18.4.1":    false,
			"203.0.113.8":   true,
		})
		if t.Failed() {
			return
		}

		forLogins := decideAddr(agent, "198.18.1.1", then)
		checkReason(t, &forLogins, "brute force, 105 points: 7 failed logins with new names [wrong-login] +105")
		forGuesses := decideAddr(agent, "2001:db8:2::7", then)
		checkReason(t, &forGuesses, "dictionary attack, 100 points: 10 unknown recipients [unknown-recipient] +100")
		checkStoredEvidence(t, agent, "198.18.2.1", true)

		for addr, want := range map[string]bool{"203.0.113.9": true, "10.8.0.1": true, "198.18.9.7": false} {
			if got := agent.Engine.IsAllowlisted(netip.MustParseAddr(addr), then); got != want {
				t.Errorf("IsAllowlisted(%s) = %t, want %t", addr, got, want)
			}
		}

		for addr, want := range map[string]int{"198.18.2.1": 12, "198.18.4.1": 4} {
			status, _ := agent.LookupScore(netip.MustParseAddr(addr), then)
			if got := int(status.Evidence.Counts[maillog.UnknownRecipient]); got != want {
				t.Errorf("%s has %d unknown recipients, want %d", addr, got, want)
			}
		}
	})
}
