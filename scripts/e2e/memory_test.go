//go:build linux

package e2e

import (
	"context"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/scripts/testenv"
)

// TestMemoryByNumberOfBlocks logs the figures of the manual.
func TestMemoryByNumberOfBlocks(t *testing.T) {
	testenv.Require(t, testenv.Long)
	runAlone(t)
	const noStall = 0
	for _, clients := range []uint32{10_000, 100_000, 1_000_000} {
		t.Run(fmt.Sprint(clients), func(t *testing.T) { testMemory(t, clients, 100, noStall) })
	}
}

func TestMemoryIsBoundedOnSlowDisk(t *testing.T) {
	testenv.Require(t, testenv.Long)
	runAlone(t)
	testMemory(t, 2_000_000, 10, 5*time.Second)
}

// testMemory has a new agent read one line for each client, of which trapPercent percent are spamtrap hits. While the
// agent reads, its disk repeatedly stalls for the given time.
func testMemory(t *testing.T, clients uint32, trapPercent int, stall time.Duration) {
	const limitMB, fileLimitMB, megabyte = 800, 400, 1 << 20
	r := newRigWithoutMTA(t, "")
	r.writeConfig("logs: [{file: " + r.dir + "/mail.log}]\nown_domains: [example.org]\ntraps: [trap@example.org]\n")
	disk := newLoopDisk(t, 4096*megabyte)
	t.Cleanup(r.kill)
	r.moveStateTo(disk)

	log, err := os.OpenFile(r.dir+"/mail.log", os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o644)
	mustSucceed(t, err)
	defer log.Close()
	r.start()
	// Of a log that is already large when it is first opened, the agent reads only the end.
	r.eventually("the log is open", func() bool { return r.status().Inputs[0].State == "following" })

	agent := &largeAgent{rig: r, log: log}
	r.freeze() // so that the agent reads nothing before the disk becomes slow
	for agent.sources.Load() < clients {
		agent.logSources(100-trapPercent, "unknown")
		agent.logSources(trapPercent, "trap")
	}
	r.resume()

	finishSampling := sampleAnonymousMemory(t, r.agent.Process.Pid)

	// The total time depends on the machine, so only a lack of progress is a failure.
	for read := uint64(0); read < uint64(clients); {
		before := read
		r.eventually(fmt.Sprintf("the agent has read more than %d lines", before), func() bool {
			if stall > 0 {
				thaw := disk.freeze()
				time.Sleep(stall)
				thaw()
			}
			time.Sleep(200 * time.Millisecond)
			if inputs := r.tryStatus().Inputs; len(inputs) > 0 {
				read = inputs[0].Lines
			}
			return read > before
		})
	}
	awaitNoWrites(t, disk.dir+"/state.db")

	peak := finishSampling()
	status := r.status()
	blocks := status.Blocks.Blocks
	t.Logf("%d blocks: peak %d MB, state file %d MB, warnings %q",
		blocks, peak/megabyte, status.State.Bytes/megabyte, status.Warnings)

	if got := status.State.Bytes / megabyte; clients <= 1_000_000 && got > fileLimitMB {
		t.Errorf("the state file of %d clients has %d MB, want at most %d", clients, got, fileLimitMB)
	}

	const startTimeout = 10 * time.Minute // as in the systemd unit
	r.stop()
	stopped := time.Now()
	r.launch()
	r.eventuallyWithin(startTimeout, "the agent responds", func() bool { return len(r.tryStatus().Inputs) > 0 })
	afterRestart := anonymousMemory(r.agent.Process.Pid)
	t.Logf("after a restart of %s: %d MB", time.Since(stopped).Round(time.Second), afterRestart/megabyte)

	if got := max(peak, afterRestart) / megabyte; got == 0 || got > limitMB {
		t.Errorf("%d clients take %d MB, want 1 to %d", clients, got, limitMB)
	}
	if blocks == 0 {
		t.Error("the agent has no blocks, want some for the spamtrap hits")
	}
	if got := r.status().Blocks.Blocks; got != blocks {
		t.Errorf("after the restart, the agent has %d blocks, want the %d from before", got, blocks)
	}
}

// anonymousMemory returns the resident bytes of a process without the pages of mapped files, which the kernel can
// reclaim. It returns 0 if the process has exited.
func anonymousMemory(pid int) int {
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	_, value, _ := strings.Cut(string(status), "RssAnon:")
	var kilobytes int
	_, _ = fmt.Sscan(value, &kilobytes)
	return kilobytes * 1024
}

// sampleAnonymousMemory samples the memory of a process until finish is called, which returns the highest value.
func sampleAnonymousMemory(t *testing.T, pid int) (finish func() int) {
	ctx, cancel := context.WithCancel(t.Context())
	result := make(chan int, 1)
	go func() {
		peak := 0
		for ctx.Err() == nil {
			peak = max(peak, anonymousMemory(pid))
			time.Sleep(50 * time.Millisecond)
		}
		result <- peak
	}()

	return func() int {
		cancel()
		return <-result
	}
}

// awaitNoWrites waits until a file has been unchanged for three seconds. An agent with a backlog commits more often.
func awaitNoWrites(t *testing.T, path string) {
	t.Helper()
	const timeout = 10 * time.Minute
	for start := time.Now(); time.Since(start) < timeout; {
		time.Sleep(time.Second)
		info, err := os.Stat(path)
		mustSucceed(t, err)
		unchangedFor := min(time.Since(info.ModTime()), time.Since(start))
		if unchangedFor > 3*time.Second {
			return
		}
	}
	t.Fatalf("%s is still being written after %s", path, timeout)
}
