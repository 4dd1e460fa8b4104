//go:build linux

package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"time"

	"golang.org/x/sys/unix"
)

// This file measures the CPU time of the receive path. The sender is much slower than the receiver, so they take turns
// on one CPU: the sender fills the ring, and the receiver empties it in one run, as it would behind a saturated NIC.

// batchSize frames always fit into the ring of a veth, whose 256 slots are released 16 at a time.
const batchSize = 240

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
			return errors.Join(pinToFirstCPU(s.receiver), unix.SchedSetAttr(s.receiver, policy, 0))
		}
	}
	return errors.New("cannot find the receiving kernel thread; run the benchmark outside a container")
}

func pinToFirstCPU(pid int) error {
	var cpus unix.CPUSet
	cpus.Set(0)
	return unix.SchedSetaffinity(pid, &cpus)
}

// startSender runs send on the receiver's CPU, and returns a channel for its result.
func startSender(send func() error) <-chan error {
	done := make(chan error, 1)
	go func() {
		runtime.LockOSThread() // never unlocked, so the pinned thread exits with the goroutine
		err := pinToFirstCPU(0)
		if err == nil {
			err = send()
		}
		done <- err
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
	batches := 200
	if t.isUnblocked {
		batches = 50 // they take much longer
	} else if !t.isOneSource {
		batches += 2 * s.sources / batchSize // a large table takes longer to get into the cache
	}

	err = <-startSender(func() error {
		interval := time.Microsecond
		before, err := s.awaitReceiver(interval)
		if err != nil {
			return err
		}

		for range batches {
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
	if err == nil && len(rates) < batches/10 {
		err = fmt.Errorf("only %d of %d batches were not interrupted; the machine is too busy", len(rates), batches)
	}
	return rates, err
}
