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
)

// TestBusyHost: ordinary mail of strangers is no flood, though the machine is busy and Postfix starts its processes slowly. A mailing
// list's members call back all at once, and Postfix reloads.
func TestBusyHost(t *testing.T) {
	runAlone(t)
	r := newRig(t, lab.Options{}, "limits: {flood: auto}\n")
	r.start()
	ctx, cancel := context.WithCancel(t.Context())
	var all sync.WaitGroup
	defer all.Wait()
	defer cancel()
	for range 4 * runtime.NumCPU() { // a build, or a backup; in this process it would also keep the senders from their work
		all.Go(func() { _ = exec.CommandContext(ctx, "sh", "-c", "ulimit -t 300; while :; do :; done").Run() })
	}
	strangers := lab.Sources(lab.Senders4, 250)
	mail := func(n int, every time.Duration) {
		var sent sync.WaitGroup
		for i := range n {
			sent.Go(func() {
				from := strangers[i%len(strangers)]
				if h := lab.Honest(ctx, r.top.Net, from, mx, lab.HonestOptions{Talk: patient}); h.Accepted != 1 {
					t.Errorf("%s: %+v", from, h)
				}
			})
			time.Sleep(every)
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
		t.Errorf("a flood: %+v", *s.Flood)
	}
}
