package daemon

import (
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/ops/api"
)

// TestHistoryOverRestart: the charts go on where the agent before stopped.
func TestHistoryOverRestart(t *testing.T) {
	now := time.Now()
	d := openTrapped(t, t.TempDir())
	c := api.NewCounts(d.Office)
	c.Note(now.Add(-time.Hour))
	c.Store()
	if err := d.Keeper.Commit(); err != nil {
		t.Fatal(err)
	}

	next := api.New(d.onDisk(t).Office, nil, nil)
	next.Counts.Note(now)
	if h := next.History(); len(h.Day) != 2 || len(h.Month) != 2 {
		t.Errorf("%+v", h)
	}
}
