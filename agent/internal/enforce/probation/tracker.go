// Package probation lets a blocked known sender prove that its block is a false positive. A source whose mail was
// accepted on two earlier days may open one trial connection (a probe) every 15 minutes despite its block. If a message
// on that connection is accepted before anything is rejected, the block is lifted on all nodes. If something is
// rejected first, the connection is closed and the next one is allowed 15 minutes later.
//
// An attacker that behaves well for days gains little: the pause between trial connections doubles from its fourth
// block on, it keeps half of its score, and each further block lasts twice as long.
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
	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/detect/history"
	"github.com/mxshield/mxshield/agent/internal/lib/timetext"
	"github.com/mxshield/mxshield/agent/internal/lib/wake"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

const (
	basePause = 15 * time.Minute
	// emptyProbePause is how long a blocked sender waits for its next trial connection (probe) if the MTA neither
	// accepted nor rejected anything in the last one.
	emptyProbePause  = time.Minute
	maxProbeDuration = 5 * time.Minute  // maximum duration of a blocked sender's trial connection
	disconnectGrace  = 15 * time.Second // time after a disconnect in which the MTA may still accept or reject the message
	// Once a source has been blocked more than backoffThreshold times, the pause between its trial connections doubles
	// with each further block. The full pause then also follows a connection in which the MTA neither accepted nor
	// rejected anything.
	backoffThreshold = 3
	maxPause         = 24 * time.Hour

	probeUpdateInterval = time.Second
	// probeLease is how long the BPF program keeps admitting trial connections of blocked senders after the agent last
	// told it to.
	probeLease = 3 * time.Second

	maxSources = 10_000 // maximum number of sources on probation
)

// timeScale is the factor by which the pauses between trial connections are shortened. End-to-end tests override it
// with the linker's -X flag.
var timeScale = "1"

// Kernel is the subset of [bpf.Shield] that grants and revokes a blocked source's permission to open one trial
// connection (probe).
type Kernel interface {
	Answering(until time.Time) error
	AllowProbe(source netip.Addr, d time.Duration) error
	ProbeUsed(source netip.Addr) (bool, error)
	Ignore(source netip.Addr, quiet time.Duration) error
}

// Options holds the dependencies and callbacks of a Tracker.
type Options struct {
	Kernel Kernel
	Log    *slog.Logger
	// LookupBlock returns the entry that blocks a source.
	LookupBlock func(source netip.Prefix, now time.Time) (e *block.Entry, ok bool)
	// Standing returns what is known about a client.
	Standing func(source netip.Addr, now time.Time) history.Standing
	// CloseSessions closes the source's open connections.
	CloseSessions func(source netip.Prefix)
}

// Tracker tracks the blocked known senders that may prove themselves in a trial connection (probe), and schedules those
// connections. It is safe for concurrent use.
type Tracker struct {
	opts         Options
	speedup      time.Duration // factor by which pauses are shortened in tests; see timeScale
	leaseActive  bool          // whether the BPF program currently admits trial connections
	enrollSignal wake.Signal   // signals that a source was put on probation
	// allowedProbeCount is the number of sources that may currently make a trial connection. While it is 0,
	// ObserveEvent returns without taking the lock.
	allowedProbeCount atomic.Int32

	mu      sync.Mutex
	sources map[netip.Prefix]*sourceState
}

