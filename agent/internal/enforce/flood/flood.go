// Package flood delays unknown clients while they overload the mail server, on the MX ports and the submission ports.
// detector.go decides how many are admitted, and the kernel enforces that. portgroups.go has the two groups of ports,
// known.go the sources that never wait, bouncer.go the choice of sessions to close, and penalties.go the sources that
// wait longer.
//
// A door has a lock of its own and calls no function of Options while it holds it.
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
	"github.com/mxshield/mxshield/agent/internal/enforce/sessions"
	"github.com/mxshield/mxshield/agent/internal/health"
	"github.com/mxshield/mxshield/agent/internal/lib/wake"
	"github.com/mxshield/mxshield/agent/internal/logs/mtaconf"
	"github.com/mxshield/mxshield/bpf"
)

// Options of New.
type Options struct {
	Config   *config.Config
	Shield   *bpf.Shield
	Table    *block.Table
	Known    *known.Sources // who never waits
	Warnings *health.Warnings
	Log      *slog.Logger
	Off      func() bool                 // reports whether the shield is switched off
	Talks    func(netip.Addr) bool       // reports whether a blocked source is being told why: it takes no place of the mail server
	Score    func(func(s *score.Scorer)) // calls a function with the scores, which nobody changes meanwhile
	News     wake.Bell                   // rings when the log has new lines: whoever connects is in it
}

// sourceOf returns the prefix that the kernel treats as one source.
func sourceOf(a netip.Addr) netip.Prefix { return block.SourceOf(a, block.SourceBits6) }

const (
	floodLease = 3 * time.Second // without news the kernel lets everybody in after this
	almostAll  = 1 - 1e-9        // with a share of 1 it would let in also those who have penalties
)

// floods keeps a part of the strangers waiting while the mail server is full of them. It is nil without limits.flood.
type floods struct {
	o      *Options
	log    *slog.Logger
	alarms *health.Warnings
	shield *bpf.Shield
	door   floodDoor
	room   mtaconf.Room

	// Only watch uses these.
	looked, next time.Time
	watch        Detector
	seen         lastSeen
	cpus         processors
	stop         context.CancelFunc // of what counts the sessions that end, in a flood
	all          sync.WaitGroup     // what stop stops
	few          time.Time          // since then connections wait, and most are from a handful of sources

	gone atomic.Int64 // sessions of strangers that have ended since the last look

	mu        sync.Mutex // guards what follows
	known     map[netip.Prefix]guestKind
	ended     map[sessions.ID]struct{} // by the agent, and the kernel has not told so yet
	state     State
	stats     control.Flood
	penalties penalties

	distrusted []string // the suspended nodes when forgetLiars last looked
	unseen     string   // why a flood would not be noticed
}

// look counts the sessions, acts on what the Detector makes of them, and says when to look again.
func (f *floods) look(ctx context.Context, now time.Time) (again time.Duration) {
	if f.o.Off() {
		if f.watch.On() {
			f.watch = Detector{Limit: f.watch.Limit}
			f.follow(ctx, State{})
		}
		f.countNobody()
		return Rarely
	}
	waiting, err := sessions.Waiting(f.door.ports)
	var all []sessions.Session
	if err == nil && (waiting > 0 || f.mayBeFull() || f.watch.On()) {
		all, err = f.sessions()
	}
	if err != nil {
		f.alarms.Warn("flood", "the kernel does not tell the mail server's sessions: floods are not noticed", err)
		return Rarely
	}
	f.alarms.Clear("flood")
	if len(all) == 0 && !f.watch.On() {
		f.watch.Look(now, Count{})
		f.countNobody()
		if !f.room.Refuses {
			return Rarely
		}
		return Soon
	}
	c, bySource := f.count(all)
	c.Full = f.isFull(c.Served)
	c.Ended, c.Idle = int(f.gone.Swap(0)), f.cpus.idle()
	state := f.watch.Look(now, c)
	f.follow(ctx, state)
	if state.On() {
		f.penalize(bySource, now)
		list := mustGo(bySource, state, c.Waiting > 0 || c.Full)
		if f.room.Refuses {
			list = crowdedOut(bySource, state, list)
		}
		f.end(list)
		if !f.room.Refuses {
			return Every
		}
	}
	return Soon // known senders who are turned away come back after minutes
}

// countNobody is for times in which sessions are not counted.
func (f *floods) countNobody() {
	f.few = time.Time{}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.stats.Served, f.stats.Waiting, f.stats.Strangers, f.stats.Few = 0, 0, 0, false
}

// follow does what a state asks for.
func (f *floods) follow(ctx context.Context, state State) {
	f.mu.Lock()
	was := f.state
	f.state = state
	if f.stats.Since, f.stats.Share, f.stats.Room = state.Since.UTC(), state.Share, state.Room; state.On() && !was.On() {
		f.stats.Floods++
	}
	served, waiting, strangers := f.stats.Served, f.stats.Waiting, f.stats.Strangers
	f.mu.Unlock()
	switch {
	case state.On() && !was.On():
		f.log.Warn(f.door.name+" is full of strangers: a part of them waits", "served", served, "waiting", waiting, "strangers", strangers)
		f.countEnded(ctx)
	case was.On() && !state.On():
		f.log.Info(f.door.name+" is not full of strangers any more: nobody waits", "after", time.Since(was.Since).Round(time.Second))
		f.stop()
		f.forgiveAll()
	}
	if state.On() || was.On() {
		f.letIn(state)
	}
}

func (f *floods) letIn(state State) {
	share, waiting, until := 1., 0, time.Time{}
	if state.On() {
		share, until = min(state.Share, almostAll), time.Now().Add(floodLease)
		if !f.room.Refuses { // else nobody waits in the queue
			waiting = state.Queue()
		}
	}
	if err := f.shield.LetInAt(f.door.scope, share, waiting, until); err != nil && f.alarms.Due("flood share", time.Minute, time.Now()) {
		f.log.Warn("the kernel was not told how many strangers to let in", "error", err)
	}
}
