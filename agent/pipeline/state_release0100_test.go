package pipeline_test

import (
	"math"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/detect/engine"
)

// TestLoadsStateOfRelease0100 opens a state file that the release wrote from generated log lines. The expected values
// are those that its why command reported.
//
//	198.18.1.1    has no name and 41% hits, and is firewalled
//	198.18.2.1    has no name and hardly a hit, and is firewalled
//	198.18.5.1    is blocked for its score, and has yet to retry
//	198.18.160.1  has a verified name and 41% hits, and is not blocked
//	203.0.113.8   is blocked manually
//	203.0.113.9   is allowlisted
func TestLoadsStateOfRelease0100(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		then := time.Date(2027, 1, 2, 20, 13, 10, 0, time.UTC)
		time.Sleep(time.Until(then))
		agent := openFixture(t, "testdata/state-0.10.0.db.gz")
		agent.Driver.Submit(engine.Tick{})

		for _, addr := range []string{"198.18.1.1", "198.18.2.1", "198.18.5.1"} {
			checkStoredEvidence(t, agent, addr, true)
		}
		checkDrops(t, agent, then, map[string]bool{"198.18.160.1": false, "203.0.113.8": true})
		if got := decideAddr(agent, "203.0.113.9", then).Rule; got != block.RuleManualAllow {
			t.Errorf("Decide(203.0.113.9).Rule = %v, want %v", got, block.RuleManualAllow)
		}

		type ledger struct {
			spent, size  float64
			isFirewalled bool
		}
		for addr, want := range map[string]ledger{
			"198.18.1.1":   {1001, 1000, true},
			"198.18.2.1":   {80, 50, true},
			"198.18.160.1": {200, 10_000, false},
		} {
			counts, _ := agent.Engine.AllowanceOf(netip.MustParseAddr(addr), then)
			p, _ := agent.Engine.ProbationOf(netip.MustParseAddr(addr), then)
			if got := (ledger{math.Round(counts.Spent()), counts.Size(), p.IsFirewalled}); got != want {
				t.Errorf("%s has %+v, want %+v", addr, got, want)
			}
		}

		p, _ := agent.Engine.ProbationOf(netip.MustParseAddr("198.18.5.1"), then)
		if want := time.Date(2027, 1, 2, 21, 42, 41, 0, time.UTC); !p.RetryBy.Truncate(time.Second).Equal(want) {
			t.Errorf("198.18.5.1 must retry by %v, want %v", p.RetryBy, want)
		}
	})
}
