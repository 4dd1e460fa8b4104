package flood

import (
	"cmp"
	"context"
	"net/netip"
	"slices"

	"github.com/mxshield/mxshield/agent/internal/enforce/sessions"
	"github.com/mxshield/mxshield/agent/internal/logs/mtaconf"
)

// This file is about mail servers that take all clients at once, and refuse them when they are full: Exim, Sendmail and postscreen. A known
// sender cannot wait in a queue there. So these servers count as full before they are, and strangers above their part go at once.

const nearlyFull = 0.9 // of the limit

// askRoom asks the mail server how many clients it serves.
func (f *floods) askRoom(ctx context.Context) {
	r, err := mtaconf.RoomAt(ctx, f.door.ports, mtaconf.DiscoverOptions{})
	if err != nil {
		f.log.Info("the mail server did not tell how many clients it serves; that is learnt", "error", err)
	}
	if r.Limit == 0 {
		r.Refuses = false // it is never full
	}
	f.room, f.watch.Limit = r, r.Limit
}

// lastSeen is how many sessions a mail server that refuses clients had, and how many connections clients had opened by then.
type lastSeen struct {
	sessions int
	opened   uint64
}

// mayBeFull says whether it is worth counting the sessions of a mail server that refuses clients, for that takes milliseconds. It cannot have
// more new ones than clients have opened since the last look.
func (f *floods) mayBeFull() bool {
	if !f.room.Refuses {
		return false
	}
	opened, err := sessions.Opened()
	return err != nil || float64(f.seen.sessions)+float64(opened-f.seen.opened) >= nearlyFull*float64(f.room.Limit)
}

// sessions returns the sessions at the ports. If they share a limit with others, what these have taken is taken off the limit.
func (f *floods) sessions() ([]sessions.Session, error) {
	if !f.room.Refuses {
		return sessions.Sessions(f.door.ports)
	}
	opened, _ := sessions.Opened() // before they are counted, so that none is missed
	ports := f.door.ports
	if f.room.Shared {
		ports = slices.Concat(f.o.Config.MXPorts, f.o.Config.SubmissionPorts)
	}
	all, err := sessions.Sessions(ports)
	if err != nil {
		return nil, err
	}
	f.seen = lastSeen{len(all), opened}
	here := slices.DeleteFunc(slices.Clone(all), func(s sessions.Session) bool { return !slices.Contains(f.door.ports, s.Port) })
	f.watch.Limit = max(1, f.room.Limit-(len(all)-len(here)))
	return here, nil
}

// isFull says whether the mail server turns clients away, or soon will.
func (f *floods) isFull(served int) bool {
	return f.room.Refuses && float64(served) >= nearlyFull*float64(f.watch.Limit)
}

// crowdedOut adds to the sessions that must go, gone, those of strangers above what they may have: first of those who have been silent for
// the longest time.
func crowdedOut(bySource map[netip.Prefix]*guests, state State, gone []sessions.Session) []sessions.Session {
	goes := map[sessions.ID]bool{}
	for i := range gone {
		goes[gone[i].ID] = true
	}
	var stay []sessions.Session
	for _, g := range bySource {
		if g.kind != stranger {
			continue
		}
		for _, s := range g.sessions {
			if !goes[s.ID] {
				stay = append(stay, s)
			}
		}
	}
	slices.SortFunc(stay, func(a, b sessions.Session) int { return cmp.Compare(b.Silent, a.Silent) })
	return append(gone, stay[:max(0, len(stay)-state.Most())]...)
}
