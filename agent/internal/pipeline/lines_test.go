package pipeline_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/internal/detect/dnslist"
	"github.com/mxshield/mxshield/agent/internal/detect/engine"
	"github.com/mxshield/mxshield/agent/internal/logs/stream"
)

// TestPanicSkipsOnlyOffendingLogLine checks that a line that causes a panic is skipped and counted, and that later
// lines are still processed.
func TestPanicSkipsOnlyOffendingLogLine(t *testing.T) {
	t.Parallel()
	d := agenttest.New(t, agenttest.WithSpamtrap)
	d.Pipeline.WithoutEngine(func() {
		d.Pipeline.Process(&stream.Batch{Input: "file:/log", Lines: agenttest.AttackLines(0, 3), Checkpoint: []byte("1")})
	})
	d.Pipeline.Process(&stream.Batch{Input: "file:/log", Lines: agenttest.AttackLines(3, 1), Checkpoint: []byte("2")})
	if n := d.Table.Count(time.Now()).Blocks; n != 1 {
		t.Errorf("%d blocks", n)
	}
	if n := d.Panics.Counts()["log line"]; n != 3 {
		t.Errorf("%d lines were skipped", n)
	}
}

// A block that no log line has caused directly is saved together with its evidence, whenever a commit happens.
func TestBlockAndEvidenceShareTransaction(t *testing.T) {
	t.Parallel()
	d := agenttest.New(t)
	stop := agenttest.Go(t, func(ctx context.Context) {
		for i := 0; i < 3000 && ctx.Err() == nil; i++ {
			d.Driver.Submit(engine.DNSResult{Finding: &dnslist.Finding{Source: agenttest.Attacker(i), TotalPoints: 200}})
		}
	})
	agenttest.Eventually(t, "a client is blocked", func() bool { return d.Driver.BlocksMade() > 0 })
	d.Commit(t)
	stop()
	next := d.Restart(t)
	blocks, _ := next.Table.List(block.Query{}, time.Now())
	if len(blocks) == 0 {
		t.Fatal("no block was saved")
	}
	for _, b := range blocks {
		if next.Evidence.Stored(b.Prefix) == nil || next.History.Standing(b.Prefix.Addr(), time.Now()).Evidence.Score == 0 {
			t.Fatalf("the block of %s was saved without its evidence or its score", b.Prefix)
		}
	}
}

// A password database's rejections count after a while, even if the client keeps its connections open and the log stays
// silent.
func TestHeldFailuresCountWithoutFurtherLines(t *testing.T) {
	t.Parallel()
	d := agenttest.New(t)
	batch := stream.Batch{Input: "file:/log", ReadTime: time.Now().Add(-time.Minute), Checkpoint: []byte("1")}
	for i := range 12 {
		const format = "%s mx dovecot: auth: sql(user%d,198.18.0.7,<s%[2]d>): unknown user"
		batch.Lines = append(batch.Lines, fmt.Appendf(nil, format, batch.ReadTime.Format(time.RFC3339), i))
	}
	d.Pipeline.Process(&batch)
	if d.Drops("198.18.0.7") {
		t.Fatal("the client was blocked before another database could accept its logins")
	}
	batches := make(chan stream.Batch, 1)
	batches <- stream.Batch{Input: batch.Input, Checkpoint: batch.Checkpoint} // starts the timer, but releases nothing
	agenttest.Go(t, func(ctx context.Context) { d.Pipeline.Run(ctx, batches, nil) })
	agenttest.Eventually(t, "the client is blocked", func() bool { return d.Drops("198.18.0.7") })
}
