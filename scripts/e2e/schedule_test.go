//go:build linux

package e2e

import (
	"fmt"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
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
//
// A test that has its slot also waits until the processors are not overloaded. Otherwise the programs get so little
// processor time that their timeouts expire, and the run ends no sooner.

const (
	maxParallel = 10 // labs that each parallel class has at a time
	minParallel = 4  // labs that run whatever the load, which may be that of other programs

	maxRunnablePerCPU = 3
)

type scheduleClass int

const (
	classFirst scheduleClass = iota
	classAlone
)

var (
	firstSlots  = make(chan struct{}, maxParallel)
	labSlots    = make(chan struct{}, maxParallel)
	classByTest sync.Map // maps the name of a top-level test to its scheduleClass

	startMu     sync.Mutex // held by the test that starts next
	runningLabs atomic.Int32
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
	awaitTurn(t)

	start := time.Now()
	t.Cleanup(func() {
		runningLabs.Add(-1)
		<-slots
		if !t.Skipped() { // the last message of a skipped test is its reason
			t.Logf("ran for %s after waiting for a slot", time.Since(start).Round(10*time.Millisecond))
		}
	})
}

// awaitTurn blocks until the machine can run another lab, and adds one to runningLabs. The tests pass one at a time,
// so that each measures the load of the previous one.
func awaitTurn(t *testing.T) {
	startMu.Lock()
	defer startMu.Unlock()

	for runningLabs.Load() >= minParallel {
		if measureRunnable(t) <= maxRunnablePerCPU*runtime.NumCPU() {
			break
		}
	}
	runningLabs.Add(1)
}

// measureRunnable returns the mean number of runnable threads on the machine during the next 200 ms. The load average
// reacts too slowly.
func measureRunnable(t *testing.T) int {
	const samples = 8
	sum := 0
	for range samples {
		time.Sleep(25 * time.Millisecond)

		var average float64
		var runnable int
		_, err := fmt.Sscanf(readFile(t, "/proc/loadavg"), "%f %f %f %d/", &average, &average, &average, &runnable)
		mustSucceed(t, err)
		sum += runnable
	}
	return sum / samples
}

// pollInterval returns the time to sleep before the next check of a condition that has been awaited since start. It
// grows because most checks start a process, and frequent checks would take processor time from the other tests.
func pollInterval(start time.Time) time.Duration {
	return min(max(time.Since(start)/3, 40*time.Millisecond), 300*time.Millisecond)
}
