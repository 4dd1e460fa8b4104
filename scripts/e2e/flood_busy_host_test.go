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
	ctx, cancel := context.WithCancel(t.Context())
	var all sync.WaitGroup
	defer all.Wait()
	defer cancel()
	// Simulate a build or a backup. The load runs in child processes so that it does not starve this process's senders.
	for range 4 * runtime.NumCPU() {
		all.Go(func() { _ = exec.CommandContext(ctx, "sh", "-c", "ulimit -t 300; while :; do :; done").Run() })
	}
	unknown := lab.Sources(lab.Senders4, 250)
	mail := func(n int, interval time.Duration) {
		var sent sync.WaitGroup
		for i := range n {
			sent.Go(func() {
				from := unknown[i%len(unknown)]
				if h := lab.SendLegitimateMail(ctx, r.topology.Net, from, mxAddr, lab.LegitimateOptions{Talk: longTimeouts}); h.Accepted != 1 {
					t.Errorf("%s: %+v", from, h)
				}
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
	if s := r.status(); s.Flood.Floods > 0 || s.Flood.Ended > 0 || s.Packets["drop_stranger"] > 0 {
		t.Errorf("a flood was detected: %+v", *s.Flood)
	}
}
