package integration_test

import (
	"bytes"
	"net/netip"
	"os"
	"strconv"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/logs/stream"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

// blockAttackers makes the agent read log lines that block the attackers with the numbers from to to-1.
func blockAttackers(agent *agenttest.Agent, from, to int) {
	lines := agenttest.AttackLines(from, to-from)
	agent.Pipeline.Process(&stream.Batch{Input: "file:/log", Lines: lines, Checkpoint: []byte(strconv.Itoa(to))})
}

// attackerPrefix returns the prefix that is blocked for attacker number i.
func attackerPrefix(i int) netip.Prefix { return netip.PrefixFrom(agenttest.Attacker(i), 32) }

// unblock unblocks p without a grace period, as root.
func unblock(t *testing.T, agent *agenttest.Agent, p netip.Prefix) {
	t.Helper()
	if _, err := agent.Server.Unblock("root", []netip.Prefix{p}, 0, "a customer"); err != nil {
		t.Fatalf("Unblock(%s): %v", p, err)
	}
}

// wantUnblockAfterBlock checks that the history of p consists of a block and a later unblock.
func wantUnblockAfterBlock(t *testing.T, agent *agenttest.Agent, p netip.Prefix) {
	t.Helper()
	got, err := agent.State.History(p, 10)
	if err != nil {
		t.Fatalf("History(%s): %v", p, err)
	}
	if len(got) != 2 || got[0].Action != "unblock" || got[1].Action != "block" {
		t.Errorf("History(%s) = %v, want an unblock and an earlier block", p, got)
	}
}

// purgeCopiesFile calls PurgeIfDue, and reports whether that has replaced the state file.
func purgeCopiesFile(t *testing.T, agent *agenttest.Agent, now time.Time) bool {
	t.Helper()
	stat := func() os.FileInfo {
		info, err := os.Stat(agent.Config.StatePath)
		if err != nil {
			t.Fatal(err)
		}
		return info
	}

	before := stat()
	agent.State.PurgeIfDue(t.Context(), now)
	return !os.SameFile(before, stat())
}

// A manual change reaches the disk ahead of many queued blocks and survives a kill.
func TestUnblockSurvivesKill(t *testing.T) {
	t.Parallel()
	agent := agenttest.New(t, agenttest.WithSpamtrap)

	// Commit some blocks, and queue five more batches of them.
	const committed, total, perBatch = 100, 600, 100
	blockAttackers(agent, 0, committed)
	agent.Commit(t)
	for from := committed; from < total; from += perBatch {
		blockAttackers(agent, from, from+perBatch)
		agent.State.QueueBatch()
	}

	unblocked := attackerPrefix(7)
	other := attackerPrefix(8)
	unblock(t, agent, unblocked)

	// After a kill, the file has the unblock, but not the queued blocks.
	next := agent.Restart(t)
	now := time.Now()
	if n := next.Table.Count(now).Blocks; n != committed-1 {
		t.Fatalf("after a kill, there are %d blocks, want %d: the unblock must not wait for the queue", n, committed-1)
	}
	if got := next.Table.Decide(unblocked, now); got.Drop {
		t.Errorf("after a kill, Decide(%s) = %+v, want no drop", unblocked, got)
	}
	if got := next.Table.Decide(other, now); !got.Drop {
		t.Errorf("after a kill, Decide(%s) = %+v, want a drop", other, got)
	}
	if got, ok := next.LookupScore(unblocked.Addr(), now); ok && got.Evidence.Score > 0 {
		t.Errorf("after a kill, the score of %s is %.0f, want it reset", unblocked, got.Evidence.Score)
	}
	wantUnblockAfterBlock(t, next, unblocked)

	// After a full commit, it has all blocks, and the score reset is complete.
	agent.Commit(t)
	next = agent.Restart(t)
	if n := next.Table.Count(now).Blocks; n != total-1 {
		t.Errorf("after a commit, there are %d blocks, want %d", n, total-1)
	}
	if got := next.State.PendingScoreResets(); got != nil {
		t.Errorf("after a commit, PendingScoreResets() = %v, want none", got)
	}
}

// If a source is blocked and immediately unblocked, the history shows both in that order.
func TestHistoryOrdersBlockBeforeUnblock(t *testing.T) {
	t.Parallel()
	agent := agenttest.New(t, agenttest.WithSpamtrap)
	blockAttackers(agent, 0, 1)
	p := attackerPrefix(0)
	unblock(t, agent, p)

	wantUnblockAfterBlock(t, agent, p) // from the pending records
	agent.Commit(t)
	wantUnblockAfterBlock(t, agent, p) // from the committed ones
}

// If the state file of a running agent is truncated, the agent writes all blocks to a new file.
func TestTruncatedFileIsRecreated(t *testing.T) {
	t.Parallel()
	agent := agenttest.New(t, agenttest.WithSpamtrap)
	const attackers = 400
	blockAttackers(agent, 0, attackers)
	agent.Commit(t)

	const metaPagesSize = 2 * 4096 // all records come after these pages
	if err := os.Truncate(agent.Config.StatePath, metaPagesSize); err != nil {
		t.Fatal(err)
	}

	// Commands still work. The manual block is written at once, which reveals the damage.
	if _, err := agent.Server.Why(netip.MustParsePrefix("20.7.0.0/32")); err != nil {
		t.Errorf("Why with a truncated file: %v", err)
	}
	const forever = true
	if _, err := agent.Server.Block("root", netip.MustParsePrefix("198.18.0.1/32"), 0, forever, ""); err != nil {
		t.Errorf("Block with a truncated file: %v", err)
	}

	next := agent.Restart(t)
	if n := next.Table.Count(time.Now()).Blocks; n != attackers+1 {
		t.Errorf("the new file has %d blocks, want %d automatic ones and the manual one", n, attackers)
	}
	if got, want := next.State.Seed(), agent.State.Seed(); got != want {
		t.Errorf("the new file has the seed %d, want %d", got, want)
	}
	if agent.Warnings.All()["state"] == "" {
		t.Error("there is no warning about the recreated file")
	}
}

// The weekly schedule for copying the state file also holds across a restart.
func TestStateFileIsPurgedWeekly(t *testing.T) {
	t.Parallel()
	agent := agenttest.New(t, agenttest.WithSpamtrap)
	now := time.Now()

	for day := range 9 {
		want := day == 0 || day == 7
		got := purgeCopiesFile(t, agent, now.AddDate(0, 0, day))
		if got != want {
			t.Errorf("day %d: the file was copied: %t, want %t", day, got, want)
		}
		agent.Commit(t)
	}

	// The next copy is due on day 14.
	if purgeCopiesFile(t, agent.Restart(t), now.AddDate(0, 0, 13)) {
		t.Error("after a restart on day 13, the file was copied, want no copy yet")
	}
	if !purgeCopiesFile(t, agent.Restart(t), now.AddDate(0, 0, 15)) {
		t.Error("after a restart on day 15, the file was not copied, want a copy")
	}
}

// The evidence of a block contains log lines, so the weekly purge erases it even if the file needs no compaction.
func TestPurgeErasesEvidenceOfEndedBlocks(t *testing.T) {
	t.Parallel()
	agent := agenttest.New(t, agenttest.WithSpamtrap)
	blockAttackers(agent, 0, 1)
	blocked := attackerPrefix(0)
	ended := netip.MustParsePrefix("198.18.0.1/32")
	agent.State.PutEvidence(ended, []byte("log lines of an ended block"))
	agent.Commit(t)

	agent.State.PurgeIfDue(t.Context(), time.Now())

	file, err := os.ReadFile(agent.Config.StatePath)
	if err != nil {
		t.Fatal(err)
	}
	if bytes.Contains(file, []byte("log lines of an ended block")) {
		t.Error("the state file still has the evidence of an ended block, want it erased")
	}
	if agent.State.Evidence(blocked) == nil {
		t.Error("the evidence of a current block was erased, want it kept")
	}
}
