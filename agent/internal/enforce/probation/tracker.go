// Package probation lets a blocked known sender prove that its block is a false positive. A source whose mail was
// accepted on two earlier days may open one probe connection every 15 minutes despite its block. If a message on that
// connection is accepted before anything is rejected, the block is lifted on all nodes. If something is rejected first,
// the connection is closed and the next probe is allowed 15 minutes later.
//
// An attacker that behaves well for days gains little: the pause doubles from its fourth block on, it keeps half of its
// score, and each further block lasts twice as long.
package probation

import (
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/lib/wake"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

const (
	basePause        = 15 * time.Minute
	emptyProbePause  = time.Minute      // pause after a probe connection in which nothing was accepted or rejected
	maxProbeDuration = 5 * time.Minute  // maximum duration of a probe connection
	disconnectGrace  = 15 * time.Second // time after a disconnect in which the MTA may still accept or reject the message
	// If a source has been blocked more than backoffThreshold times, its pause doubles with each further block, and
	// also applies after a probe connection in which nothing was accepted or rejected.
	backoffThreshold = 3
	maxPause         = 24 * time.Hour
	minAcceptedDays  = 2 // earlier days with accepted mail that a sender needs for probation

	probeUpdateInterval = time.Second
	probeLease          = 3 * time.Second // the BPF program stops admitting probes this long after the agent last renewed the lease

	maxSources = 10_000 // maximum number of sources on probation
)

// timeScale is the factor by which all pauses are shortened. End-to-end tests override it with the linker's -X flag.
var timeScale = "1"

// Kernel is the subset of [bpf.Shield] that admits and revokes probe connections.
type Kernel interface {
	Answering(until time.Time) error
	AllowProbe(source netip.Addr, d time.Duration) error
	ProbeUsed(source netip.Addr) (bool, error)
	Ignore(source netip.Addr, quiet time.Duration) error
}

// Options holds the dependencies and callbacks of a Tracker. Enroll and ObserveEvent call AcceptedDays, LiftBlock and
// CloseSessions, so these three must not take locks that the callers of those methods hold. The other callbacks may
// take such locks.
type Options struct {
	Kernel Kernel
	Log    *slog.Logger
	// LookupBlock returns the entry that blocks a source.
	LookupBlock func(source netip.Prefix, now time.Time) (e *block.Entry, ok bool)
	// AcceptedDays returns the number of earlier days on which mail from the source was accepted.
	AcceptedDays func(source netip.Addr, now time.Time) int
	// BlockCount returns how many times the source has been blocked.
	BlockCount func(source netip.Addr, now time.Time) int
	// IsFlooded reports whether a flood is in progress, in which case no probes are allowed.
	IsFlooded func() bool
	// LiftBlock ends the source's block on all nodes.
	LiftBlock func(source netip.Prefix, now time.Time)
	// CloseSessions closes the source's open connections.
	CloseSessions func(source netip.Prefix)
}

// Tracker tracks the blocked sources that are on probation and schedules their probe connections. It is safe for
// concurrent use.
type Tracker struct {
	opts              Options
	speedup           time.Duration // parsed value of timeScale
	leaseActive       bool          // UpdateProbes has enabled probe connections in the BPF program
	enrollSignal      wake.Signal   // signals that a source was put on probation
	allowedProbeCount atomic.Int32  // number of probes currently allowed; while it is 0, log events skip the lock

	mu      sync.Mutex
	sources map[netip.Prefix]*sourceState
}

// sourceState is the probation state of one blocked known sender.
type sourceState struct {
	acceptedDays   int
	blockCount     int
	nextProbe      time.Time // time at which the next probe is allowed
	probeAllowed   bool      // a probe is currently allowed
	connectedAt    time.Time // time at which the probe connection was noticed
	disconnectedAt time.Time // time at which the probe connection ended
	failedProbes   int       // number of probe connections in which the MTA rejected something
}

// New returns a Tracker with no sources on probation.
func New(o Options) *Tracker {
	speedup, err := strconv.Atoi(timeScale)
	if err != nil || speedup < 1 {
		speedup = 1
	}
	return &Tracker{opts: o, speedup: time.Duration(speedup), enrollSignal: wake.New(), sources: map[netip.Prefix]*sourceState{}}
}

// isEligible reports whether accepted mail can prove that the block e is a false positive. Brute-force blocks are
// excluded, because the attacker could lift its block with the first password that it guessed.
func isEligible(e *block.Entry) bool {
	return e.Kind == block.Block && e.Cause != block.Manual && e.Cause != block.Trap && e.Cause != block.Feed && e.Scope == block.ScopeMX && e.List == 0
}

// Enroll puts the source of a new block on probation if it qualifies.
func (t *Tracker) Enroll(e *block.Entry, now time.Time) {
	if t == nil || !isEligible(e) || !e.Prefix.IsSingleIP() && e.Prefix.Bits() != 64 {
		return
	}
	days := t.opts.AcceptedDays(e.Prefix.Addr(), now)
	if days < minAcceptedDays {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if st := t.sources[e.Prefix]; st != nil && !st.probeAllowed {
		st.nextProbe = time.Time{} // the source was blocked again, so recompute its pause
		return
	} else if st != nil || len(t.sources) == maxSources {
		return
	}
	t.sources[e.Prefix] = &sourceState{acceptedDays: days}
	t.enrollSignal.Notify()
	// If tell_blocked is enabled, keep the SMTP rejection responder from answering this source, so that it gets a probe
	// connection instead.
	if err := t.opts.Kernel.Ignore(e.Prefix.Addr(), basePause); err != nil {
		t.opts.Log.Warn("a known sender hears why he is blocked, although he may prove himself", "source", e.Prefix, "error", err)
	}
}

// Run schedules probe connections until ctx is canceled.
func (t *Tracker) Run(ctx context.Context) {
	if t == nil {
		return
	}
	for {
		select {
		case <-ctx.Done():
			return
		case <-t.enrollSignal: // sleep until a source is put on probation; usually there is none
		}
		for t.UpdateProbes(time.Now()) {
			select {
			case <-ctx.Done():
				return
			case <-time.After(probeUpdateInterval):
			}
		}
	}
}

// UpdateProbes grants and revokes the probe connections that are due at time now. It reports whether any source is on
// probation.
func (t *Tracker) UpdateProbes(now time.Time) bool {
	t.mu.Lock()
	list := make([]netip.Prefix, 0, len(t.sources))
	for source := range t.sources {
		list = append(list, source)
	}
	t.mu.Unlock()
	flooded := len(list) > 0 && t.opts.IsFlooded()
	for _, source := range list {
		t.updateSourceProbe(source, flooded, now)
	}
	if open := t.allowedProbeCount.Load() > 0; open || t.leaseActive {
		until := time.Time{} // disable probes when none is allowed, because they make each packet drop more expensive
		if t.leaseActive = open; open {
			until = now.Add(probeLease)
		}
		if err := t.opts.Kernel.Answering(until); err != nil {
			t.opts.Log.Warn("a known sender cannot prove himself", "error", err)
		}
	}
	return len(list) > 0
}

// updateSourceProbe grants or revokes the probe connection of one source if that is due.
func (t *Tracker) updateSourceProbe(source netip.Prefix, flooded bool, now time.Time) {
	t.mu.Lock()
	st := t.sources[source]
	waits, isNew := st == nil || !st.probeAllowed && now.Before(st.nextProbe), st != nil && st.nextProbe.IsZero()
	t.mu.Unlock()
	if waits {
		return
	}
	e, blocked := t.opts.LookupBlock(source, now)
	blocks := 0
	if isNew {
		blocks = t.opts.BlockCount(source.Addr(), now)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	switch st = t.sources[source]; {
	case st == nil:
	case !blocked || !isEligible(e):
		t.revokeProbeLocked(source, st, 0)
		delete(t.sources, source)
	case st.nextProbe.IsZero():
		if isNew {
			st.blockCount = blocks
			st.nextProbe = now.Add(t.pauseFor(st))
		}
	case st.probeAllowed && (!st.connectedAt.IsZero() && now.Sub(st.connectedAt) > maxProbeDuration || !st.disconnectedAt.IsZero() && now.Sub(st.disconnectedAt) > disconnectGrace):
		t.finishEmptyProbeLocked(source, st, now)
	case st.probeAllowed && st.connectedAt.IsZero():
		if yes, err := t.opts.Kernel.ProbeUsed(source.Addr()); yes && err == nil {
			st.connectedAt = now
		} else if flooded || now.After(st.nextProbe.Add(basePause)) { // the permission in the BPF map expires, so grant it again
			t.revokeProbeLocked(source, st, 0)
			st.nextProbe = now
		}
	case !st.probeAllowed && !flooded && !now.Before(st.nextProbe):
		if err := t.opts.Kernel.AllowProbe(source.Addr(), basePause+maxProbeDuration); err != nil {
			t.opts.Log.Warn("a known sender cannot prove himself", "source", source, "error", err)
			st.nextProbe = now.Add(basePause)
			return
		}
		st.probeAllowed, st.connectedAt, st.disconnectedAt, st.nextProbe = true, time.Time{}, time.Time{}, now
		t.allowedProbeCount.Add(1)
	}
}

// pauseFor returns how long a source must wait for its next probe connection.
func (t *Tracker) pauseFor(st *sourceState) time.Duration {
	d := basePause
	for n := backoffThreshold; n < st.blockCount && d < maxPause; n++ {
		d *= 2
	}
	return min(d, maxPause) / t.speedup
}

// revokeProbeLocked withdraws the source's permission to open a probe connection. The quiet argument is how long the
// source's packets are then dropped without any response.
func (t *Tracker) revokeProbeLocked(source netip.Prefix, st *sourceState, quiet time.Duration) {
	if !st.probeAllowed {
		return
	}
	st.probeAllowed = false
	t.allowedProbeCount.Add(-1)
	if err := t.opts.Kernel.Ignore(source.Addr(), quiet); err != nil {
		t.opts.Log.Warn("the chance of a blocked sender lasts some minutes longer", "source", source, "error", err)
	}
}

// finishEmptyProbeLocked ends a probe connection in which nothing was accepted or rejected, and schedules the next
// probe.
func (t *Tracker) finishEmptyProbeLocked(source netip.Prefix, st *sourceState, now time.Time) {
	wait := emptyProbePause / t.speedup
	if st.blockCount > backoffThreshold {
		wait = t.pauseFor(st)
	}
	t.revokeProbeLocked(source, st, wait)
	st.nextProbe = now.Add(wait)
}

// ObserveEvent processes a log event that may belong to a probe connection. isOffence reports whether the event raises
// the source's score.
func (t *Tracker) ObserveEvent(e *maillog.Event, isOffence bool, now time.Time) {
	if t == nil || t.allowedProbeCount.Load() == 0 || !isOffence && e.Kind != maillog.Delivered && e.Kind != maillog.Disconnect {
		return
	}
	source := t.sourceOf(e.Source)
	proven, offended := t.applyEvent(e, isOffence, source, now)
	switch {
	case proven:
		t.opts.LiftBlock(source, now)
	case offended:
		t.opts.CloseSessions(source)
	}
}

// sourceOf returns the prefix under which an address is tracked: the address itself if it is on probation alone, and
// otherwise its /64.
func (t *Tracker) sourceOf(a netip.Addr) netip.Prefix {
	t.mu.Lock()
	defer t.mu.Unlock()
	if single := block.SourceOf(a, 128); t.sources[single] != nil {
		return single
	}
	return block.SourceOf(a, 64)
}

func (t *Tracker) applyEvent(e *maillog.Event, isOffence bool, source netip.Prefix, now time.Time) (proven, offended bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	st := t.sources[source]
	// Ignore submission events and log lines that predate the probe.
	if st == nil || !st.probeAllowed || e.Submission || !e.Time.IsZero() && e.Time.Before(st.nextProbe.Add(-time.Second)) {
		return false, false
	}
	switch {
	case isOffence && !e.RevokesDelivery:
		st.failedProbes++
		t.revokeProbeLocked(source, st, t.pauseFor(st))
		st.nextProbe = now.Add(t.pauseFor(st))
		return false, true
	case e.Kind == maillog.Delivered:
		t.revokeProbeLocked(source, st, 0)
		delete(t.sources, source)
		return true, false
	case e.Kind == maillog.Disconnect && st.disconnectedAt.IsZero():
		st.disconnectedAt = now
	}
	return false, false
}

// Explain describes how a blocked source can end its block through probation. It returns "" if the source is not on
// probation.
func (t *Tracker) Explain(source netip.Prefix, now time.Time) string {
	if t == nil {
		return ""
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	st := t.sources[source]
	if st == nil {
		return ""
	}
	s := fmt.Sprintf("its mail was accepted on %d days before, so one connection each %s may prove that the block is a mistake", st.acceptedDays, formatPause(t.pauseFor(st)))
	if st.failedProbes > 0 {
		s += fmt.Sprintf("; %d came, and something was refused in each", st.failedProbes)
	}
	if st.probeAllowed || st.nextProbe.IsZero() { // a probe is allowed now, or the source has just been blocked
		return s + map[bool]string{true: "; the next one passes"}[st.probeAllowed]
	}
	return s + fmt.Sprintf("; the next one from %s on", st.nextProbe.Local().Format("15:04"))
}

func formatPause(d time.Duration) string {
	if d < 2*time.Hour {
		return fmt.Sprintf("%d minutes", int(d.Minutes()))
	}
	return fmt.Sprintf("%d hours", int(d.Hours()))
}
