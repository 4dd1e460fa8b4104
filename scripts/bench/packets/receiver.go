//go:build linux

package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"golang.org/x/sys/unix"
)

// This file measures the CPU time of the receive path. The sender is much slower than the receiver, so they take turns
// on one CPU: the sender fills the ring, and the receiver empties it in one run, as it would behind a saturated NIC.

const (
	// ringSize frames always fit into the ring of a veth, whose 256 slots are released 16 at a time.
	ringSize = 240

	batchSize      = 200 // a multiple of 100, so that all batches have the same number of unblocked packets
	batchesPerTurn = 7

	receiverCPU, secondCPU = 0, 1

	turnLeadIn  = 12 * time.Millisecond // the generator runs this long before each turn
	batchLeadIn = time.Millisecond      // and this long before each batch
)

// Reading cacheFiller replaces the contents of a core's own caches.
var cacheFiller = bytes.Repeat([]byte{1}, 4<<20)

// startReceiver moves the receive path to a kernel thread that does not preempt the sender.
func (s *site) startReceiver() error {
	// Sysfs shows the interfaces of the namespace in which it was mounted.
	const script = `mount -t sysfs sysfs /sys && echo 1 >"/sys/class/net/$0/threaded"`
	output, err := s.mx.Command("unshare", "--mount", "sh", "-c", script, s.nic.Name).CombinedOutput()
	if err != nil {
		return fmt.Errorf("enable threaded NAPI: %w: %s", err, output)
	}

	paths, _ := filepath.Glob("/proc/[0-9]*/comm")
	for _, path := range paths {
		name, _ := os.ReadFile(path) // the process may have exited
		if bytes.HasPrefix(name, []byte("napi/"+s.nic.Name)) {
			s.receiver, _ = strconv.Atoi(filepath.Base(filepath.Dir(path)))
			policy := &unix.SchedAttr{Policy: unix.SCHED_BATCH}
			return errors.Join(pinToCPU(s.receiver, receiverCPU), unix.SchedSetAttr(s.receiver, policy, 0))
		}
	}
	return errors.New("cannot find the receiving kernel thread; run the benchmark outside a container")
}

func pinToCPU(pid, cpu int) error {
	var cpus unix.CPUSet
	cpus.Set(cpu)
	return unix.SchedSetaffinity(pid, &cpus)
}

// startOnCPU runs f on a CPU and in the mail host's namespace, and returns a channel for its result.
func (s *site) startOnCPU(cpu int, f func() error) <-chan error {
	done := make(chan error, 1)
	go func() {
		done <- s.mx.Do(func() error {
			var previous unix.CPUSet
			if err := errors.Join(unix.SchedGetaffinity(0, &previous), pinToCPU(0, cpu)); err != nil {
				return fmt.Errorf("use CPU %d: %w", cpu, err)
			}
			return errors.Join(f(), unix.SchedSetaffinity(0, &previous))
		})
	}()
	return done
}

// usage holds the scheduler's totals for the receiver.
type usage struct {
	cpu  time.Duration
	runs int
}

// awaitReceiver waits until the receiver has emptied the ring. It checks at the given interval.
func (s *site) awaitReceiver(interval time.Duration) (u usage, err error) {
	dir := "/proc/" + strconv.Itoa(s.receiver)
	pause := unix.NsecToTimespec(interval.Nanoseconds())
	for isAsleep := false; !isAsleep; {
		_ = unix.Nanosleep(&pause, nil) // time.Sleep is too coarse
		stat, err := os.ReadFile(dir + "/stat")
		if err != nil {
			return u, err
		}
		isAsleep = bytes.Contains(stat, []byte(") S "))
	}

	schedstat, err := os.ReadFile(dir + "/schedstat")
	if err != nil {
		return u, err
	}
	var waited time.Duration
	_, err = fmt.Sscan(string(schedstat), &u.cpu, &waited, &u.runs)
	return u, err
}

// timeBatches sends batches, and returns the rate of each that the receiver has handled in a single run. The rates
// include one context switch.
func (s *site) timeBatches(ctx context.Context, t traffic) (rates []float64, err error) {
	if t.usesTwoCores {
		secondCtx, stop := context.WithCancel(ctx)
		second := s.startOnCPU(secondCPU, func() error { return s.generate(secondCtx, t, time.Minute) })
		defer func() {
			stop()
			err = errors.Join(err, <-second)
		}()
	}

	err = <-s.startOnCPU(receiverCPU, func() error {
		if t.isCold {
			_ = bytes.Count(cacheFiller, []byte{0})
		}
		if err := s.generate(ctx, t, turnLeadIn); err != nil {
			return err
		}
		interval := time.Microsecond
		before, err := s.awaitReceiver(interval)
		if err != nil {
			return err
		}

		for range batchesPerTurn {
			if err := s.generate(ctx, t, batchLeadIn); err != nil {
				return err
			}
			sendErr := s.send(t, batchSize)
			after, err := s.awaitReceiver(interval)
			if err := errors.Join(sendErr, err, ctx.Err()); err != nil {
				return err
			}

			took := after.cpu - before.cpu
			if after.runs == before.runs+1 && took > 0 {
				rates = append(rates, batchSize/took.Seconds()/1e6)
			}
			interval = took * 3 / 2 // an earlier check would interrupt the receiver
			before = after
		}
		return nil
	})
	if err == nil && len(rates) == 0 {
		err = errors.New("all batches were interrupted; the machine is too busy")
	}
	return rates, err
}
