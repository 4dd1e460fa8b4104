package api_test

import (
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/daemon/agenttest"
)

func TestHistorySurvivesRestart(t *testing.T) {
	t.Parallel()
	now := time.Now()
	agent := agenttest.New(t)
	c := agent.Server.DropHistory
	c.RecordTotals(now.Add(-time.Hour))
	c.SaveHistory()
	agent.Commit(t)

	next := agent.Restart(t).Server
	next.DropHistory.RecordTotals(now)
	if h := next.History(); len(h.Day) != 2 || len(h.Month) != 2 {
		t.Errorf("%+v", h)
	}
}
