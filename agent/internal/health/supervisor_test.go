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

func TestSupervisorRestartsWithBackoff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		warnings := NewWarnings(discard)
		done := errors.New("done")

		var delays []int
		failed := time.Now()
		err := NewSupervisor(warnings, discard).Run(t.Context(), "feeds", func(context.Context) error {
			delays = append(delays, int(time.Since(failed).Seconds()))
			switch len(delays) {
			case 9:
				time.Sleep(time.Hour)
			case 10:
				return done
			}
			failed = time.Now()
			panic("injected")
		})

		if err != done {
			t.Errorf("Run returned %v, want the task's error", err)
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

		var first context.Context
		err := NewSupervisor(NewWarnings(discard), discard).Run(ctx, "feeds", func(ctx context.Context) error {
			if first != nil {
				t.Error("the task was restarted after the agent had stopped")
			}
			first = ctx
			panic("injected")
		})

		if err != nil || first.Err() != context.Canceled {
			t.Errorf("Run returned %v, and the failed task's context has %v; want nil and canceled", err, first.Err())
		}
	})
}

func TestSupervisorDoesNotWarnAboutNormalReturn(t *testing.T) {
	warnings := NewWarnings(discard)
	err := NewSupervisor(warnings, discard).Run(t.Context(), "feeds", func(context.Context) error { return nil })
	if err != nil || len(warnings.All()) != 0 {
		t.Errorf("Run = %v with the warnings %v, want neither", err, warnings.All())
	}
}
