package pipeline_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/detect/dnslist"
	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// TestPanicSkipsOnlyOffendingLogLine checks that a line that causes a panic is skipped and counted, and that later
// lines are still processed.
func TestPanicSkipsOnlyOffendingLogLine(t *testing.T) {
	t.Parallel()
	agent := agenttest.New(t, agenttest.WithSpamtrap, agenttest.AllowPanics)
	process := func(lines [][]byte, checkpoint string) {
		agent.Pipeline.Process(&stream.Batch{Input: "file:/log", Lines: lines, Checkpoint: []byte(checkpoint)})
	}

	// Each attack line is a spamtrap hit of another client. The first three cause a panic.
	agent.Pipeline.WithoutEngine(func() { process(agenttest.AttackLines(0, 3), "1") })
	process(agenttest.AttackLines(3, 1), "2")

	if n := agent.Table.Count(time.Now()).Blocks; n != 1 {
		t.Errorf("got %d blocks, want 1 for the line without a panic", n)
	}
	if n := agent.Panics.Counts()["log line"]; n != 3 {
		t.Errorf("%d lines were skipped, want 3", n)
	}
}

// A block that no log line has caused directly is saved together with its evidence, whenever a commit happens.
func TestBlockAndEvidenceShareTransaction(t *testing.T) {
	t.Parallel()
	agent := agenttest.New(t)

	// Clients are blocked for their DNSBL listings while the test commits.
	stop := agenttest.Go(t, func(ctx context.Context) {
		for i := 0; i < 3000 && ctx.Err() == nil; i++ {
			finding := &dnslist.Finding{Source: agenttest.Attacker(i), TotalPoints: 200}
			agent.Driver.Submit(engine.DNSResult{Finding: finding})
		}
	})

	agenttest.Eventually(t, "a client is blocked", func() bool { return agent.Driver.BlocksMade() > 0 })
	agent.Commit(t)
	stop()

	next := agent.Restart(t)
	blocks, _ := next.Table.List(block.Query{}, time.Now())
	if len(blocks) == 0 {
		t.Fatal("no block was saved, want some")
	}
	for _, b := range blocks {
		if next.Evidence.Stored(b.Prefix) == nil {
			t.Fatalf("the block of %s was saved without its evidence, want both", b.Prefix)
		}
		if next.History.Standing(b.Prefix.Addr(), time.Now()).Evidence.Score == 0 {
			t.Fatalf("the block of %s was saved without its score, want both", b.Prefix)
		}
	}
}

// A password database's rejections count after a while, even if the client keeps its connections open and the log stays
// silent.
func TestHeldFailuresCountWithoutFurtherLines(t *testing.T) {
	t.Parallel()
	agent := agenttest.New(t)
	batch := stream.Batch{Input: "file:/log", ReadTime: time.Now().Add(-time.Minute), Checkpoint: []byte("1")}
	for i := range 12 {
		const format = "%s mx dovecot: auth: sql(user%d,198.18.0.7,<s%[2]d>): unknown user"
		batch.Lines = append(batch.Lines, fmt.Appendf(nil, format, batch.ReadTime.Format(time.RFC3339), i))
	}

	agent.Pipeline.Process(&batch)
	if agent.Drops("198.18.0.7") {
		t.Fatal("the client was blocked before another database could accept its logins, want a delay")
	}

	batches := make(chan stream.Batch, 1)
	batches <- stream.Batch{Input: batch.Input, Checkpoint: batch.Checkpoint} // starts the timer, but releases nothing
	agenttest.Go(t, func(ctx context.Context) { agent.Pipeline.Run(ctx, batches, nil) })
	agenttest.Eventually(t, "the client is blocked", func() bool { return agent.Drops("198.18.0.7") })
}

func TestPendingRecipientsAreNotCountedAsEvents(t *testing.T) {
	t.Parallel()
	agent := agenttest.New(t)
	batch := stream.Batch{Input: "file:/log", ReadTime: time.Now(), Checkpoint: []byte("1")}
	for _, line := range []string{
		"smtpd[1]: 4AB001: client=unknown[192.0.2.7]",
		"qmgr[2]: 4AB001: from=<a@example.net>, size=9, nrcpt=2 (queue active)",
		"virtual[3]: 4AB001: to=<a@example.org>, relay=virtual, status=deferred (over quota)",
		"virtual[3]: 4AB001: to=<b@example.org>, relay=virtual, status=deferred (over quota)",
		"virtual[3]: 4AB001: to=<a@example.org>, relay=virtual, status=bounced (over quota)",
		"virtual[3]: 4AB001: to=<b@example.org>, relay=virtual, status=sent (delivered to maildir)",
	} {
		batch.Lines = append(batch.Lines, []byte(batch.ReadTime.Format(time.RFC3339)+" mx postfix/"+line))
	}
	agent.Pipeline.Process(&batch)

	var status control.Status
	agent.Pipeline.Status(&status, map[string]string{})
	if n := status.Events["recipient"]; n != 1 {
		t.Errorf("the status has %d recipient events, want 1", n)
	}
}

func TestDiscardOfLastPendingRecipientIsCounted(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		s.process(logText(0, messageReceived,
			"postfix/qmgr[8]: 4AB001: from=<s@example.net>, size=9, nrcpt=2 (queue active)",
			"postfix/discard[9]: 4AB001: to=<a@example.org>, relay=none, dsn=2.0.0, status=sent (example.org)",
			"postfix/discard[9]: 4AB001: to=<b@example.org>, relay=none, dsn=2.0.0, status=sent (example.org)",
			"postfix/qmgr[8]: 4AB001: removed"))

		status, _ := s.status()
		wantEqual(t, "the events for the discarded message", status.Events[maillog.Other.String()], 1)
	})
}
