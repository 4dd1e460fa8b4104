// Package flood implements admission control: it delays unknown clients while they overload the mail server, separately
// for the MX ports and the submission ports. detector.go decides what share of them is admitted, and the BPF program
// enforces it. portgroups.go runs the two port groups, knownsenders.go tracks the sources that are never delayed,
// evict.go selects the sessions to close, and penalties.go tracks the sources that are delayed longer.
//
// Each port group has its own lock and does not call any Options callback while holding it.
package flood

import (
	"context"
	"log/slog"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/detect/known"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/enforce/containers"
	"github.com/mxshield/mxshield/agent/internal/enforce/sessions"
	"github.com/mxshield/mxshield/agent/internal/health"
	"github.com/mxshield/mxshield/agent/internal/lib/wake"
	"github.com/mxshield/mxshield/agent/internal/logs/mtaconf"
	"github.com/mxshield/mxshield/bpf"
)

// Options holds the dependencies and callbacks for New.
type Options struct {
	Config       *config.Config
	Shield       *bpf.Shield
	Table        *block.Table
	KnownSenders *known.Sources      // known senders, which are never delayed
	Containers   *containers.Tracker // may be nil
	Warnings     *health.Warnings
	Log          *slog.Logger
	// IsOff reports whether the shield is switched off.
	IsOff func() bool
	// IsResponding reports whether the SMTP rejection responder is serving a blocked source. Such a session occupies no
	// mail server process.
	IsResponding func(netip.Addr) bool
	// WithScorer calls its argument with the scorer locked.
	WithScorer func(func(s *score.Scorer))
	// MTAChanged is signaled when the mail server's settings may have changed.
	MTAChanged wake.Signal
}

// sourceOf returns the prefix that the BPF program treats as one source.
func sourceOf(a netip.Addr) netip.Prefix { return block.SourceOf(a, block.SourceBits6) }

const (
	// admissionLease is how long the BPF program delays unknown clients after the agent's last update. After that, it
	// admits all clients again.
	admissionLease = 3 * time.Second
	// maxAdmitShare is the highest fraction of unknown clients that is admitted during a flood. It is below 1, because
	// at exactly 1 the BPF program would also admit penalized sources.
	maxAdmitShare = 1 - 1e-9
)

// controller delays unknown clients on either the MX ports or the submission ports while they overload the mail server.
// It exists only if the limits.flood setting is enabled.
type controller struct {
	opts        *Options
	log         *slog.Logger
	warnings    *health.Warnings
	shield      *bpf.Shield
	group       portGroup
	latestLimit atomic.Pointer[mtaconf.ProcessLimit] // nil until it has been read

	linesSinceSample atomic.Int64 // log lines since the last sample
	logIsBusy        wake.Signal  // notified when linesSinceSample reaches minActivityLines; shared by all port groups

	// The following fields are used only by the sampling loop.
	processLimit            mtaconf.ProcessLimit // copy of latestLimit
	schedule                sampleSchedule
	detector                Detector
	lastSnapshot            sessionSnapshot
	cpu                     cpuTimes
	stopCountingSessionEnds context.CancelFunc // stops the goroutine that counts ended sessions during a flood
	wg                      sync.WaitGroup     // waits for the goroutine that counts ended sessions
	// fewSourcesDominateSince is the time since which clients have been queued while a few sources hold most sessions.
	fewSourcesDominateSince time.Time
	overflowedAt            time.Time // see recordOverflow

	endedSessionCount atomic.Int64 // sessions of unknown clients that have ended since the last sample

	mu            sync.Mutex // guards the fields below
	clientClasses map[netip.Prefix]clientClass
	evicted       map[sessions.ID]struct{} // sessions that the agent closed and whose end the kernel has not reported yet
	state         State
	stats         control.Flood
	penalties     penalties

	suspendedNodes     []string // cluster nodes that were suspended when forgetRemoteSenders last checked
	undetectableReason string   // reason why a flood would not be detected
}

