package pipeline_test

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// TestLoadsStateOfRelease0133 opens a state file that the release wrote from generated log lines of Sendmail. The
// expected values are those that its why command reported.
//
//	198.18.2.1   is blocked for unknown recipients, and so is 2001:db8:2::/64
//	198.18.3.1   was blocked for unknown recipients, until an operator unblocked it
//	198.18.4.1   has tried too few unknown recipients for a block
//	203.0.113.8  is blocked manually
//	203.0.113.9  is allowlisted
func TestLoadsStateOfRelease0133(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		then := time.Date(2027, 1, 4, 19, 39, 20, 0, time.UTC)
		time.Sleep(time.Until(then))
		agent := openFixture(t, "testdata/state-0.13.3.db.gz")

		checkDrops(t, agent, then, map[string]bool{
			"198.18.2.1":    true,
			"2001:db8:2::7": true,
			"198.18.3.1":    false,
			"198.18.4.1":    false,
			"203.0.113.8":   true,
		})
		if t.Failed() {
			return
		}

		forGuesses := decideAddr(agent, "2001:db8:2::7", then)
		checkReason(t, &forGuesses, "dictionary attack, 100 points: 10 unknown recipients [unknown-recipient] +100")
		checkStoredEvidence(t, agent, "198.18.2.1", true)

		status, _ := agent.LookupScore(netip.MustParseAddr("198.18.4.1"), then)
		if got, want := int(status.Evidence.Counts[maillog.UnknownRecipient]), 4; got != want {
			t.Errorf("198.18.4.1 has %d unknown recipients, want %d", got, want)
		}

		if allowed := netip.MustParseAddr("203.0.113.9"); !agent.Engine.IsAllowlisted(allowed, then) {
			t.Errorf("IsAllowlisted(%s) = false, want true", allowed)
		}
	})
}
