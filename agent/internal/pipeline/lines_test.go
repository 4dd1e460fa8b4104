package pipeline_test

import (
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/internal/logs/tail"
)

// TestPanicSkipsOnlyOffendingLogLine checks that a line that causes a panic is skipped and counted, and that later
// lines are still processed.
func TestPanicSkipsOnlyOffendingLogLine(t *testing.T) {
	t.Parallel()
	d := agenttest.New(t, agenttest.WithSpamtrap)
	d.Pipeline.WithoutEngine(func() {
		d.Pipeline.Process(&tail.Batch{Input: "file:/log", Lines: agenttest.AttackLines(0, 3), Checkpoint: []byte("1")})
	})
	d.Pipeline.Process(&tail.Batch{Input: "file:/log", Lines: agenttest.AttackLines(3, 1), Checkpoint: []byte("2")})
	if n := d.Table.Count(time.Now()).Blocks; n != 1 {
		t.Errorf("%d blocks", n)
	}
	if n := d.Panics.Counts()["log line"]; n != 3 {
		t.Errorf("%d lines were skipped", n)
	}
}
