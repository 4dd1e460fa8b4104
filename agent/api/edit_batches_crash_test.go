package api_test

import (
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/api"
	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/logs/stream"
)

// unblockBatchSize is the number of unblocks that the agent writes in one transaction.
const unblockBatchSize = 2000

func hasPenalty(agent *agenttest.Agent, client netip.Addr) bool {
	status, ok := agent.LookupScore(client, time.Now())
	return ok && status.Evidence.Score > 0
}

// After a crash at any commit, each saved unblock has reset the score of its client, and all other scores remain.
func TestBulkUnblockSurvivesCrashAtEachCommit(t *testing.T) {
	t.Parallel()
	const attackers = 3*unblockBatchSize + 10
	const suspect, allowed = "192.0.2.7", "192.0.2.8/32"

	agent := agenttest.New(t, agenttest.WithSpamtrap)
	agent.Pipeline.Process(&stream.Batch{Input: "file:/log", Lines: agenttest.AttackLines(0, attackers)})
	agent.ProcessDictionaryAttack(suspect, 2)
	agent.Commit(t)
	if _, err := agent.Server.Allow("root", netip.MustParsePrefix(allowed), 0, permanent, ""); err != nil {
		t.Fatal(err)
	}

	crash := func(wantUnblocked int) {
		t.Helper()
		next := agent.Restart(t)
		unblocked := 0
		for i := range attackers {
			client := agenttest.Attacker(i)
			isBlocked := next.Drops(client.String())
			if hasPenalty(next, client) != isBlocked {
				t.Fatalf("after %d unblocks, %s is blocked: %t, has a score: %t",
					wantUnblocked, client, isBlocked, !isBlocked)
			}
			if !isBlocked {
				unblocked++
			}
		}

		wantEqual(t, "number of saved unblocks", unblocked, wantUnblocked)
		wantEqual(t, "another client has its score", hasPenalty(next, netip.MustParseAddr(suspect)), true)
		isAllowed := next.Table.Allowed(netip.MustParsePrefix(allowed), time.Now())
		wantEqual(t, "the allowlist entry remains", isAllowed, true)
	}

	// The first change of a batch follows the commit of the previous one. A batch of scores waits in the queue for
	// two more commits.
	changes := 0
	onChange := func(*block.Result) {
		if changes%unblockBatchSize == 0 {
			crash(changes)
		}
		switch changes {
		case unblockBatchSize:
			agent.State.QueueBatch()
		case 3 * unblockBatchSize:
			agent.Commit(t)
			crash(changes)
		}
		changes++
	}

	editor := api.NewEditor(api.EditorOptions{
		State:  agent.State,
		Table:  agent.Table,
		Submit: agent.Driver.Submit,
		Hooks:  api.Hooks{OnChange: onChange},
	})
	if n, err := editor.UnblockAll("root", block.Query{}, time.Hour, "", unblock); n != attackers || err != nil {
		t.Fatalf("UnblockAll() = %d, %v, want %d, nil", n, err, attackers)
	}
	crash(attackers)
	agent.Commit(t)
	crash(attackers)
}
