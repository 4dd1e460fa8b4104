package health

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

var discard = slog.New(slog.DiscardHandler)

// The delay before a restart doubles from a second up to a minute, and starts over once the task has run for a while.
func TestSupervisorRestartsWithBackoff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		warnings := NewWarnings(discard)
		done := errors.New("done")

		// The task panics at once on its first eight runs, and after an hour on its ninth. The tenth returns.
		var delays []int
		lastPanic := time.Now()
		task := func(context.Context) error {
			delays = append(delays, int(time.Since(lastPanic).Seconds()))
			switch run := len(delays); run {
			case 9:
				time.Sleep(time.Hour)
			case 10:
				return done
			}
			lastPanic = time.Now()
			panic("injected")
		}

		err := Supervise(t.Context(), warnings, "feeds", task)

		if err != done {
			t.Errorf("Supervise returned %v, want the task's error", err)
		}
		if want := []int{0, 1, 2, 4, 8, 16, 32, 60, 60, 1}; !slices.Equal(delays, want) {
			t.Errorf("delays in seconds: %v, want %v", delays, want)
		}
		if w := warnings.All()["task feeds"]; !strings.Contains(w, `"feeds"`) || !strings.Contains(w, "9 so far") {
			t.Errorf("warning = %q, want one that names the task and counts 9 restarts", w)
		}
	})
}

func TestSupervisorStopsDuringBackoff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), minBackoff/2)
		defer cancel()

		var taskCtx context.Context
		err := Supervise(ctx, NewWarnings(discard), "feeds", func(ctx context.Context) error {
			if taskCtx != nil {
				t.Error("the task was restarted after the agent had stopped")
			}
			taskCtx = ctx
			panic("injected")
		})

		if err != nil {
			t.Errorf("Supervise = %v, want nil", err)
		}
		if got := taskCtx.Err(); got != context.Canceled {
			t.Errorf("the failed task's context has the error %v, want %v", got, context.Canceled)
		}
	})
}

func TestSupervisorDoesNotWarnAboutNormalReturn(t *testing.T) {
	warnings := NewWarnings(discard)
	err := Supervise(t.Context(), warnings, "feeds", func(context.Context) error { return nil })
	if err != nil {
		t.Errorf("Supervise = %v, want nil", err)
	}
	if got := warnings.All(); len(got) != 0 {
		t.Errorf("warnings = %v, want none", got)
	}
}
