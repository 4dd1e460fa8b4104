package pipeline_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// TestLoadsStateOfRelease020 opens a state file that the release wrote from generated log lines of Postfix. The release
// stored some scores twice: in its own format, and in that of 0.1.0.
//
//	192.0.2.10   has delivered four messages
//	192.0.2.99   has three logins of anna
//	198.18.1.1   is blocked for unknown recipients, and so is 2001:db8:5::/64
//	198.18.2.1   has tried too few unknown recipients for a block
//	198.18.3.1   is blocked for failed logins
//	198.18.4.1   was blocked for unknown recipients, until an operator unblocked it
//	203.0.113.8  is blocked manually
//	203.0.113.9  is allowlisted
func TestLoadsStateOfRelease020(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		then := time.Date(2027, 1, 5, 13, 44, 50, 0, time.UTC)
		time.Sleep(time.Until(then))
		agent := openFixture(t, "testdata/state-0.2.0.db.gz")

		checkDrops(t, agent, then, map[string]bool{
			"198.18.1.1":    true,
			"2001:db8:5::1": true,
			"198.18.2.1":    false,
			"198.18.3.1":    true,
			"198.18.4.1":    false,
			"203.0.113.8":   true,
		})
		if got := decideAddr(agent, "203.0.113.9", then).Rule; got != block.RuleManualAllow {
			t.Errorf("Decide(203.0.113.9).Rule = %v, want %v", got, block.RuleManualAllow)
		}
		checkStoredEvidence(t, agent, "198.18.1.1", true)

		type counts = map[string]uint32
		checkScores(t, agent, then, map[string]scoreRecord{
			"192.0.2.10": {Counts: counts{"no_rdns": 1}, Accepted: 5}, // estimated from its credit
			"198.18.1.1": {Score: 110, Counts: counts{"unknown_recipient": 12, "no_rdns": 1}},
			"198.18.2.1": {Score: 40, Counts: counts{"unknown_recipient": 4, "no_rdns": 1}},
			"198.18.3.1": {Score: 150, Counts: counts{"auth_failure": 10}, LoginNames: 10},
			"198.18.4.1": {},
		})

		checkKnownSender(t, agent, "192.0.2.10", then, "mail accepted on 1 day")
		if anna := agent.Logins.QueryAccounts("anna", then).Accounts; len(anna) != 1 {
			t.Errorf("accounts named anna: %+v, want one", anna)
		}
	})
}
