// Package probation lets known senders prove that their block was a mistake. Whoever had mail accepted on two earlier days may open one connection each
// 15 minutes, although he is blocked. If a message of it is accepted before anything is refused, the block ends, on all hosts of the cluster. If
// something is refused first, the connection ends, and the next one may come 15 minutes later. An attacker who behaved for days gains
// little: the pause doubles from his fourth block on, half of his points stay, and each further block lasts twice as long.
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
	firstPause = 15 * time.Minute
	emptyWait  = time.Minute      // after a connection in which nothing happened
	longest    = 5 * time.Minute  // a connection
	grace      = 15 * time.Second // after its end: the queue may take in a message later, or a filter refuse it
	free       = 3                // blocks after which the pause doubles, and an empty connection is a chance too
	mostPause  = 24 * time.Hour
	enough     = 2 // earlier days with accepted mail

	beat  = time.Second
	lease = 3 * time.Second // the kernel gives no chance this long after the last beat

	most = 10_000 // sources
)

// hurry is how many times faster than others the pauses are. A test of the whole program is linked with another value.
var hurry = "1"

// Kernel is what a [bpf.Shield] does for this package.
type Kernel interface {
	Answering(until time.Time) error
	Chance(source netip.Addr, d time.Duration) error
	Taken(source netip.Addr) (bool, error)
	Ignore(source netip.Addr, quiet time.Duration) error
}

// Options of New. The functions may take locks that the callers of Consider and Event hold, but for Days, Prove and End.
type Options struct {
	Kernel  Kernel
	Log     *slog.Logger
	Blocked func(source netip.Prefix, now time.Time) (e *block.Entry, ok bool) // the entry that blocks a source
	Days    func(source netip.Addr, now time.Time) int                         // on how many earlier days its mail was accepted
	Blocks  func(source netip.Addr, now time.Time) int                         // how often it was blocked
	Flooded func() bool                                                        // reports whether strangers wait: then nobody gets a chance
	Prove   func(source netip.Prefix, now time.Time)                           // ends the block everywhere
	End     func(source netip.Prefix)                                          // ends its connections
}

// Tracker knows the blocked sources that may prove themselves. It is safe for concurrent use.
type Tracker struct {
	o     Options
	fast  time.Duration // see hurry
	beats bool          // Step has told the kernel that somebody has a chance
	first wake.Bell     // rings when somebody is on parole
	open  atomic.Int32  // chances that are given now: most log lines come while there are none

	mu  sync.Mutex
	all map[netip.Prefix]*known
}

// known is a blocked source that is no stranger.
type known struct {
	days   int
	blocks int
	next   time.Time // of the next chance
	given  bool      // it has one now
	taken  time.Time // when its connection was noticed
	over   time.Time // when it ended
	came   int       // connections in which something was refused
}

// New returns a Parole on which nobody is.
func New(o Options) *Tracker {
	fast, err := strconv.Atoi(hurry)
	if err != nil || fast < 1 {
		fast = 1
	}
	return &Tracker{o: o, fast: time.Duration(fast), first: wake.New(), all: map[netip.Prefix]*known{}}
}

// may reports whether a block can be a mistake that mail proves. Who guesses passwords would free himself with the first one that he has guessed.
func may(e *block.Entry) bool {
	return e.Kind == block.Block && e.Cause != block.Manual && e.Cause != block.Trap && e.Cause != block.Feed && e.Scope == block.ScopeMX && e.List == 0
}

