package flood

import (
	"context"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/enforce/sessions"
	"github.com/mxshield/mxshield/agent/lib/task"
)

// This file decides when the mail server's sessions are sampled, that is, listed and checked for signs of a flood.
// An idle server is sampled once a second. A busy log or a sign of a flood shortens that to 100 or 200 ms.

// minActivityLines is the number of log lines since the last sample that brings the next one forward. The mail server
// logs a line for each client, and an overload takes at least this many sessions.
const minActivityLines = minSignificantSessions

// ObserveLines records that n log lines were read. While the log is busy, sessions are sampled more often.
func (groups PortGroups) ObserveLines(n int) {
	for _, ctl := range groups {
		total := ctl.linesSinceSample.Add(int64(n))
		before := total - int64(n)
		if before < minActivityLines && total >= minActivityLines {
			ctl.logIsBusy.Notify()
		}
	}
}

// A sampleSchedule holds the time of a port group's next sample. While the server is idle, samples are taken on the
// ticks that all periodic work of the agent shares, which saves wake-ups. Otherwise they are evenly spaced, because the
// Detector compares consecutive samples.
type sampleSchedule struct {
	last, next time.Time
	idle       bool // the last sample showed no sign of a flood
}

// recordSample schedules the sample that follows the one taken now.
func (s *sampleSchedule) recordSample(now time.Time, interval time.Duration, idle bool) {
	*s = sampleSchedule{last: now, next: now.Add(interval), idle: idle}
	if idle {
		s.next = task.TickAfter(now, interval)
	}
}

// bringForward moves an idle schedule's next sample to at most SuspectedFloodInterval after the last one.
func (s *sampleSchedule) bringForward() {
	if s.idle {
		s.next = task.TickAfter(s.last, SuspectedFloodInterval)
	}
}

// runSampling samples the mail server's sessions until ctx is canceled. All port groups share one timer, because waking
// the goroutine costs more CPU time than taking a sample.
func (groups PortGroups) runSampling(ctx context.Context) {
	opts := groups[0].opts
	var queues sessions.AcceptQueues
	defer queues.Close()
	timer := time.NewTimer(0)
	defer timer.Stop()

	for {
		select {
		case <-ctx.Done():
			for _, ctl := range groups {
				ctl.setAdmission(State{}) // admit all clients now instead of when the BPF program's lease expires
			}
			return
		case <-groups[0].logIsBusy:
			for _, ctl := range groups {
				ctl.schedule.bringForward()
			}
		case <-timer.C:
		}

		// Query the kernel at most once for all port groups.
		readQueues := sync.OnceValues(func() (map[uint16]int, error) {
			return queues.Lens(opts.Containers.Sessions(), opts.Ports.Configured())
		})
		next := groups.sampleDue(ctx, time.Now(), readQueues)
		timer.Reset(time.Until(next))
	}
}

// An acceptQueues function returns, by port, the number of connections that the mail server has not accepted yet.
type acceptQueues func() (map[uint16]int, error)

// sampleDue samples the port groups that are due, and returns the time at which the next one is.
func (groups PortGroups) sampleDue(ctx context.Context, now time.Time, queues acceptQueues) (next time.Time) {
	next = now.Add(IdleInterval)
	for _, ctl := range groups {
		if !now.Before(ctl.schedule.next) {
			ctl.linesSinceSample.Store(0)
			ctl.applyProcessLimit()
			delay, idle := ctl.poll(ctx, now, queues)
			ctl.schedule.recordSample(now, delay, idle)
		}
		if ctl.schedule.next.Before(next) {
			next = ctl.schedule.next
		}
	}
	return next
}
