package pipeline_test

import (
	"fmt"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/daemon/wiring"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/detect/trials"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// TestLoadsStateOfRelease070 opens a state file that the release wrote beside a real Postfix and Dovecot. The expected
// scores and times are those that its why command reported. The pauses that had already ended were shortened, but
// the current ones have their normal length. The clients are:
//
//	198.18.1.1   has delivered mail on six days, is blocked for unknown recipients, and has failed a trial
//	198.18.2.1   is like 198.18.1.1, but has had no trial
//	198.18.3.1   is an unknown client that is blocked for guessing passwords, and has failed a trial
//	198.18.4.1   has lifted its block with a message
//	198.18.5.1   has logged in as user1
//	198.18.6.1   was blocked for the recipients old1 to old10, and repeated one in a trial and six after the block
//	198.18.7.1   is blocked for a DNSBL listing
//	203.0.113.8  is blocked manually
//	203.0.113.9  is allowlisted
func TestLoadsStateOfRelease070(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		then := time.Date(2026, 12, 31, 5, 19, 35, 0, time.UTC)
		time.Sleep(time.Until(then))
		agent := openFixture(t, "testdata/state-0.7.0.db.gz", func(o *wiring.Options) { o.Node = "mx1" })

		checkBlocksOfRelease070(t, agent, then)
		checkScoresOfRelease070(t, agent, then)
		checkTrialsOfRelease070(t, agent, then)

		checkKnownSender(t, agent, "198.18.5.1", then, "local users log in from it")
		checkKnownSender(t, agent, "2001:db8:600d::10", then, "mail accepted on 1 day")

		checkNamesOfRelease070(t, agent, then)
	})
}

func checkBlocksOfRelease070(t *testing.T, agent *agenttest.Agent, now time.Time) {
	checkDrops(t, agent, now, map[string]bool{
		"198.18.1.1":  true,
		"198.18.2.1":  true,
		"198.18.3.1":  true,
		"198.18.6.1":  false,
		"198.18.7.1":  true,
		"203.0.113.8": true,
	})

	for addr, want := range map[string]block.Rule{
		"198.18.4.1":  block.RuleCleared,
		"203.0.113.9": block.RuleManualAllow,
	} {
		if got := decideAddr(agent, addr, now).Rule; got != want {
			t.Errorf("Decide(%s).Rule = %v, want %v", addr, got, want)
		}
	}

	if decision := decideAddr(agent, "198.18.2.1", now); decision.Drop {
		checkReason(t, &decision, "dictionary attack, 106 points: earlier credit -90, "+
			"19 unknown recipients [unknown-recipient] +190, 2 probably deleted mailboxes [unknown-former] +6")
	}

	wantUntil := time.Date(2027, 1, 3, 5, 19, 31, 0, time.UTC)
	if got := decideAddr(agent, "198.18.7.1", now).Until; !got.Equal(wantUntil) {
		t.Errorf("the DNSBL block ends at %v, want %v", got, wantUntil)
	}
}

func checkScoresOfRelease070(t *testing.T, agent *agenttest.Agent, now time.Time) {
	type counts = map[string]uint32

	checkScores(t, agent, now, map[string]scoreRecord{
		"198.18.1.1": {Score: 299, Counts: counts{"unknown_recipient": 39}, Accepted: 6},
		"198.18.3.1": {Score: 164, Counts: counts{"auth_failure": 11, "lost_connection": 1}, LoginNames: 11},
		"198.18.4.1": {Score: 26, Counts: counts{"unknown_recipient": 10}, Accepted: 1},
		"198.18.5.1": {Logins: 1},
		"198.18.6.1": {Score: 99, Counts: counts{"unknown_recipient": 17}},
	})
}

func checkTrialsOfRelease070(t *testing.T, agent *agenttest.Agent, now time.Time) {
	at := func(hour, minute, second int) time.Time {
		return time.Date(2026, 12, 31, hour, minute, second, 0, time.UTC)
	}

	checkFirstTrials(t, agent, now, map[string]firstTrial{
		"198.18.1.1": {trials.Failed, 50, maillog.UnknownRecipient, at(5, 19, 19), at(5, 49, 19)},
		"198.18.3.1": {trials.Failed, 50, maillog.AuthFailure, at(5, 19, 12), at(5, 49, 12)},
	})

	for addr, want := range map[string]time.Time{"198.18.2.1": at(5, 34, 27), "198.18.7.1": at(8, 19, 30)} {
		p, _ := agent.Engine.ProbationOf(netip.MustParseAddr(addr), now)
		if p.Trials != 0 || !p.Next.Equal(want) {
			t.Errorf("%s has had %d trials and gets the next at %v, want 0 and %v", addr, p.Trials, p.Next, want)
		}
	}

	for addr, want := range map[string]bool{"198.18.1.1": true, "198.18.2.1": true, "198.18.3.1": false} {
		p, _ := agent.Engine.ProbationOf(netip.MustParseAddr(addr), now)
		if p.IsKnown != want {
			t.Errorf("ProbationOf(%s).IsKnown = %t, want %t", addr, p.IsKnown, want)
		}
		if got := p.NextDaily.Equal(p.Since.Add(time.Hour)); got != want {
			t.Errorf("%s gets a daily trial an hour after its block: %t, want %t", addr, got, want)
		}
	}
}

// checkNamesOfRelease070 checks what earlier releases did not store: the names that a client has repeated after its
// block, and the addresses from which a name has logged in. It changes the scores.
func checkNamesOfRelease070(t *testing.T, agent *agenttest.Agent, now time.Time) {
	observe := func(format, addr, name string) score.Observation {
		event := parseLine(t, agent, fmt.Sprintf(format, addr, name), now)
		result, _ := agent.History.Observe(event, now, now, new(score.Verdict))
		return result
	}

	if got := observe(unknownRecipientFormat, "198.18.6.1", "old8").Penalty; got != 10 {
		t.Errorf("the seventh repeated recipient after a block adds %v points, want 10", got)
	}

	const failures = 50 // enough to count as rapid
	var last score.Observation
	for range failures {
		last = observe(failedLoginFormat, "198.18.5.1", "user1")
	}
	if last.Login != score.RapidOwnLogin {
		t.Errorf("rapid failures from the user's address have the class %v, want %v", last.Login, score.RapidOwnLogin)
	}
}
