//go:build linux

package e2e

import (
	"context"
	"os/exec"
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// busyLoopScript keeps a processor busy. It limits itself to 300 seconds of CPU time, in case the test is killed.
const busyLoopScript = "ulimit -t 300; while :; do :; done"

// TestBusyHostIsNotMistakenForFlood checks that ordinary mail from unknown clients is not treated as a flood when the
// machine is busy and Postfix is slow to start processes. It includes a burst like the sender verification callouts
// that follow a mailing list post, and a Postfix reload.
func TestBusyHostIsNotMistakenForFlood(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	runAlone(t)
	r := newRig(t, lab.Options{}, autoFloodConfig)
	r.start()

	// Simulate a build or a backup. The load runs in child processes so that it does not starve this process's senders.
	ctx, cancel := context.WithCancel(t.Context())
	var load sync.WaitGroup
	defer load.Wait()
	defer cancel()
	for range 4 * runtime.NumCPU() {
		load.Go(func() { _ = exec.CommandContext(ctx, "sh", "-c", busyLoopScript).Run() })
	}

	unknown := lab.Sources(lab.Senders4, 250)

	// deliver sends one message from each of the first n unknown clients, and starts one at each interval.
	deliver := func(n int, interval time.Duration) {
		var sent sync.WaitGroup
		for i := range n {
			sent.Go(func() {
				r.expectDelivery(unknown[i%len(unknown)], mxAddr, lab.LegitimateOptions{Talk: longTimeouts})
			})
			time.Sleep(interval)
		}
		sent.Wait()
	}

	// Steady traffic, then a burst, then steady traffic after a reload.
	deliver(50, 100*time.Millisecond)
	deliver(80, 0)
	_, err := r.mta.(*lab.Postfix).Run("postfix", "reload")
	mustSucceed(t, err)
	deliver(50, 50*time.Millisecond)

	status := r.status()
	if n := status.Flood.Floods; n > 0 {
		t.Errorf("the agent detected %d floods, want none: %+v", n, *status.Flood)
	}
	if n := status.Flood.Ended; n > 0 {
		t.Errorf("the agent closed %d connections, want none: %+v", n, *status.Flood)
	}
	if n := status.Packets["drop_stranger"]; n > 0 {
		t.Errorf("%d packets of unknown clients were dropped, want none", n)
	}
}
