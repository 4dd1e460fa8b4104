package engine

import (
	"testing"
)

func TestStepReplacesEarlierEffects(t *testing.T) {
	f := newFixture(t)
	out := f.attack(client)

	f.Step(&Clock{Now: f.now}, Tick{}, &out)

	if len(out.Decisions) > 0 || out.QueryLists {
		t.Errorf("the effects of a tick are %+v, want none of the preceding attack", out)
	}
}

func TestTickDeletesLedgerOfInactiveClient(t *testing.T) {
	f := newFixture(t)
	f.send(mailing{}, 10)
	if _, ok := f.AllowanceOf(addr(client), f.now); !ok {
		t.Fatal("the client has no ledger after its mailing, want one")
	}

	f.wait(365 * day)
	if _, ok := f.AllowanceOf(addr(client), f.now); ok {
		t.Error("the client has a ledger after a year, want none")
	}
}
