//go:build linux

package e2e

import (
	"strings"
	"sync"
	"testing"
	"time"
)

// The tests spend most of their time waiting for a mail server or a timer, so more of them run at a time than the
// machine has processors. There are three classes:
//
//   - A test that calls runAlone runs before all parallel tests, with nothing beside it.
//   - A test that calls runFirst waits for one of firstSlots, so that the many short tests do not delay it.
//   - Any other test that creates a lab waits for one of labSlots.
//
// A test that creates labs only in its subtests must call one of these functions or t.Parallel. Otherwise no other test
// starts until its subtests have finished.
//
// The -parallel flag cannot do this, because the testing package starts parallel tests in no particular order.

// maxParallel is the number of labs that each parallel class has at a time. Without a limit, the tests' own clients get
// so little processor time that they time out before they have attacked.
const maxParallel = 10

type scheduleClass int

const (
	classFirst scheduleClass = iota
	classAlone
)

var (
	firstSlots  = make(chan struct{}, maxParallel)
	labSlots    = make(chan struct{}, maxParallel)
	classByTest sync.Map // maps the name of a top-level test to its scheduleClass
)

// runAlone marks a top-level test that needs an idle machine or loads all processors. Its subtests are serial too.
func runAlone(t *testing.T) { classByTest.Store(t.Name(), classAlone) }

// runFirst marks a top-level test that takes so long that a late start would delay the end of the run. The test
// and those of its subtests that create a lab are parallel.
func runFirst(t *testing.T) {
	classByTest.Store(t.Name(), classFirst)
	t.Parallel()
}

// schedule blocks until t may run. The duration that go test reports includes the wait for a slot.
func schedule(t *testing.T) {
	t.Helper()
	top, _, isSubtest := strings.Cut(t.Name(), "/")
	class, _ := classByTest.Load(top)
	if class == classAlone {
		return
	}

	isParallelAlready := class == classFirst && !isSubtest
	if !isParallelAlready {
		t.Parallel()
	}

	slots := labSlots
	if class == classFirst {
		slots = firstSlots
	}
	slots <- struct{}{}
	start := time.Now()
	t.Cleanup(func() {
		<-slots
		if !t.Skipped() { // the last message of a skipped test is its reason
			t.Logf("ran for %s after waiting for a slot", time.Since(start).Round(10*time.Millisecond))
		}
	})
}

// pollInterval returns the time to sleep before the next check of a condition that has been awaited since start. It
// grows because most checks start a process, and frequent checks would take processor time from the other tests.
func pollInterval(start time.Time) time.Duration {
	return min(max(time.Since(start)/3, 40*time.Millisecond), 300*time.Millisecond)
}
