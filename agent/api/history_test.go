package api_test

import (
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/daemon/agenttest"
)

func TestHistorySurvivesRestart(t *testing.T) {
	t.Parallel()
	now := time.Now()
	agent := agenttest.New(t)
	agent.Server.RecordTotals(now.Add(-time.Hour))
	agent.Server.SaveHistory()
	agent.Commit(t)

	next := agent.Restart(t).Server
	next.RecordTotals(now)

	history := next.History()
	if len(history.Day) != 2 || len(history.Month) != 2 {
		t.Errorf("History = %+v, want two samples each for the day and the month", history)
	}
}
