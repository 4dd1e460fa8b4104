// Package task runs goroutines whose panics reach the goroutine that waits for them. An unrecovered panic in any
// goroutine ends the process, so code that runs under a supervisor must start its goroutines through a Group.
package task

import (
	"context"
	"fmt"
	"runtime/debug"
	"sync"
	"sync/atomic"
)

// A Group is like a sync.WaitGroup, except that Wait re-raises the first panic of its goroutines. The zero value is
// ready to use.
type Group struct {
	wg         sync.WaitGroup
	cancel     context.CancelFunc
	firstPanic atomic.Pointer[Panic]
}

// WithContext returns a Group and a context that is canceled when one of its goroutines panics or Wait returns. Use it
// for goroutines that run until they are stopped.
func WithContext(ctx context.Context) (*Group, context.Context) {
	ctx, cancel := context.WithCancel(ctx)
	return &Group{cancel: cancel}, ctx
}

// A Panic is the value with which Wait panics.
type Panic struct {
	Value any    // the original argument of panic
	Stack []byte // stack of the goroutine that panicked
}

func (p *Panic) Error() string { return fmt.Sprintf("%v\n%s", p.Value, p.Stack) }

// Go calls f in a new goroutine.
func (g *Group) Go(f func()) {
	g.wg.Go(func() {
		defer g.Recover()
		f()
	})
}

// Recover catches a panic of the calling goroutine and passes it to Wait. Defer it in a callback that a library runs on
// a goroutine that the Group did not start. Wait does not wait for such a goroutine.
func (g *Group) Recover() {
	v := recover()
	if v == nil {
		return
	}

	p, nested := v.(*Panic)
	if !nested {
		p = &Panic{v, debug.Stack()}
	}
	g.firstPanic.CompareAndSwap(nil, p)

	if g.cancel != nil {
		g.cancel()
	}
}

// Wait blocks until all goroutines have returned. If one of them panicked, Wait panics with a *Panic.
func (g *Group) Wait() {
	g.wg.Wait()
	if g.cancel != nil {
		g.cancel()
	}
	if p := g.firstPanic.Swap(nil); p != nil {
		panic(p)
	}
}

// Map calls f for all items concurrently, and returns the results in the order of the items. If a call panics, Map
// waits for the others and then panics like Group.Wait.
func Map[T, R any](items []T, f func(T) R) []R {
	results := make([]R, len(items))
	var calls Group
	for i, item := range items {
		calls.Go(func() { results[i] = f(item) })
	}
	calls.Wait()
	return results
}