// poll samples the sessions, applies the Detector's decision, and returns the delay until the next poll. idle reports
// that there is no sign of a flood.
func (ctl *controller) poll(ctx context.Context, now time.Time, queues acceptQueues) (again time.Duration, idle bool) {
	if ctl.opts.IsOff() {
		if ctl.detector.Active() {
			ctl.detector = Detector{ProcessLimit: ctl.detector.ProcessLimit}
			ctl.applyState(ctx, State{})
		}
		ctl.resetSessionStats()
		return IdleInterval, true
	}
	waiting, err := queues(ctl.group.ports)
	var all []sessions.Session
	if err == nil && (waiting > 0 || ctl.mayBeFull() || ctl.detector.Active()) {
		all, err = ctl.listSessions()
	}
	if err != nil {
		ctl.warnings.Warn("flood", "cannot list the mail server's connections, so floods are not detected", err)
		return IdleInterval, true
	}
	ctl.warnings.Clear("flood")
	if len(all) == 0 && !ctl.detector.Active() {
		ctl.detector.Observe(now, Sample{})
		ctl.resetSessionStats()
		if !ctl.processLimit.RejectsExcess {
			return IdleInterval, true
		}
		return SuspectedFloodInterval, true
	}
	c, bySource := ctl.sampleSessions(all)
	c.Full = ctl.isFull(c.Accepted)
	c.EndedSessions, c.IdleCPU = int(ctl.endedSessionCount.Swap(0)), ctl.cpu.idleFraction()
	state := ctl.detector.Observe(now, c)
	ctl.recordOverflow(now, state, c.Full)
	ctl.applyState(ctx, state)
	if state.Active() {
		ctl.penalize(bySource, now)
		list := selectEvictions(bySource, state, c.Queued > 0 || c.Full)
		if ctl.processLimit.RejectsExcess {
			list = evictOverQuota(bySource, state, list, ctl.processLimit.GreetWait)
		}
		ctl.evict(list)
		if !ctl.processLimit.RejectsExcess {
			return FloodInterval, false
		}
	}
	// Sample often, because a known sender that the MTA rejects retries only minutes later.
	return SuspectedFloodInterval, false
}

// resetSessionStats zeroes the session statistics while sessions are not being counted.
func (ctl *controller) resetSessionStats() {
	ctl.fewSourcesDominateSince = time.Time{}
	ctl.mu.Lock()
	defer ctl.mu.Unlock()
	ctl.stats.Served, ctl.stats.Waiting, ctl.stats.Strangers, ctl.stats.Few = 0, 0, 0, false
}

// applyState records a new state, logs the start or end of a flood, and updates the admission rate in the BPF program.
func (ctl *controller) applyState(ctx context.Context, state State) {
	ctl.mu.Lock()
	was := ctl.state
	ctl.state = state
	if ctl.stats.Since, ctl.stats.Share, ctl.stats.Room = state.FloodStart.UTC(), state.AdmitShare, state.Capacity; state.Active() && !was.Active() {
		ctl.stats.Floods++
	}
	served, waiting, unknown := ctl.stats.Served, ctl.stats.Waiting, ctl.stats.Strangers
	ctl.mu.Unlock()
	switch {
	case state.Active() && !was.Active():
		ctl.log.Warn("flood mode started: "+ctl.group.name+" is overloaded, delaying some unknown clients", "served", served, "waiting", waiting, "unknown_clients", unknown)
		ctl.startCountingSessionEnds(ctx)
	case was.Active() && !state.Active():
		ctl.log.Info("flood mode ended: "+ctl.group.name+" admits all clients again", "duration", time.Since(was.FloodStart).Round(time.Second))
		ctl.stopCountingSessionEnds()
		ctl.clearPenalties()
	}
	if state.Active() || was.Active() {
		ctl.setAdmission(state)
	}
}

func (ctl *controller) setAdmission(state State) {
	share, waiting, until := 1., 0, time.Time{}
	if state.Active() {
		share, until = min(state.AdmitShare, maxAdmitShare), time.Now().Add(admissionLease)
		if ctl.favorsRetries(time.Now()) { // the BPF program does that if it has a queue limit
			waiting = state.MaxQueued()
			_ = ctl.shield.SetListenerNamespace(ctl.opts.Containers.ServerNetnsID()) // Admit fails for the same reasons
		}
	}
	if err := ctl.shield.Admit(ctl.group.scope, share, waiting, until); err != nil && ctl.warnings.ShouldLog("flood share", time.Minute, time.Now()) {
		ctl.log.Warn("cannot set the admission rate in the eBPF filter", "error", err)
	}
}
