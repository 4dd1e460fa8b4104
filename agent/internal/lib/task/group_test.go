package task

import (
	"strings"
	"testing"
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

func TestPanicCancelsSiblingsAndReachesWait(t *testing.T) {
	g, ctx := WithContext(t.Context())
	g.Go(func() { <-ctx.Done() })
	g.Go(func() {
		var inner Group
		inner.Go(explode)
		inner.Wait()
	})

	defer func() {
		p, ok := recover().(*Panic)
		if !ok || p.Value != "injected" || !strings.Contains(p.Error(), "explode") {
			t.Errorf("Wait panicked with %v, want the original value and stack", p)
		}
	}()
	g.Wait()
}

func TestRecoverPassesPanicOfForeignGoroutine(t *testing.T) {
	g, ctx := WithContext(t.Context())
	go func() {
		defer g.Recover()
		explode()
	}()
	<-ctx.Done()

	defer func() {
		if p, ok := recover().(*Panic); !ok || p.Value != "injected" {
			t.Errorf("Wait panicked with %v, want the original value", p)
		}
	}()
	g.Wait()
}
