package task

import (
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestWaitReturnsAfterAllGoroutines(t *testing.T) {
	var g Group
	done := make([]bool, 10)
	for i := range done {
		g.Go(func() { done[i] = true })
	}
	g.Wait()

	for i, ok := range done {
		if !ok {
			t.Errorf("goroutine %d had not finished", i)
		}
	}
}

func explode() { panic("injected") }

// panicOfWait calls g.Wait and returns the *Panic with which it panics.
func panicOfWait(t *testing.T, g *Group) *Panic {
	t.Helper()
	var recovered any
	func() {
		defer func() { recovered = recover() }()
		g.Wait()
	}()

	p, ok := recovered.(*Panic)
	if !ok {
		t.Fatalf("Wait panicked with %v, want a *Panic", recovered)
	}
	return p
}

// A panic in a nested group cancels the context of the outer one, whose Wait panics with the original value and stack.
func TestPanicCancelsSiblingsAndReachesWait(t *testing.T) {
	g, ctx := WithContext(t.Context())
	g.Go(func() { <-ctx.Done() })
	g.Go(func() {
		var inner Group
		inner.Go(explode)
		inner.Wait()
	})

	p := panicOfWait(t, g)
	if p.Value != "injected" {
		t.Errorf("value of the panic = %v, want injected", p.Value)
	}
	if !strings.Contains(p.Error(), "explode") {
		t.Errorf("text of the panic = %q, want a stack with explode", p.Error())
	}
}

func TestRecoverPassesPanicOfForeignGoroutine(t *testing.T) {
	g, ctx := WithContext(t.Context())
	go func() {
		defer g.Recover()
		explode()
	}()
	<-ctx.Done()

	if p := panicOfWait(t, g); p.Value != "injected" {
		t.Errorf("value of the panic = %v, want injected", p.Value)
	}
}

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
