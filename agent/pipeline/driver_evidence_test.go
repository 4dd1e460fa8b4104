package pipeline_test

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/detect/allowance"
	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/agent/logs/stream"
)

// addManyBlocks gives the agent as many blocks as a very large attack has.
func addManyBlocks(t *testing.T, agent *agenttest.Agent, cause block.Cause) {
	now := time.Now()
	for i := range 20_000 {
		entry := block.Entry{
			Prefix: netip.PrefixFrom(agenttest.Attacker(100+i), 32),
			Kind:   block.Block,
			Cause:  cause,
			Scope:  block.ScopeMX,
			Until:  now.Add(time.Hour),
		}
		if _, err := agent.Table.Apply(entry, now); err != nil {
			t.Fatal(err)
		}
	}
}

// guessRecipients makes a client try n different recipients.
func guessRecipients(agent *agenttest.Agent, client string, n int) {
	for i := range n {
		agent.ProcessSMTPD(strings.ReplaceAll(agenttest.UnknownRecipient(client), "<x@", fmt.Sprintf("<x%d@", i)))
	}
}

// checkStoredEvidence checks that a client is blocked with a reason, and whether its log lines are stored.
func checkStoredEvidence(t *testing.T, agent *agenttest.Agent, client string, wantLines bool) {
	t.Helper()
	why, err := agent.Server.Why(netip.MustParsePrefix(client + "/32"))
	if err != nil {
		t.Fatal(err)
	}
	if !why.Decision.Drop || why.Rules() == "" {
		t.Fatalf("Why(%s) = %q with the rules %q, want a block with a reason", client, why.Words, why.Rules())
	}

	hasLines := why.Evidence != nil && len(why.Evidence.Samples) > 0
	if hasLines != wantLines || why.SummaryOnly == wantLines {
		t.Errorf("Why(%s) has log lines: %t, SummaryOnly: %t; want log lines: %t",
			client, hasLines, why.SummaryOnly, wantLines)
	}
}

func TestVeryLargeAttackStoresOnlySummaries(t *testing.T) {
	t.Parallel()
	const early, sender, returning = "198.18.1.1", "198.18.2.1", "198.18.3.1"
	agent := agenttest.New(t, agenttest.WithSpamtrap)
	guessRecipients(agent, early, 12)
	agent.State.PutEvidence(netip.MustParsePrefix(returning+"/32"), []byte(`{"samples": ["of an ended block"]}`))
	agent.Commit(t)
	addManyBlocks(t, agent, block.Trap)

	agent.Pipeline.Process(&stream.Batch{Input: "file:/log", Lines: agenttest.AttackLines(0, 1)})
	agent.ScoreDeliveries(sender, 1, time.Now())
	for _, client := range []string{early, sender, returning} {
		guessRecipients(agent, client, 40)
	}

	check := func(agent *agenttest.Agent) {
		checkStoredEvidence(t, agent, agenttest.Attacker(0).String(), false)
		checkStoredEvidence(t, agent, returning, false)
		checkStoredEvidence(t, agent, early, true)
		checkStoredEvidence(t, agent, sender, true)
	}
	check(agent)
	agent.Commit(t)
	check(agent.Restart(t))
}

func TestBlocksWithoutEvidenceAreNoAttack(t *testing.T) {
	t.Parallel()
	for _, cause := range []block.Cause{block.Manual, block.DNSBL} {
		t.Run(cause.String(), func(t *testing.T) {
			agent := agenttest.New(t)
			addManyBlocks(t, agent, cause)
			guessRecipients(agent, "198.18.1.1", 12)
			checkStoredEvidence(t, agent, "198.18.1.1", true)
		})
	}
}

func TestLogLinesOutlastAFirewall(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		time.Sleep(time.Until(time.Date(2027, 1, 3, 0, 0, 0, 0, time.UTC)))
		agent := openFixture(t, "testdata/state-0.10.0.db.gz")
		client := netip.MustParseAddr("198.18.1.1")

		report := allowance.Report{Addr: client.As16(), Update: allowance.Update{Traits: allowance.VerifiedName}}
		agent.Driver.Submit(engine.AllowanceReports{report})
		agent.Driver.Submit(engine.Tick{})

		if p, _ := agent.Engine.ProbationOf(client, time.Now()); p.IsFirewalled {
			t.Fatal("the client is firewalled despite its name")
		}
		checkStoredEvidence(t, agent, client.String(), true)
	})
}
