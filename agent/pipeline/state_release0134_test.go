package pipeline_test

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// TestLoadsStateOfRelease0134 opens a state file that the release wrote from generated log lines of Exim. The
// expected values are those that its why command reported.
//
//	198.18.2.1   is blocked for sessions with too many errors, and 2001:db8:2::/64 for unknown recipients
//	198.18.3.1   was blocked for such sessions, until an operator unblocked it
//	198.18.4.1   has had too few such sessions for a block
//	203.0.113.8  is blocked manually
//	203.0.113.9  is allowlisted
func TestLoadsStateOfRelease0134(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		then := time.Date(2027, 1, 5, 3, 44, 40, 0, time.UTC)
		time.Sleep(time.Until(then))
		agent := openFixture(t, "testdata/state-0.13.4.db.gz")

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

		forErrors := decideAddr(agent, "198.18.2.1", then)
		checkReason(t, &forErrors,
			"protocol violations, 100 points: 5 sessions with too many errors [too-many-errors] +100")
		checkStoredEvidence(t, agent, "198.18.2.1", true)

		forGuesses := decideAddr(agent, "2001:db8:2::7", then)
		checkReason(t, &forGuesses, "dictionary attack, 100 points: 10 unknown recipients [unknown-recipient] +100")

		status, _ := agent.LookupScore(netip.MustParseAddr("198.18.4.1"), then)
		if got, want := int(status.Evidence.Counts[maillog.TooManyErrors]), 3; got != want {
			t.Errorf("198.18.4.1 has %d sessions with too many errors, want %d", got, want)
		}

		if allowed := netip.MustParseAddr("203.0.113.9"); !agent.Engine.IsAllowlisted(allowed, then) {
			t.Errorf("IsAllowlisted(%s) = false, want true", allowed)
		}
	})
}
