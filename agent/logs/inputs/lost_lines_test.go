package inputs

import (
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/logs/stream"
)

func TestWarningsAboutLostLinesEndAfterADay(t *testing.T) {
	at := time.Date(2026, 3, 2, 10, 0, 0, 0, time.UTC)
	status := stream.Status{Suppressed: 5, SuppressedAt: at, Dropped: 5, DroppedAt: at}
	for age, want := range map[time.Duration]int{23 * time.Hour: 2, 24 * time.Hour: 0} {
		warnings := map[string]string{}
		addWarnings(warnings, &status, at.Add(age))
		if len(warnings) != want {
			t.Errorf("after %v, the warnings are %q, want %d", age, warnings, want)
		}
	}
}
