package api_test

import (
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
)

func TestUnsavedBulkUnblockIsLeftToNextCommit(t *testing.T) {
	t.Parallel()
	const blocks = 3
	agent := agenttest.New(t)
	blockMany(t, agent, blocks, "198.18.0.0", block.Dictionary, time.Now())
	agent.Commit(t)
	agent.State.Close()

	if _, err := agent.Server.UnblockAll("root", block.Query{}, time.Hour, "", unblock); err == nil {
		t.Fatal("UnblockAll() has succeeded without a state file")
	}
	wantEqual(t, "number of entries for the next commit", len(agent.Table.Drain()), blocks)
}
