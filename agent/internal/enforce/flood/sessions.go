package flood

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/internal/enforce/sessions"
)

const (
	fewSources = 8               // if so many strangers have most of the strangers' sessions, this is no flood of strangers, but perhaps a proxy
	fewLeast   = 20              // with fewer sessions than this only a single source can have most
	fewAfter   = 5 * time.Second // from then on status says so
	mostEnded  = 1 << 14         // sessions ended by the agent that are remembered
)

// guests are the sessions of one source.
type guests struct {
	kind     guestKind
	places   int // that a stranger may have at a time; 0: strangerSessions
	sessions []sessions.Session
}

// count sums up sessions by who has them. Those who may have as many as they want are not in bySource.
func (f *floods) count(all []sessions.Session) (c Count, bySource map[netip.Prefix]*guests) {
	bySource = map[netip.Prefix]*guests{}
	for _, s := range all {
		if slices.ContainsFunc(f.o.Config.Exempt, func(p netip.Prefix) bool { return p.Contains(s.Local) }) {
			continue // that address is not shielded
		}
		if f.o.Talks(s.Peer.Addr()) {
			continue // it has no process of the mail server
		}
		countOne(&c, s)
		kind := f.kindOf(s.Peer.Addr())
		if kind == free {
			continue
		}
		source := sourceOf(s.Peer.Addr())
		g := bySource[source]
		if g == nil {
			g = &guests{kind: kind, places: f.door.places}
			bySource[source] = g
		}
		g.sessions = append(g.sessions, s)
		if g.kind == stranger {
			c.Strangers++
		}
	}
	few, now := fromFew(bySource, c.Strangers), time.Now()
	if !few || c.Waiting == 0 {
		f.few = time.Time{}
	} else if f.few.IsZero() {
		f.few = now
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.stats.Few = !f.few.IsZero() && now.Sub(f.few) >= fewAfter
	f.stats.Served, f.stats.Waiting, f.stats.Strangers = c.Served, c.Waiting, c.Strangers
	if few && !f.state.On() {
		c.Strangers = 0
	}
	return c, bySource
}

func countOne(c *Count, s sessions.Session) {
	if !s.Accepted {
		c.Waiting++
		return
	}
	c.Served++
	if s.Silent == 0 {
		c.Owed++
	}
	if s.Answered <= Lately {
		c.Answered++
	}
}

// fromFew says whether a handful of sources has most of the strangers' sessions.
func fromFew(bySource map[netip.Prefix]*guests, strangers int) bool {
	var sizes []int
	for _, g := range bySource {
		if g.kind == stranger {
			sizes = append(sizes, len(g.sessions))
		}
	}
	slices.Sort(sizes)
	few, most := fewSources, 0
	if strangers < fewLeast {
		few = 1
	}
	for _, n := range sizes[max(0, len(sizes)-few):] {
		most += n
	}
	return 2*most > strangers
}

// countEnded counts the sessions of strangers that end, until the flood does.
func (f *floods) countEnded(ctx context.Context) {
	ctx, f.stop = context.WithCancel(ctx)
	f.gone.Store(0)
	f.mu.Lock()
	f.ended = map[sessions.ID]struct{}{}
	f.mu.Unlock()
	f.all.Go(func() {
		err := sessions.Ended(ctx, f.door.ports, func(id sessions.ID, a netip.Addr) {
			f.sessionEnded(id, a)
		})
		if err != nil {
			f.log.Warn("the pace of the mail server cannot be told; strangers get a part of its processes", "error", err)
		}
	})
}

func (f *floods) sessionEnded(id sessions.ID, source netip.Addr) {
	byUs := f.wasEnded(id)
	if f.kindOf(source) != stranger {
		return
	}
	if !byUs {
		f.gone.Add(1)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.penalties.leaves(source, time.Now())
}

// end ends sessions. They say nothing about the pace of the mail server.
func (f *floods) end(list []sessions.Session) {
	f.noteEnded(list)
	n, err := sessions.End(list)
	if err != nil && f.alarms.Due("flood end", time.Minute, time.Now()) {
		f.log.Warn("sessions of strangers cannot be ended", "error", err)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.stats.Ended += uint64(n)
}

// noteEnded remembers which sessions the agent ends. The kernel tells of them within moments. What it does not tell, because the news was
// lost or the session had just ended by itself, must not pile up.
func (f *floods) noteEnded(list []sessions.Session) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.ended) > mostEnded {
		clear(f.ended)
	}
	for i := range list {
		f.ended[list[i].ID] = struct{}{}
	}
}

// wasEnded says whether the agent has ended a session. It is asked once.
func (f *floods) wasEnded(id sessions.ID) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	_, was := f.ended[id]
	delete(f.ended, id)
	return was
}
