package feeds

import (
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/lib/task/tasktest"
)

// faultyTable panics in Put, which is called from a feed's goroutine.
type faultyTable struct {
	*fakeTable
	fault tasktest.Fault
}

func (t *faultyTable) Put(l block.FeedList) (bool, error) {
	t.fault.Check()
	return t.fakeTable.Put(l)
}

func TestRunRestartsAfterPanic(t *testing.T) {
	path := filepath.Join(t.TempDir(), "list.txt")
	if err := os.WriteFile(path, []byte("45.9.20.0/24\n"), 0o600); err != nil {
		t.Fatal(err)
	}

	synctest.Test(t, func(t *testing.T) {
		table := &faultyTable{fakeTable: &fakeTable{lists: map[string]block.FeedList{}}}
		f := New(testOptions(table, slog.New(slog.DiscardHandler), Feed{Name: "local", File: path}))

		table.fault.Arm()
		tasktest.Start(t, f.Run).WantPanic()

		tasktest.Start(t, f.Run)
		time.Sleep(2 * time.Minute) // longer than the random delay before the first fetch
		if lists := table.Lists(); len(lists) != 1 || lists[0].List.Len() != 1 {
			t.Errorf("after the restart, the lists are %+v, want one with one prefix; states: %+v", lists, f.States())
		}
	})
}
