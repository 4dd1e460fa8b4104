package flood

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
)

// guestKind is what a source may do in a flood.
type guestKind uint8

const (
	stranger guestKind = iota // waits, and has few sessions
	regular                   // is known here: does not wait, and has a part of the processes
	free                      // is never blocked, because much hangs on it: has as many sessions as it wants
)

// learnSenders tells the kernel who has become known, and who is not any more: see package known. Whoever is never blocked because much
// hangs on him is known too. The kernel has the allowed sources in a list of its own.
func (f *floods) learnSenders(context.Context) {
	now, senders := f.o.Table.Steady(time.Now()), f.o.Known
	f.forgetLiars()
	spared := f.spared(now)
	known, gone := senders.Changes(now, false)
	for p := range f.known { // only learnSenders changes it
		if spared[p] != free && !senders.Of(p.Addr(), now).Known() {
			gone = append(gone, p.Addr())
		}
	}
	err := f.shield.ChangeKnownSenders(gone, addSpared(known, spared))
	if err != nil { // the table is full, or there is none yet
		known, _ = senders.Changes(now, true)
		err = f.shield.SetKnownSenders(addSpared(known, spared))
	}
	if err != nil {
		f.alarms.Warn("flood known", "known senders may have to wait in a flood", err)
	} else {
		f.alarms.Clear("flood known")
	}
	if n := senders.Left(); n > 0 {
		f.alarms.Warn("flood room", fmt.Sprintf("there is no room for all known senders: %d were forgotten today, and may have to wait in a flood", n), nil)
	} else {
		f.alarms.Clear("flood room")
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.known, f.stats.Known = spared, senders.Told()
}

// spared returns the sources that are never blocked automatically because much hangs on them.
func (f *floods) spared(now time.Time) map[netip.Prefix]guestKind {
	all := map[netip.Prefix]guestKind{}
	f.o.Score(func(score *score.Scorer) {
		for _, s := range score.Spared(now) {
			if !s.Logins {
				all[sourceOf(s.Prefix.Addr())] = free
			}
		}
	})
	return all
}

func addSpared(list []netip.Addr, spared map[netip.Prefix]guestKind) []netip.Addr {
	for p := range spared {
		list = append(list, p.Addr())
	}
	return list
}

// kindOf returns what an address may do. Allows may be about one address of an IPv6 source. Whom only other nodes know has no more
// sessions than a stranger: one of them may lie.
func (f *floods) kindOf(a netip.Addr) guestKind {
	a = a.Unmap()
	now := time.Now()
	switch f.o.Table.Decide(netip.PrefixFrom(a, a.BitLen()), now).Rule {
	case block.RuleNever, block.RuleConfig, block.RuleManualAllow, block.RuleSender:
		return free
	}
	f.mu.Lock()
	kind := f.known[sourceOf(a)]
	f.mu.Unlock()
	if kind == stranger && f.o.Known.Of(a, f.o.Table.Steady(now)).Here() {
		return regular
	}
	return kind
}

// whyKnown says why a source never waits in a flood; "" if it may have to.
func (f *floods) whyKnown(a netip.Addr) string {
	if f == nil {
		return ""
	}
	if why := f.o.Known.Of(a, f.o.Table.Steady(time.Now())); why.Known() {
		return "known, so it does not wait: " + why.String()
	}
	return ""
}

// forgetLiars forgets whom the other nodes know when one of them has been suspended. The rest say it again within an hour.
func (f *floods) forgetLiars() {
	now := f.o.Table.Suspended()
	if slices.ContainsFunc(now, func(name string) bool { return !slices.Contains(f.distrusted, name) }) {
		f.o.Known.ForgetHeard()
	}
	f.distrusted = now
}
