package wiring_test

import (
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/detect/allowance"
	"github.com/mxshield/mxshield/agent/detect/engine"
)

// An ordinary commit omits a ledger that has only a few misses of a peer.
func TestStopSavesSmallLedger(t *testing.T) {
	client := agenttest.Attacker(1)
	agent := agenttest.New(t)
	agent.Driver.Submit(engine.AllowanceReports{{Addr: client.As16(), Update: allowance.Update{Misses: 10}}})

	agent.Commit(t)
	if got, ok := agent.Restart(t).Engine.AllowanceOf(client, time.Now()); ok {
		t.Errorf("after a crash, the ledger is %+v, want none", got)
	}

	if err := agent.Save(); err != nil {
		t.Fatal(err)
	}
	if got, ok := agent.Restart(t).Engine.AllowanceOf(client, time.Now()); !ok || got.Guesses < 9 {
		t.Errorf("after a stop, the ledger is %+v, want one with 10 misses", got)
	}
}