// Consider takes in a new block.
func (p *Tracker) Consider(e *block.Entry, now time.Time) {
	if p == nil || !may(e) || !e.Prefix.IsSingleIP() && e.Prefix.Bits() != 64 {
		return
	}
	days := p.o.Days(e.Prefix.Addr(), now)
	if days < enough {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if k := p.all[e.Prefix]; k != nil && !k.given {
		k.next = time.Time{} // blocked once more
		return
	} else if k != nil || len(p.all) == most {
		return
	}
	p.all[e.Prefix] = &known{days: days}
	p.first.Ring()
	if err := p.o.Kernel.Ignore(e.Prefix.Addr(), firstPause); err != nil { // with tell_blocked it gets a chance in place of an answer
		p.o.Log.Warn("a known sender hears why he is blocked, although he may prove himself", "source", e.Prefix, "error", err)
	}
}

// Run gives chances until ctx ends.
func (p *Tracker) Run(ctx context.Context) {
	if p == nil {
		return
	}
	for {
		select {
		case <-ctx.Done():
			return
		case <-p.first: // most of the time nobody is on parole
		}
		for p.Step(time.Now()) {
			select {
			case <-ctx.Done():
				return
			case <-time.After(beat):
			}
		}
	}
}

// Step does what is due now. It returns false if nobody is on parole.
func (p *Tracker) Step(now time.Time) bool {
	p.mu.Lock()
	list := make([]netip.Prefix, 0, len(p.all))
	for source := range p.all {
		list = append(list, source)
	}
	p.mu.Unlock()
	flooded := len(list) > 0 && p.o.Flooded()
	for _, source := range list {
		p.look(source, flooded, now)
	}
	if open := p.open.Load() > 0; open || p.beats {
		until := time.Time{} // a dropped packet costs more while somebody has a chance
		if p.beats = open; open {
			until = now.Add(lease)
		}
		if err := p.o.Kernel.Answering(until); err != nil {
			p.o.Log.Warn("a known sender cannot prove himself", "error", err)
		}
	}
	return len(list) > 0
}

// look does what is due for one source.
func (p *Tracker) look(source netip.Prefix, flooded bool, now time.Time) {
	p.mu.Lock()
	k := p.all[source]
	waits, isNew := k == nil || !k.given && now.Before(k.next), k != nil && k.next.IsZero()
	p.mu.Unlock()
	if waits {
		return
	}
	e, blocked := p.o.Blocked(source, now)
	blocks := 0
	if isNew {
		blocks = p.o.Blocks(source.Addr(), now)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	switch k = p.all[source]; {
	case k == nil:
	case !blocked || !may(e):
		p.takeLocked(source, k, 0)
		delete(p.all, source)
	case k.next.IsZero():
		if isNew {
			k.blocks = blocks
			k.next = now.Add(p.pause(k))
		}
	case k.given && (!k.taken.IsZero() && now.Sub(k.taken) > longest || !k.over.IsZero() && now.Sub(k.over) > grace):
		p.emptyLocked(source, k, now)
	case k.given && k.taken.IsZero():
		if yes, err := p.o.Kernel.Taken(source.Addr()); yes && err == nil {
			k.taken = now
		} else if flooded || now.After(k.next.Add(firstPause)) { // the kernel's chance has an end, so it is given anew
			p.takeLocked(source, k, 0)
			k.next = now
		}
	case !k.given && !flooded && !now.Before(k.next):
		if err := p.o.Kernel.Chance(source.Addr(), firstPause+longest); err != nil {
			p.o.Log.Warn("a known sender cannot prove himself", "source", source, "error", err)
			k.next = now.Add(firstPause)
			return
		}
		k.given, k.taken, k.over, k.next = true, time.Time{}, time.Time{}, now
		p.open.Add(1)
	}
}

// pause is how long a source waits for its next chance.
func (p *Tracker) pause(k *known) time.Duration {
	d := firstPause
	for n := free; n < k.blocks && d < mostPause; n++ {
		d *= 2
	}
	return min(d, mostPause) / p.fast
}

// takeLocked takes a chance away. The source hears nothing for quiet.
func (p *Tracker) takeLocked(source netip.Prefix, k *known, quiet time.Duration) {
	if !k.given {
		return
	}
	k.given = false
	p.open.Add(-1)
	if err := p.o.Kernel.Ignore(source.Addr(), quiet); err != nil {
		p.o.Log.Warn("the chance of a blocked sender lasts some minutes longer", "source", source, "error", err)
	}
}

// emptyLocked ends a connection in which nothing happened.
func (p *Tracker) emptyLocked(source netip.Prefix, k *known, now time.Time) {
	wait := emptyWait / p.fast
	if k.blocks > free {
		wait = p.pause(k)
	}
	p.takeLocked(source, k, wait)
	k.next = now.Add(wait)
}

// Event takes in what the log says of a source. weighs says that it counts against it.
func (p *Tracker) Event(e *maillog.Event, weighs bool, now time.Time) {
	if p == nil || p.open.Load() == 0 || !weighs && e.Kind != maillog.Delivered && e.Kind != maillog.Disconnect {
		return
	}
	source := p.sourceOf(e.Source)
	proven, offended := p.event(e, weighs, source, now)
	switch {
	case proven:
		p.o.Prove(source, now)
	case offended:
		p.o.End(source)
	}
}

// sourceOf returns the prefix under which an address is blocked: its /64, unless it is on probation alone.
func (p *Tracker) sourceOf(a netip.Addr) netip.Prefix {
	p.mu.Lock()
	defer p.mu.Unlock()
	if single := block.SourceOf(a, 128); p.all[single] != nil {
		return single
	}
	return block.SourceOf(a, 64)
}

func (p *Tracker) event(e *maillog.Event, weighs bool, source netip.Prefix, now time.Time) (proven, offended bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	k := p.all[source]
	if k == nil || !k.given || e.Submission || !e.Time.IsZero() && e.Time.Before(k.next.Add(-time.Second)) { // an old line
		return false, false
	}
	switch {
	case weighs && !e.Undone:
		k.came++
		p.takeLocked(source, k, p.pause(k))
		k.next = now.Add(p.pause(k))
		return false, true
	case e.Kind == maillog.Delivered:
		p.takeLocked(source, k, 0)
		delete(p.all, source)
		return true, false
	case e.Kind == maillog.Disconnect && k.over.IsZero():
		k.over = now
	}
	return false, false
}

// Words says how a blocked source may prove itself, "" if it may not.
func (p *Tracker) Words(source netip.Prefix, now time.Time) string {
	if p == nil {
		return ""
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	k := p.all[source]
	if k == nil {
		return ""
	}
	s := fmt.Sprintf("its mail was accepted on %d days before, so one connection each %s may prove that the block is a mistake", k.days, short(p.pause(k)))
	if k.came > 0 {
		s += fmt.Sprintf("; %d came, and something was refused in each", k.came)
	}
	if k.given || k.next.IsZero() { // it has one, or has just been blocked
		return s + map[bool]string{true: "; the next one passes"}[k.given]
	}
	return s + fmt.Sprintf("; the next one from %s on", k.next.Local().Format("15:04"))
}

func short(d time.Duration) string {
	if d < 2*time.Hour {
		return fmt.Sprintf("%d minutes", int(d.Minutes()))
	}
	return fmt.Sprintf("%d hours", int(d.Hours()))
}
