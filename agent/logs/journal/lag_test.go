package journal

import (
	"fmt"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/logs/logtest"
	"github.com/mxshield/mxshield/agent/logs/stream"
)

func TestDelayIsAgeOfOldestUnreadRecord(t *testing.T) {
	now := time.Now()
	ago := func(age time.Duration) int64 { return now.Add(-age).UnixMicro() }
	records := ""
	for _, age := range []time.Duration{9 * time.Hour, 2 * time.Hour, time.Hour} {
		records += logtest.JournalJSON("__REALTIME_TIMESTAMP", fmt.Sprint(ago(age)))
	}
	in := newFastInput(logtest.FakeCommand(t, "echo '"+records+"'"))

	for lastRead, want := range map[time.Duration]time.Duration{9 * time.Hour: 2 * time.Hour, time.Hour: 0} {
		got := in.delayAt(t.Context(), stream.Checkpoint{Time: ago(lastRead)})
		if got.Round(time.Hour) != want {
			t.Errorf("after the record of %s ago: delay = %s, want %s", lastRead, got, want)
		}
	}
}
