package pipeline_test

import (
	"context"
	"fmt"
	"net/netip"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/pipeline"
)

const backfillMessages = 10_000

var backfillSender = netip.MustParseAddr("198.18.0.1")

// newBackfillAgent returns a new agent whose rotated log has backfillMessages messages from backfillSender.
func newBackfillAgent(t *testing.T) *agenttest.Agent {
	var text strings.Builder
	for i := range backfillMessages {
		at := time.Now().Add(time.Duration(i-backfillMessages) * time.Second).Format(time.RFC3339)
		fmt.Fprintf(&text, "%s mx postfix/smtpd[7]: 4B%08X: client=unknown[%s]\n", at, i, backfillSender)
		const queued = "from=<s@example.net>, size=4100, nrcpt=1 (queue active)"
		fmt.Fprintf(&text, "%s mx postfix/qmgr[8]: 4B%08X: %s\n", at, i, queued)
		fmt.Fprintf(&text, "%s mx postfix/qmgr[8]: 4B%08X: removed\n", at, i)
	}

	return newAgentWithLog(t, "mail.log.1", text.String())
}

func acceptedMessages(a *agenttest.Agent) uint32 {
	status, _ := a.LookupScore(backfillSender, time.Now())
	return status.Evidence.Accepted
}

// stopBackfill cancels the backfill at its first line, and saves the state as an agent does when it stops.
func stopBackfill(t *testing.T, a *agenttest.Agent) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	before := acceptedMessages(a)

	a.Pipeline.OnLine(cancel)
	a.Pipeline.Backfill(ctx, nil)
	a.Commit(t)

	if got := acceptedMessages(a); got <= before || got >= backfillMessages {
		t.Fatalf("%d messages were counted before the stop, want between %d and %d", got, before, backfillMessages)
	}
}

// checkBackfillFinishes restarts the agent twice. Each message must count once.
func checkBackfillFinishes(t *testing.T, a *agenttest.Agent) {
	t.Helper()
	for restart := 1; restart <= 2; restart++ {
		a = a.Restart(t)
		readLogs(t.Context(), t, a)
		if got := acceptedMessages(a); got != backfillMessages {
			t.Errorf("after restart %d, %d messages are counted, want %d", restart, got, backfillMessages)
		}
	}

	wantEqual(t, "the saved positions", savedValue(t, a, pipeline.BackfillPositionsKey), nil)
	if !a.FirstStart.IsZero() {
		t.Error("the start after the finished backfill counts as the first one, want an ordinary start")
	}
}

func TestBackfillContinuesAfterStop(t *testing.T) {
	t.Parallel()
	a := newBackfillAgent(t)
	stopBackfill(t, a)
	checkBackfillFinishes(t, a)
}

// The state file has only a commit that was requested in the middle of a line.
func TestBackfillContinuesAfterKill(t *testing.T) {
	t.Parallel()
	a := newBackfillAgent(t)

	// The first line starts a commit in the background. Each line yields to it until it has finished.
	committed := make(chan error, 1)
	commit := sync.OnceFunc(func() {
		go func() { committed <- a.State.Commit() }()
	})
	a.Pipeline.OnLine(func() {
		commit()
		if len(committed) == 0 {
			runtime.Gosched()
		}
	})

	a.Pipeline.Backfill(t.Context(), nil)
	if err := <-committed; err != nil {
		t.Fatal(err)
	}
	checkBackfillFinishes(t, a)
}

// After a downgrade, an older release reads the current log, which may since have been rotated.
func TestBackfillIsAbandonedOnceLogsHaveBeenFollowed(t *testing.T) {
	t.Parallel()
	a := newBackfillAgent(t)
	stopBackfill(t, a)
	a.Pipeline.Process(&stream.Batch{Input: "file:/log", Checkpoint: []byte("1")})
	a.Commit(t)

	if next := a.Restart(t); !next.FirstStart.IsZero() {
		t.Error("a start with a log checkpoint counts as the first one, want an ordinary start")
	}
}
