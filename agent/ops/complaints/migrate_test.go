package complaints

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"
)

// hoursAgo returns a time as JSON.
func hoursAgo(hours time.Duration) []byte {
	encoded, _ := json.Marshal(time.Now().Add(-hours * time.Hour))
	return encoded
}

func TestRecordsOfEarlierReleasesAreConverted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node := newNode(t, nil, sharing)
		state := node.options.State
		state.Put("complaints", fmt.Appendf(nil,
			`{"45.9.20.7/32":[{"r":1,"t":%s,"w":1},{"r":2,"t":%s,"w":1}]}`, hoursAgo(25), hoursAgo(1)))
		state.Put("complaint history", fmt.Appendf(nil, `{"45.9.20.8/32":[{"r":3,"t":%s,"w":1}]}`, hoursAgo(30)))
		state.Put("complaint queue", fmt.Appendf(nil,
			`{"pending":[{"client":"45.9.20.7","id":7,"at":%[1]s,"reporter":{"r":4}}],`+
				`"rejected":[{"time":%[1]s,"reason":"not in the log"}]}`, hoursAgo(1)))

		check := func(when string) {
			node.wantState(when, 1, 1)
			if got := node.options.Counter.historyOf(netip.MustParsePrefix("45.9.20.8/32")); len(got) != 1 {
				t.Errorf("%s: history = %v, want one complaint", when, got)
			}
			if got := node.statusAfter(0).Rejected; len(got) != 1 {
				t.Errorf("%s: rejected reports = %v, want one", when, got)
			}
		}

		node.restart()
		check("after the upgrade")

		node.options.State.QueueBatch()
		node.crash()
		check("after the first save was lost")

		node.restart()
		check("after the first save")

		// The old records must not bring back what has been removed since.
		node.verifyNextBatch(t.Context())
		node.options.Counter.Forget([]netip.Prefix{node.options.Block.SourceOf(spammer)})
		node.restart()
		node.wantState("after an unblock", 0, 0)
	})
}

// After a rollback to release 0.13.5, the state file has both formats.
func TestOldRecordReplacesOnlyItsOwnSources(t *testing.T) {
	for _, tt := range []struct {
		record        string
		wantReporters int
	}{
		{`{"45.9.20.7/32":[{"r":2,"t":TIME,"w":1},{"r":3,"t":TIME,"w":1}]}`, 2},
		{`{"45.9.20.8/32":[{"r":2,"t":TIME,"w":1}]}`, 1},
		{`null`, 1},
		{`{`, 1},
	} {
		synctest.Test(t, func(t *testing.T) {
			node := newNode(t, nil, sharing)
			state := node.options.State
			state.Put("complaints/45.9.20.7/32", fmt.Appendf(nil, `{"complaints":[{"r":1,"t":%s,"w":1}]}`, hoursAgo(2)))
			state.Put("complaints", bytes.ReplaceAll([]byte(tt.record), []byte("TIME"), hoursAgo(1)))

			node.restart()
			node.wantState("after the upgrade with "+tt.record, 0, tt.wantReporters)

			node.restart()
			node.wantState("after the first save with "+tt.record, 0, tt.wantReporters)
		})
	}
}
