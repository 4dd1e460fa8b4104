package pipeline_test

import (
	"os"
	"testing"

	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/logs/stream"
)

func TestPastLogsCountAsReadAfterFirstStartAndRestart(t *testing.T) {
	t.Parallel()
	a := agenttest.OpenBeforeBackfill(t, nil)
	lines := make(chan stream.Batch, 1)
	lines <- stream.Batch{Input: a.Inputs.All[0].ID(), CaughtUp: true}

	a.Pipeline.Backfill(t.Context(), nil)
	a.Pipeline.BackfillCurrent(t.Context(), lines)
	if err := a.Pipeline.AwaitPastLogs(); err != nil {
		t.Errorf("AwaitPastLogs after the first start: %v", err)
	}

	a.Commit(t)
	state, err := os.ReadFile(a.Config.StatePath)
	if err != nil {
		t.Fatal(err)
	}
	if err := agenttest.OpenBeforeBackfill(t, state).Pipeline.AwaitPastLogs(); err != nil {
		t.Errorf("AwaitPastLogs after a restart: %v", err)
	}
}
