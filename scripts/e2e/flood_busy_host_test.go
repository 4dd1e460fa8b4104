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

// TestBusyHostIsNotMistakenForFlood checks that ordinary mail from unknown clients is not treated as a flood when the
// machine is busy and Postfix is slow to start processes. It includes a burst like the sender verification callouts
// that follow a mailing list post, and a Postfix reload.
func TestBusyHostIsNotMistakenForFlood(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	runAlone(t)
	r := newRig(t, lab.Options{}, "limits: {flood: auto}\n")
	r.start()

	// Simulate a build or a backup. The load runs in child processes so that it does not starve this process's senders.
	ctx, cancel := context.WithCancel(t.Context())
	var load sync.WaitGroup
	defer load.Wait()
	defer cancel()
	for range 4 * runtime.NumCPU() {
		load.Go(func() { _ = exec.CommandContext(ctx, "sh", "-c", "ulimit -t 300; while :; do :; done").Run() })
	}

	unknown := lab.Sources(lab.Senders4, 250)
	mail := func(n int, interval time.Duration) {
		var sent sync.WaitGroup
		for i := range n {
			sent.Go(func() {
				r.expectDelivery(unknown[i%len(unknown)], mxAddr, lab.LegitimateOptions{Talk: longTimeouts})
			})
			time.Sleep(interval)
		}
		sent.Wait()
	}

	mail(50, 100*time.Millisecond)
	mail(80, 0)
	if _, err := r.mta.(*lab.Postfix).Run("postfix", "reload"); err != nil {
		t.Fatal(err)
	}
	mail(50, 50*time.Millisecond)

	status := r.status()
	if status.Flood.Floods > 0 || status.Flood.Ended > 0 {
		t.Errorf("the flood status is %+v, want no flood and no closed connection", *status.Flood)
	}
	if n := status.Packets["drop_stranger"]; n > 0 {
		t.Errorf("%d packets of unknown clients were dropped, want none", n)
	}
}
