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

// A manual change reaches the disk ahead of many queued blocks and survives a kill.
func TestUnblockSurvivesKill(t *testing.T) {
	t.Parallel()
	d := agenttest.New(t, agenttest.WithSpamtrap)
	d.Pipeline.Process(&stream.Batch{Input: "file:/log", Lines: agenttest.AttackLines(0, 100), Checkpoint: []byte("1")})
	d.Commit(t)
	for i := range 5 {
		d.Pipeline.Process(&stream.Batch{Input: "file:/log", Lines: agenttest.AttackLines(100+i*100, 100), Checkpoint: []byte("2")})
		d.State.QueueBatch()
	}
	unblocked := netip.PrefixFrom(agenttest.Attacker(7), 32)
	other := netip.PrefixFrom(agenttest.Attacker(8), 32)
	if _, err := d.Server.Unblock("root", []netip.Prefix{unblocked}, 0, "a customer"); err != nil {
		t.Fatal(err)
	}
	next := d.Restart(t)
	now := time.Now()
	if n := next.Table.Count(now).Blocks; n != 99 {
		t.Fatalf("%d blocks are on disk: the unblock waited for the queued batches", n)
	}
	if next.Table.Decide(unblocked, now).Drop || !next.Table.Decide(other, now).Drop {
		t.Errorf("after a kill: %+v and %+v", next.Table.Decide(unblocked, now), next.Table.Decide(other, now))
	}
	if a, ok := next.LookupScore(unblocked.Addr(), now); ok && a.Evidence.Score > 0 {
		t.Errorf("after a kill it has its old score of %.0f again", a.Evidence.Score)
	}
	if h, err := next.State.History(unblocked, 10); err != nil || len(h) != 2 || h[0].Action != "unblock" {
		t.Errorf("history: %v, %v", h, err)
	}

	d.Commit(t)
	next = d.Restart(t)
	if n := next.Table.Count(now).Blocks; n != 599 {
		t.Errorf("%d blocks, not 599", n)
	}
	if next.State.PendingScoreResets() != nil {
		t.Errorf("scores are reset again at each start: %v", next.State.PendingScoreResets())
	}
}

// If a source is blocked and immediately unblocked, the history shows both in that order.
func TestHistoryOrdersBlockBeforeUnblock(t *testing.T) {
	t.Parallel()
	d := agenttest.New(t, agenttest.WithSpamtrap)
	d.Pipeline.Process(&stream.Batch{Input: "file:/log", Lines: agenttest.AttackLines(0, 1), Checkpoint: []byte("1")})
	p := netip.MustParsePrefix("20.0.0.0/32")
	if _, err := d.Server.Unblock("root", []netip.Prefix{p}, 0, ""); err != nil {
		t.Fatal(err)
	}
	for range 2 { // check the pending records first, then the committed ones
		h, err := d.State.History(p, 10)
		if err != nil || len(h) != 2 || h[0].Action != "unblock" || h[1].Action != "block" {
			t.Errorf("history: %v, %v", h, err)
		}
		d.Commit(t)
	}
}

// If the state file of a running agent is truncated, the agent writes all blocks to a new file.
func TestTruncatedFileIsRecreated(t *testing.T) {
	t.Parallel()
	d := agenttest.New(t, agenttest.WithSpamtrap)
	d.Pipeline.Process(&stream.Batch{Input: "file:/log", Lines: agenttest.AttackLines(0, 400), Checkpoint: []byte("1")})
	d.Commit(t)
	if err := os.Truncate(d.Config.StatePath, 8192); err != nil {
		t.Fatal(err)
	}
	if _, err := d.Server.Why(netip.MustParsePrefix("20.7.0.0/32")); err != nil {
		t.Errorf("why: %v", err)
	}
	if _, err := d.Server.Block("root", netip.MustParsePrefix("198.18.0.1/32"), 0, true, ""); err != nil {
		t.Errorf("block: %v", err)
	}
	next := d.Restart(t)
	if n := next.Table.Count(time.Now()).Blocks; n != 401 || next.State.Seed() != d.State.Seed() {
		t.Errorf("%d blocks are in the new file, seed %d for %d", n, next.State.Seed(), d.State.Seed())
	}
	if d.Warnings.All()["state"] == "" {
		t.Error("there is no warning about the recreated file")
	}
}

// The weekly schedule for copying the state file also holds across a restart.
func TestStateFileIsPurgedWeekly(t *testing.T) {
	t.Parallel()
	d := agenttest.New(t, agenttest.WithSpamtrap)
	now := time.Now()
	is := func() os.FileInfo {
		fi, err := os.Stat(d.Config.StatePath)
		if err != nil {
			t.Fatal(err)
		}
		return fi
	}
	for day, want := range []bool{true, false, false, false, false, false, false, true, false} {
		before := is()
		d.State.PurgeIfDue(t.Context(), now.AddDate(0, 0, day))
		if got := !os.SameFile(before, is()); got != want {
			t.Errorf("day %d: copied %v", day, got)
		}
		d.Commit(t)
	}
	for day, want := range map[int]bool{13: false, 15: true} {
		next := d.Restart(t)
		before, _ := os.Stat(next.Config.StatePath)
		next.State.PurgeIfDue(t.Context(), now.AddDate(0, 0, day))
		if after, _ := os.Stat(next.Config.StatePath); os.SameFile(before, after) == want {
			t.Errorf("after a restart, day %d: copied %v", day, !want)
		}
	}
}

// The evidence of a block contains log lines, so the weekly purge erases it even if the file needs no compaction.
func TestPurgeErasesEvidenceOfEndedBlocks(t *testing.T) {
	t.Parallel()
	d := agenttest.New(t, agenttest.WithSpamtrap)
	d.Pipeline.Process(&stream.Batch{Input: "file:/log", Lines: agenttest.AttackLines(0, 1), Checkpoint: []byte("1")})
	blocked := netip.PrefixFrom(agenttest.Attacker(0), 32)
	ended := netip.MustParsePrefix("198.18.0.1/32")
	d.State.PutEvidence(ended, []byte("log lines of an ended block"))
	d.Commit(t)
	d.State.PurgeIfDue(t.Context(), time.Now())
	file, err := os.ReadFile(d.Config.StatePath)
	if err != nil || bytes.Contains(file, []byte("log lines of an ended block")) {
		t.Errorf("the state file still has the evidence of an ended block (%v)", err)
	}
	if d.State.Evidence(blocked) == nil {
		t.Error("the evidence of a current block was erased")
	}
}
