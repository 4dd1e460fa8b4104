package task

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func TestMapRunsConcurrentlyAndKeepsOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		delays := []time.Duration{3 * time.Second, time.Second, 2 * time.Second}

		start := time.Now()
		got := Map(delays, func(delay time.Duration) time.Duration {
			time.Sleep(delay)
			return time.Since(start)
		})

		if !slices.Equal(got, delays) {
			t.Errorf("the calls ended after %v, want %v", got, delays)
		}
	})
}

func TestMapPassesPanicToCaller(t *testing.T) {
	defer func() {
		got := recover()
		if p, ok := got.(*Panic); !ok || p.Value != "failure" {
			t.Errorf("Map panicked with %v, want a *Panic with the value %q", got, "failure")
		}
	}()
	Map([]string{"failure"}, func(text string) int { panic(text) })
}
