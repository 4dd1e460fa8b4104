package pipeline_test

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// TestLoadsStateOfRelease0132 opens a state file that the release wrote from generated log lines of Exim. The expected
// values are those that its why and allow commands reported.
//
//	198.18.1.1   was blocked for unknown recipients, and 20 seconds later on all ports for failed logins
//	198.18.2.1   is blocked for unknown recipients, and so is 2001:db8:2::/64
//	198.18.3.1   was blocked for unknown recipients, until an operator unblocked it
//	203.0.113.8  is blocked manually
//	203.0.113.9  is allowlisted
func TestLoadsStateOfRelease0132(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		then := time.Date(2027, 1, 4, 15, 51, 10, 0, time.UTC)
		time.Sleep(time.Until(then))
		agent := openFixture(t, "testdata/state-0.13.2.db.gz")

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

		extended := decideAddr(agent, "198.18.1.1", then)
		checkReason(t, &extended, "brute force, 105 points: 7 failed logins with new names [wrong-login] +105")
		if extended.Scope != block.ScopeAll {
			t.Errorf("the extended block has the scope %s, want %s", extended.Scope, block.ScopeAll)
		}
		changedAfter := extended.By.Stamp.Time().Sub(extended.By.Since).Truncate(time.Second)
		if want := 20 * time.Second; changedAfter != want {
			t.Errorf("the extended block last changed %s after its start, want %s", changedAfter, want)
		}

		forGuesses := decideAddr(agent, "2001:db8:2::7", then)
		checkReason(t, &forGuesses, "dictionary attack, 100 points: 10 unknown recipients [unknown-recipient] +100")
		checkStoredEvidence(t, agent, "198.18.2.1", true)

		if allowed := netip.MustParseAddr("203.0.113.9"); !agent.Engine.IsAllowlisted(allowed, then) {
			t.Errorf("IsAllowlisted(%s) = false, want true", allowed)
		}
	})
}
