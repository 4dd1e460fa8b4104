package block

import (
	"testing"
	"time"
)

func TestListMarksMXBlockInsideBlockOfAllPorts(t *testing.T) {
	tab, _ := newTable(t)
	inner := manualBlock("192.0.2.7", forever)
	inner.Scope = ScopeMX
	mustApply(t, tab, inner, t0)
	mustApply(t, tab, manualBlock("192.0.2.0/24", t0.Add(time.Hour)), t0)

	rows, _ := tab.List(Query{}, t0)
	if len(rows) != 2 || rows[0].Widened || !rows[1].Widened || rows[1].Scope != ScopeMX {
		t.Errorf("List() = %+v, want the network and a widened block of the MX ports", rows)
	}

	rows, _ = tab.List(Query{}, t0.Add(2*time.Hour))
	if len(rows) != 1 || rows[0].Widened {
		t.Errorf("after the network has expired, List() = %+v, want a block that is not widened", rows)
	}
}
