package store_test

import (
	"bytes"
	"net/netip"
	"os"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/internal/logs/stream"
)

// attack makes the agent read log lines that block n attackers, starting with the given one.
func attack(agent *agenttest.Agent, first, n int, checkpoint string) {
	lines := agenttest.AttackLines(first, n)
	agent.Pipeline.Process(&stream.Batch{Input: "file:/log", Lines: lines, Checkpoint: []byte(checkpoint)})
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
	attack(agent, 0, 100, "1")
	agent.Commit(t)
	for i := range 5 {
		attack(agent, 100+i*100, 100, "2")
		agent.State.QueueBatch()
	}

	unblocked := netip.PrefixFrom(agenttest.Attacker(7), 32)
	other := netip.PrefixFrom(agenttest.Attacker(8), 32)
	if _, err := agent.Server.Unblock("root", []netip.Prefix{unblocked}, 0, "a customer"); err != nil {
		t.Fatal(err)
	}

	// After a kill, the file has the unblock, but not the 500 queued blocks.
	next := agent.Restart(t)
	now := time.Now()
	if n := next.Table.Count(now).Blocks; n != 99 {
		t.Fatalf("after a kill, there are %d blocks, want 99: the unblock must not wait for the queued batches", n)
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
	if n := next.Table.Count(now).Blocks; n != 599 {
		t.Errorf("after a commit, there are %d blocks, want 599", n)
	}
	if got := next.State.PendingScoreResets(); got != nil {
		t.Errorf("after a commit, PendingScoreResets() = %v, want none", got)
	}
}

// If a source is blocked and immediately unblocked, the history shows both in that order.
func TestHistoryOrdersBlockBeforeUnblock(t *testing.T) {
	t.Parallel()
	agent := agenttest.New(t, agenttest.WithSpamtrap)
	attack(agent, 0, 1, "1")
	p := netip.MustParsePrefix("20.0.0.0/32")
	if _, err := agent.Server.Unblock("root", []netip.Prefix{p}, 0, ""); err != nil {
		t.Fatal(err)
	}

	for range 2 { // check the pending records first, then the committed ones
		wantUnblockAfterBlock(t, agent, p)
		agent.Commit(t)
	}
}

// If the state file of a running agent is truncated, the agent writes all blocks to a new file.
func TestTruncatedFileIsRecreated(t *testing.T) {
	t.Parallel()
	agent := agenttest.New(t, agenttest.WithSpamtrap)
	attack(agent, 0, 400, "1")
	agent.Commit(t)

	if err := os.Truncate(agent.Config.StatePath, 8192); err != nil {
		t.Fatal(err)
	}
	if _, err := agent.Server.Why(netip.MustParsePrefix("20.7.0.0/32")); err != nil {
		t.Errorf("Why with a truncated file: %v", err)
	}
	if _, err := agent.Server.Block("root", netip.MustParsePrefix("198.18.0.1/32"), 0, true, ""); err != nil {
		t.Errorf("Block with a truncated file: %v", err)
	}

	next := agent.Restart(t)
	if n := next.Table.Count(time.Now()).Blocks; n != 401 {
		t.Errorf("the new file has %d blocks, want 401", n)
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

	for day, want := range []bool{true, false, false, false, false, false, false, true, false} {
		if got := purgeCopiesFile(t, agent, now.AddDate(0, 0, day)); got != want {
			t.Errorf("day %d: the file was copied: %t, want %t", day, got, want)
		}
		agent.Commit(t)
	}

	for day, want := range map[int]bool{13: false, 15: true} {
		if got := purgeCopiesFile(t, agent.Restart(t), now.AddDate(0, 0, day)); got != want {
			t.Errorf("day %d, after a restart: the file was copied: %t, want %t", day, got, want)
		}
	}
}

// The evidence of a block contains log lines, so the weekly purge erases it even if the file needs no compaction.
func TestPurgeErasesEvidenceOfEndedBlocks(t *testing.T) {
	t.Parallel()
	agent := agenttest.New(t, agenttest.WithSpamtrap)
	attack(agent, 0, 1, "1")
	blocked := netip.PrefixFrom(agenttest.Attacker(0), 32)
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
