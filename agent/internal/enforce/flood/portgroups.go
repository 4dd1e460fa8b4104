package flood

import (
	"context"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/lib/task"
	"github.com/mxshield/mxshield/bpf"
)

// PortGroups are the MX ports and the submission ports. Their processes are not the same, so each group has a limit of its own, and strangers
// who fill one of them do not wait at the other.
type PortGroups []*floods

// A floodDoor is what differs between the two.
type floodDoor struct {
	scope  uint8 // bpf.ScopeMX or bpf.ScopeSubmission
	ports  []uint16
	name   string // of what is full of strangers
	places int    // how many sessions a stranger may have at a time
}

func New(o Options) (doors PortGroups) {
	if !o.Config.Limits.Flood || o.Shield == nil || !o.Shield.KnowsFloods() {
		return nil
	}
	for _, d := range []floodDoor{
		{scope: bpf.ScopeMX, ports: o.Config.MXPorts, name: "the mail server", places: strangerSessions},
		// A mail program opens several connections at once.
		{scope: bpf.ScopeSubmission, ports: o.Config.SubmissionPorts, name: "the submission service", places: 5},
	} {
		if d.scope == bpf.ScopeMX || len(d.ports) > 0 { // the first one also learns who is known
			doors = append(doors, &floods{o: &o, log: o.Log, alarms: o.Warnings, shield: o.Shield, door: d, penalties: penalties{bpf: o.Shield}})
		}
	}
	return doors
}

// On reports whether strangers wait at the MX ports now.
func (doors PortGroups) On() bool { return len(doors) > 0 && doors[0].on() }

// How often to learn who is known. Who has logged in from a new address, to read his mail, does not wait when he sends some.
const (
	learnEvery = time.Minute
	learnSoon  = 2 * time.Second
)

// Run looks at the sessions of all doors until ctx ends.
func (doors PortGroups) Run(ctx context.Context) {
	var all sync.WaitGroup
	defer all.Wait()
	for _, f := range doors {
		f.askRoom(ctx)
		f.learn(ctx)
	}
	all.Go(func() { doors.watch(ctx) })
	if len(doors) == 0 {
		return
	}
	learned := time.Now()
	task.Every(ctx, learnSoon, func(now time.Time) {
		if now.Sub(learned) < learnEvery && !slices.ContainsFunc(doors, (*floods).on) {
			return
		}
		for _, f := range doors {
			f.learn(ctx)
		}
		learned = now
	})
}

// watch looks at the mail server's sessions until ctx ends. One timer is for all doors, because to wake up costs more than to look.
func (doors PortGroups) watch(ctx context.Context) {
	if len(doors) == 0 {
		return
	}
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		var now time.Time
		select {
		case <-ctx.Done():
			for _, f := range doors {
				f.letIn(State{}) // it would end by itself
				f.all.Wait()
			}
			return
		case <-doors[0].o.News:
			now = time.Now()
			for _, f := range doors {
				if soon := f.looked.Add(Soon); !f.watch.On() && soon.Before(f.next) {
					f.next = soon
				}
			}
		case now = <-timer.C:
		}
		next := now.Add(Rarely)
		for _, f := range doors {
			if !now.Before(f.next) {
				f.looked, f.next = now, now.Add(f.look(ctx, now))
			}
			if f.next.Before(next) {
				next = f.next
			}
		}
		timer.Reset(time.Until(next))
	}
}

func (f *floods) on() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.state.On()
}

// learn notes who is known at a door, and whether a flood there would be noticed.
func (f *floods) learn(ctx context.Context) {
	if f.door.scope == bpf.ScopeMX {
		f.learnSenders(ctx)
	} else {
		f.learnUsers(time.Now())
	}
	f.forgive(time.Now())
	f.lookForBlind()
}

// learnUsers notes from where so many people log in that a block would hurt them. Who else logged in is known; see learnSenders.
func (f *floods) learnUsers(now time.Time) {
	all := map[netip.Prefix]guestKind{}
	f.o.Score(func(score *score.Scorer) {
		for _, s := range score.Spared(now) {
			all[sourceOf(s.Prefix.Addr())] = free
		}
	})
	f.mu.Lock()
	defer f.mu.Unlock()
	f.known, f.stats.Known = all, f.o.Known.Told()
}

func (doors PortGroups) Status(to *control.Status, warnings map[string]string) {
	for _, f := range doors {
		f.status(to, warnings)
	}
}

// Why says where a source has to wait; "" if nowhere.
func (doors PortGroups) Why(a netip.Addr) string {
	for _, f := range doors {
		if why := f.why(a); why != "" {
			return why
		}
	}
	return ""
}

func (doors PortGroups) WhyKnown(a netip.Addr) string {
	if len(doors) == 0 {
		return ""
	}
	return doors[0].whyKnown(a)
}
