//go:build linux

package e2e

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"
)

// TestMemoryByNumberOfClients prints the table of the manual, and checks that memory stays bounded on a slow disk.
func TestMemoryByNumberOfClients(t *testing.T) {
	if os.Getenv("MXSHIELD_TEST_LONG") == "" {
		t.Skip("skipped: set MXSHIELD_TEST_LONG=1 to run it")
	}
	const limitMB = 700
	r := newRigWithoutMTA(t, "")
	r.writeConfig("logs: [{file: " + r.dir + "/mail.log}]\nown_domains: [example.org]\ntraps: [trap@example.org]\n")
	disk := newLoopDisk(t, 2<<30)
	t.Cleanup(r.kill)
	r.moveStateTo(disk)
	log, err := os.OpenFile(r.dir+"/mail.log", os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o644)
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	a := &largeAgent{rig: r, log: log}
	r.start()

	var rows []string
	restartedAt := uint32(0)
	isRead := func() bool { return r.status().Inputs[0].Lines >= uint64(a.sources.Load()-restartedAt) }
	for _, step := range []struct {
		clients uint32
		disk    string
	}{{10_000, "fast"}, {100_000, "fast"}, {1_000_000, "fast"}, {3_000_000, "slow"}} {
		thaw := func() {}
		if step.disk == "slow" {
			thaw = disk.freeze()
		}
		for a.sources.Load() < step.clients {
			a.logSources(900, "unknown")
			a.logSources(100, "trap")
		}
		thaw()
		for !isRead() {
			if step.disk == "slow" {
				thaw = disk.freeze()
				time.Sleep(5 * time.Second)
				thaw()
			}
			time.Sleep(200 * time.Millisecond)
		}
		time.Sleep(10 * time.Second) // the backlog is written
		_, peak, _ := r.resourceUsage()
		r.stop()
		r.start()
		restartedAt = a.sources.Load()
		after, startPeak, _ := r.resourceUsage()
		rows = append(rows, fmt.Sprintf("| %d | %s | %d | %d | %d |", step.clients, step.disk, peak>>20, startPeak>>20, after>>20))
		if got := max(peak, startPeak) >> 20; got > limitMB {
			t.Errorf("%d clients take %d MB, want at most %d", step.clients, got, limitMB)
		}
	}
	fmt.Println("| Clients | Disk | Peak | Peak during a start | After the start |\n|---|---|---|---|---|\n" + strings.Join(rows, "\n"))
}
