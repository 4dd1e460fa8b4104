//go:build linux

package main

import (
	"context"
	"fmt"
	"os"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/scripts/internal/harness"
)

// This file measures the processes of one operation.

// A measurement is the cost of one operation, for mxshieldctl and the agent together.
type measurement struct {
	Name   string
	CPU    time.Duration
	Memory int64  // the highest sampled sum of anonymous memory, in bytes
	Result string // the part of the outcome that must not depend on the build

	IsMissing bool // the build lacks the command
}

// measure runs an operation and records its cost. That includes the agent's work until it is idle again.
func (s *site) measure(ctx context.Context, name string, operation func() (result string, err error)) error {
	s.avoidHousekeeping(ctx)

	m := measurement{Name: name}
	samplingCtx, stopSampling := context.WithCancel(ctx)
	var sampler sync.WaitGroup
	sampler.Go(func() {
		for ; samplingCtx.Err() == nil; harness.Sleep(samplingCtx, 10*time.Millisecond) {
			m.Memory = max(m.Memory, childMemory())
		}
	})

	before := s.usedCPU()
	result, err := operation()
	after := s.awaitIdle(ctx)
	stopSampling()
	sampler.Wait()
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}

	m.CPU = after - before
	m.Result = result
	s.measurements = append(s.measurements, m)
	return nil
}

// avoidHousekeeping waits for the agent's next housekeeping if that could fall into an operation. Housekeeping runs when
// the clock shows a multiple of ten minutes, and its first run copies the whole state file.
func (s *site) avoidHousekeeping(ctx context.Context) {
	const interval = 10 * time.Minute
	longestOperation := 5*time.Second + 90*time.Second*time.Duration(s.Blocks)/maxBlocks

	remaining := time.Until(time.Now().Truncate(interval).Add(interval))
	if remaining < longestOperation {
		harness.Sleep(ctx, remaining+time.Second)
		s.awaitIdle(ctx)
	}
}

// awaitIdle waits until the agent uses less than a twentieth of a processor. It returns usedCPU as it was then.
func (s *site) awaitIdle(ctx context.Context) time.Duration {
	const interval = time.Second
	for {
		used := s.usedCPU()
		harness.Sleep(ctx, interval)
		if s.usedCPU()-used < interval/20 {
			return used
		}
	}
}

// usedCPU returns the CPU time of the running agent and of all child processes that have ended.
func (s *site) usedCPU() time.Duration {
	var ended unix.Rusage
	_ = unix.Getrusage(unix.RUSAGE_CHILDREN, &ended) // it fails only for invalid arguments

	var running unix.Timespec
	if pid := s.agent.PID(); pid != 0 {
		const schedulerClock = 2 // CPUCLOCK_SCHED; the ID is that of clock_getcpuclockid(3)
		_ = unix.ClockGettime(int32(^pid<<3|schedulerClock), &running)
	}
	return time.Duration(ended.Utime.Nano() + ended.Stime.Nano() + running.Nano())
}

// childMemory returns the anonymous memory of all other processes in this PID namespace, in bytes.
func childMemory() (total int64) {
	entries, _ := os.ReadDir("/proc")
	for _, entry := range entries {
		name := entry.Name()
		if name == "1" || name[0] < '0' || name[0] > '9' {
			continue
		}

		// A process that has ended counts as 0. So does one that still shares this program's memory, before its exec.
		status, _ := os.ReadFile("/proc/" + name + "/status")
		if !strings.HasPrefix(string(status), "Name:\tmxshield") {
			continue
		}
		_, field, _ := strings.Cut(string(status), "RssAnon:")
		var kilobytes int64
		_, _ = fmt.Sscan(field, &kilobytes)
		total += kilobytes << 10
	}
	return total
}
