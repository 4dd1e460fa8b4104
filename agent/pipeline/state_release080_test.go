package pipeline_test

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/daemon/wiring"
	"github.com/mxshield/mxshield/agent/detect/trials"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// TestLoadsStateOfRelease080 opens a state file that the release wrote beside a real Postfix and Dovecot. The expected
// times are those that its why command reported. The pauses that had already ended were shortened, but the current ones
// have their normal length. The first four clients have delivered a message, and are blocked for unknown recipients:
//
//	198.18.1.1   is in a daily trial, in which it has tried seven new unknown recipients and delivered a message
//	198.18.2.1   has failed a daily trial by hitting a spamtrap
//	198.18.3.1   has tried to connect, and waits for its first trial
//	198.18.4.1   has not tried to connect since its block
//	198.18.5.1   has logged in as user1
//	198.18.6.1   is an unknown client that is blocked for unknown recipients, and is in an ordinary trial
//	203.0.113.8  is blocked manually
//	203.0.113.9  is allowlisted
func TestLoadsStateOfRelease080(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		then := timeOfRelease080(19, 3, 35)
		time.Sleep(time.Until(then))
		agent := openFixture(t, "testdata/state-0.8.0.db.gz", func(o *wiring.Options) { o.Node = "vm" })

		checkBlocksOfRelease080(t, agent, then)
		checkScoresOfRelease080(t, agent, then)
		checkTrialsOfRelease080(t, agent, then)
		checkDailyTrialsOfRelease080(t, agent, then)
		checkKnownSender(t, agent, "198.18.5.1", then, "local users log in from it")
	})
}

// timeOfRelease080 returns a time on the day on which the state file was written.
func timeOfRelease080(hour, minute, second int) time.Time {
	return time.Date(2026, 12, 31, hour, minute, second, 0, time.UTC)
}

func checkBlocksOfRelease080(t *testing.T, agent *agenttest.Agent, now time.Time) {
	checkDrops(t, agent, now, map[string]bool{
		"198.18.1.1":  true,
		"198.18.2.1":  true,
		"198.18.3.1":  true,
		"198.18.4.1":  true,
		"198.18.5.1":  false,
		"198.18.6.1":  true,
		"203.0.113.8": true,
	})

	if got := decideAddr(agent, "203.0.113.9", now).Rule; got != block.RuleManualAllow {
		t.Errorf("Decide(203.0.113.9).Rule = %v, want %v", got, block.RuleManualAllow)
	}
}

func checkScoresOfRelease080(t *testing.T, agent *agenttest.Agent, now time.Time) {
	type counts = map[string]uint32

	checkScores(t, agent, now, map[string]scoreRecord{
		"198.18.1.1": {Score: 175, Counts: counts{"unknown_recipient": 20, "lost_connection": 1}, Accepted: 2},
		"198.18.3.1": {Score: 106, Counts: counts{"unknown_recipient": 13, "lost_connection": 1}, Accepted: 1},
		"198.18.6.1": {Score: 169, Counts: counts{"unknown_recipient": 17, "lost_connection": 1}},
	})
}

func checkTrialsOfRelease080(t *testing.T, agent *agenttest.Agent, now time.Time) {
	checkFirstTrials(t, agent, now, map[string]firstTrial{
		"198.18.6.1": {trials.Running, 15, maillog.UnknownRecipient, timeOfRelease080(19, 33, 19), now},
	})

	for addr, want := range map[string]time.Time{
		"198.18.2.1": timeOfRelease080(19, 33, 17),
		"198.18.3.1": timeOfRelease080(19, 18, 23),
		"198.18.4.1": timeOfRelease080(19, 18, 28),
	} {
		p, _ := agent.Engine.ProbationOf(netip.MustParseAddr(addr), now)
		if got := p.Next.Truncate(time.Second); !got.Equal(want) {
			t.Errorf("%s gets its next trial at %v, want %v", addr, got, want)
		}
	}
}

// checkDailyTrialsOfRelease080 checks what earlier releases did not store.
func checkDailyTrialsOfRelease080(t *testing.T, agent *agenttest.Agent, now time.Time) {
	for addr, want := range map[string]trials.Trial{
		"198.18.1.1": {Outcome: trials.Running, End: timeOfRelease080(21, 3, 13), Points: 17.5},
		"198.18.2.1": {Outcome: trials.Failed, End: timeOfRelease080(19, 3, 17), Points: 1000, Offence: maillog.Trap},
		"198.18.3.1": {},
		"198.18.4.1": {},
	} {
		p, _ := agent.Engine.ProbationOf(netip.MustParseAddr(addr), now)
		got := p.LastDaily
		got.End = got.End.Truncate(time.Second)
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("daily trial of %s mismatch (-want +got):\n%s", addr, diff)
		}

		if p.NextDaily.IsZero() || p.NextDaily.Sub(now) > 24*time.Hour {
			t.Errorf("%s gets its next daily trial at %v, want one within a day", addr, p.NextDaily)
		}
	}

	if p, _ := agent.Engine.ProbationOf(netip.MustParseAddr("198.18.6.1"), now); !p.NextDaily.IsZero() {
		t.Errorf("the unknown client gets a daily trial at %v, want none", p.NextDaily)
	}
}
