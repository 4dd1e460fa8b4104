package health

import (
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/control"
)

func TestWarningEndsADayAfterItsLastEvent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := slog.New(slog.DiscardHandler)
		warnings, panics := NewWarnings(log), NewPanics(log)
		wantCount := func(want int) {
			t.Helper()
			all := warnings.All()
			panics.Status(new(control.Status), all)
			if len(all) != want {
				t.Errorf("the warnings are %q, want %d", all, want)
			}
		}

		warnings.Warn("config", "a lasting problem", nil)
		for range 2 {
			warnings.WarnUnenforced(errors.New("no memory"))
			panics.Add("log line", time.Now())
			time.Sleep(23 * time.Hour)
			wantCount(3)
		}

		time.Sleep(time.Hour)
		wantCount(1)
	})
}