// sourceState is the probation state of one blocked known sender.
type sourceState struct {
	acceptedDays   int
	blockCount     int
	nextProbe      time.Time // time at which the source may make its next trial connection
	probeAllowed   bool      // whether the source may currently make a trial connection
	connectedAt    time.Time // time at which the trial connection was noticed
	disconnectedAt time.Time // time at which the trial connection ended
	failedProbes   int       // number of trial connections in which the MTA rejected something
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

// Enroll puts the source of a new block on probation if the block is eligible and the source has sent accepted mail on
// enough earlier days.
func (t *Tracker) Enroll(e *block.Entry, now time.Time) {
	if t == nil || !isEligible(e) || !e.Prefix.IsSingleIP() && e.Prefix.Bits() != 64 {
		return
	}
	standing := t.opts.Standing(e.Prefix.Addr(), now)
	if !standing.IsRegularSender() {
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
	t.sources[e.Prefix] = &sourceState{acceptedDays: standing.EarlierMailDays}
	t.enrollSignal.Notify()
	// If the tell_blocked setting is enabled, the agent answers blocked sources with an SMTP rejection. Turn that off
	// for this source, so that its next connection can be a trial connection.
	if err := t.opts.Kernel.Ignore(e.Prefix.Addr(), basePause); err != nil {
		t.opts.Log.Warn("cannot disable the reject message for a client on probation", "client", e.Prefix, "error", err)
	}
}

// EnrollAll calls Enroll for each entry of the block table.
func (t *Tracker) EnrollAll(table *block.Table, now time.Time) {
	for from := uint32(0); t != nil; {
		list, next := table.Entries(from, 10_000)
		for i := range list {
			t.Enroll(&list[i], now)
		}
		if len(list) == 0 || next == 0 {
			return
		}
		from = next
	}
}

// Run schedules the trial connections of blocked senders until ctx is canceled. There are none during a flood.
func (t *Tracker) Run(ctx context.Context, isFlooded func() bool) {
	if t == nil {
		return
	}
	for {
		select {
		case <-ctx.Done():
			return
		case <-t.enrollSignal: // sleep until a source is put on probation; usually there is none
		}
		for t.UpdateProbes(time.Now(), isFlooded()) {
			select {
			case <-ctx.Done():
				return
			case <-time.After(probeUpdateInterval):
			}
		}
	}
}

// UpdateProbes grants and revokes the trial connections of blocked senders that are due at time now. It reports whether
// any source is on probation.
func (t *Tracker) UpdateProbes(now time.Time, flooded bool) bool {
	t.mu.Lock()
	list := make([]netip.Prefix, 0, len(t.sources))
	for source := range t.sources {
		list = append(list, source)
	}
	t.mu.Unlock()
	for _, source := range list {
		t.updateSourceProbe(source, flooded, now)
	}
	if open := t.allowedProbeCount.Load() > 0; open || t.leaseActive {
		// Disable trial connections in the BPF program while no source may make one, because checking for them makes
		// each packet drop more expensive.
		until := time.Time{}
		if t.leaseActive = open; open {
			until = now.Add(probeLease)
		}
		if err := t.opts.Kernel.Answering(until); err != nil {
			t.opts.Log.Warn("cannot update probation in the eBPF filter; trial connections may be dropped", "error", err)
		}
	}
	return len(list) > 0
}

// updateSourceProbe grants or revokes the trial connection of one blocked source if that is due.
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
		blocks = t.opts.Standing(source.Addr(), now).PriorBlocks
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
			t.opts.Log.Warn("cannot allow a trial connection for a client on probation", "client", source, "error", err)
			st.nextProbe = now.Add(basePause)
			return
		}
		st.probeAllowed, st.connectedAt, st.disconnectedAt, st.nextProbe = true, time.Time{}, time.Time{}, now
		t.allowedProbeCount.Add(1)
	}
}

// pauseFor returns how long a blocked source must wait for its next trial connection.
func (t *Tracker) pauseFor(st *sourceState) time.Duration {
	d := basePause
	for n := backoffThreshold; n < st.blockCount && d < maxPause; n++ {
		d *= 2
	}
	return min(d, maxPause) / t.speedup
}

// revokeProbeLocked withdraws the source's permission to open a trial connection. The quiet argument is how long the
// source's packets are then dropped without any response.
func (t *Tracker) revokeProbeLocked(source netip.Prefix, st *sourceState, quiet time.Duration) {
	if !st.probeAllowed {
		return
	}
	st.probeAllowed = false
	t.allowedProbeCount.Add(-1)
	if err := t.opts.Kernel.Ignore(source.Addr(), quiet); err != nil {
		t.opts.Log.Warn("cannot revoke a trial connection; it remains allowed for a few more minutes", "client", source, "error", err)
	}
}

// finishEmptyProbeLocked ends a trial connection in which the MTA neither accepted nor rejected anything, and schedules
// the next one.
func (t *Tracker) finishEmptyProbeLocked(source netip.Prefix, st *sourceState, now time.Time) {
	wait := emptyProbePause / t.speedup
	if st.blockCount > backoffThreshold {
		wait = t.pauseFor(st)
	}
	t.revokeProbeLocked(source, st, wait)
	st.nextProbe = now.Add(wait)
}

// ObserveEvent processes a log event that may belong to a blocked sender's trial connection. isOffence is true if the
// event raises the source's score. If the source has passed its trial, the caller must lift its block.
func (t *Tracker) ObserveEvent(e *maillog.Event, isOffence bool, now time.Time) (source netip.Prefix, passed bool) {
	if t == nil || t.allowedProbeCount.Load() == 0 || !isOffence && e.Kind != maillog.Delivered && e.Kind != maillog.Disconnect {
		return source, false
	}
	source = t.sourceOf(e.Source)
	passed, failed := t.applyEvent(e, isOffence, source, now)
	if failed {
		t.opts.CloseSessions(source)
	}
	return source, passed
}

// sourceOf returns the prefix under which an address is tracked: the single address if that is on probation, and
// otherwise its IPv6 /64.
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
	// Ignore submission events and log lines that predate the trial connection.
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
	s := fmt.Sprintf("its mail was accepted on %d earlier days, so it gets a trial connection every %s, and an accepted message lifts the block", st.acceptedDays, timetext.Truncate(t.pauseFor(st)))
	if st.failedProbes > 0 {
		s += fmt.Sprintf("; %s failed", hint.Count(st.failedProbes, "trial", "trials"))
	}
	if st.probeAllowed || st.nextProbe.IsZero() { // a trial connection is allowed now, or the source has just been blocked
		return s + map[bool]string{true: "; the next trial is allowed now"}[st.probeAllowed]
	}
	return s + fmt.Sprintf("; the next trial is allowed at %s", st.nextProbe.Local().Format("15:04"))
}
