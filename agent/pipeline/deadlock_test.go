package pipeline_test

import (
	"context"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/detect/engine"
)

// An event can lead to Driver.Submit, as when its score is shared with the peers. If Submit waited for a commit that
// has begun meanwhile, the agent would hang, because that commit waits for the event.
func TestEventCanSubmitWhileCommitWaits(t *testing.T) {
	for name, release := range map[string]func(*simulation){
		"in a quiet log": func(s *simulation) {
			agenttest.Go(s.t, func(ctx context.Context) { s.Pipeline.Run(ctx, nil, nil) })
			advance(time.Minute)
		},
		"before a line": func(s *simulation) {
			advance(time.Minute)
			s.process(logText(0, connected))
		},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T, s *simulation) {
				// The restarted agent has a held event.
				s.rejectRecipients("exim[7]: H=mx.example.net ["+clientIP+
					"] F=<a@example.net> rejected RCPT <x%d@example.org>: Unrouteable address", 1)
				s.restart()

				// Submit runs in a goroutine of its own, so that the test fails instead of hanging.
				submit := func() { s.Driver.Submit(engine.Tick{}) }
				var goroutines sync.WaitGroup
				var commitWaits, submitReturns bool
				s.Pipeline.OnLine(sync.OnceFunc(func() {
					commitWaits = waitsForLockIn(&goroutines, "QueueBatch", s.State.QueueBatch)
					submitReturns = !waitsForLockIn(&goroutines, "BeginChange", submit)
				}))
				release(s)
				goroutines.Wait()

				wantEqual(t, "whether the commit waits for the event", commitWaits, true)
				wantEqual(t, "whether Submit returns during the event", submitReturns, true)
			})
		})
	}
}

// waitsForLockIn runs f in a new goroutine of the group. It returns true as soon as that waits for a lock within the
// named method, and false if f returns first. synctest.Wait cannot be used, because it ignores waits for locks.
func waitsForLockIn(group *sync.WaitGroup, method string, f func()) bool {
	started := make(chan string)
	done := make(chan struct{})
	group.Go(func() {
		defer close(done)
		name, _, _ := strings.Cut(stackTraces(false), "[") // as in "goroutine 7 [running]:"
		started <- name
		f()
	})
	name := <-started

	for {
		select {
		case <-done:
			return false
		default:
			runtime.Gosched()
		}

		for trace := range strings.SplitSeq(stackTraces(true), "\n\n") {
			if strings.HasPrefix(trace, name+"[sync.") && strings.Contains(trace, ")."+method+"(") {
				return true
			}
		}
	}
}

// stackTraces returns the trace of the calling goroutine, or those of all goroutines.
func stackTraces(all bool) string {
	for size := 1 << 20; ; size *= 2 {
		buf := make([]byte, size)
		if n := runtime.Stack(buf, all); n < size {
			return string(buf[:n])
		}
	}
}
