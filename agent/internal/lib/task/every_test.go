package task

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func TestEveryCallsFuncUntilContextIsCanceled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 3500*time.Millisecond)
		defer cancel()
		start := time.Now()
		var got []time.Duration
		Every(ctx, time.Second, func(now time.Time) { got = append(got, now.Sub(start)) })
		if want := []time.Duration{time.Second, 2 * time.Second, 3 * time.Second}; !slices.Equal(got, want) {
			t.Errorf("ticks at %v, want %v", got, want)
		}
	})
}
