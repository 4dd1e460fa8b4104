package pipeline_test

import (
	"math"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/daemon/wiring"
	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/agent/detect/trials"
)

// TestLoadsStateOfRelease090 opens a state file that the release wrote as a node of a cluster, with ten days of old
// logs. The expected values are those that its why command reported. The client in the trial used a real Postfix, and
// the pause before that trial was shortened. The log lines of the other clients were generated.
//
//	198.18.1.1    has no name, 35% hits and many sender domains, and is firewalled for three days
//	198.18.3.1    is the same, but a block for brute force has replaced its block, and lasts six days
//	198.18.5.1    has no name and 2% hits, is blocked for its score, and is in a daily trial
//	198.18.160.1  has a verified name, 2% hits and one sender domain, and is firewalled for three days
//	203.0.113.8   is blocked manually
//	203.0.113.9   is allowlisted
//	203.0.113.10  has a verified name and 20% hits, delivered a message a week earlier, and is not blocked
func TestLoadsStateOfRelease090(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		then := timeOfRelease090(19, 42, 40)
		time.Sleep(time.Until(then))
		agent := openFixture(t, "testdata/state-0.9.0.db.gz", func(o *wiring.Options) { o.Node = "mx1" })

		checkBlocksOfRelease090(t, agent, then)
		checkFirewallsOfRelease090(t, agent, then)
		checkAllowancesOfRelease090(t, agent, then)
		checkDailyTrialOfRelease090(t, agent, then)
	})
}

// timeOfRelease090 returns a time on the day on which the state file was written.
func timeOfRelease090(hour, minute, second int) time.Time {
	return time.Date(2027, 1, 1, hour, minute, second, 0, time.UTC)
}

func checkBlocksOfRelease090(t *testing.T, agent *agenttest.Agent, now time.Time) {
	checkDrops(t, agent, now, map[string]bool{
		"198.18.1.1":   true,
		"198.18.3.1":   true,
		"198.18.5.1":   true,
		"198.18.160.1": true,
		"203.0.113.8":  true,
		"203.0.113.10": false,
	})

	if got := decideAddr(agent, "203.0.113.9", now).Rule; got != block.RuleManualAllow {
		t.Errorf("Decide(203.0.113.9).Rule = %v, want %v", got, block.RuleManualAllow)
	}
}

func checkFirewallsOfRelease090(t *testing.T, agent *agenttest.Agent, now time.Time) {
	agent.Driver.Submit(engine.Tick{})
	for addr, want := range map[string]bool{
		"198.18.1.1":   true,
		"198.18.3.1":   true,
		"198.18.5.1":   false,
		"198.18.160.1": false, // a mail server gets its trials back
		"203.0.113.10": false,
	} {
		p, _ := agent.Engine.ProbationOf(netip.MustParseAddr(addr), now)
		if p.IsFirewalled != want {
			t.Errorf("ProbationOf(%s).IsFirewalled = %t, want %t", addr, p.IsFirewalled, want)
		}
	}
}

func checkAllowancesOfRelease090(t *testing.T, agent *agenttest.Agent, now time.Time) {
	for addr, want := range map[string]int{
		"198.18.1.1":   1099,
		"198.18.3.1":   1099,
		"198.18.5.1":   19,
		"198.18.160.1": 1069,
		"203.0.113.10": 240,
	} {
		counts, _ := agent.Engine.AllowanceOf(netip.MustParseAddr(addr), now)
		if int(math.Round(counts.Used)) != want {
			t.Errorf("AllowanceOf(%s).Used = %v, want %d", addr, counts.Used, want)
		}
	}
}

func checkDailyTrialOfRelease090(t *testing.T, agent *agenttest.Agent, now time.Time) {
	p, _ := agent.Engine.ProbationOf(netip.MustParseAddr("198.18.5.1"), now)
	end := p.LastDaily.End.Truncate(time.Second)
	wantEnd := timeOfRelease090(21, 42, 33)
	if p.LastDaily.Outcome != trials.Running || !end.Equal(wantEnd) {
		t.Errorf("the daily trial of 198.18.5.1 is %+v, want one that runs until %v", p.LastDaily, wantEnd)
	}
}
