package flood

import (
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/bpf"
)

const (
	suspectPoints = 40.       // of a stranger who gets no further session
	suspectFor    = time.Hour // at most; the flood may be over sooner
	logDelay      = time.Second

	networkPart  = 8  // a network may have one of so many of the strangers' sessions
	networkLeast = 10 // ... or that many

	networkWait, networkLongest = 4 * time.Second, 32 * time.Second // twice as long each time
)

// penalties are whom the kernel keeps waiting in a flood, however many strangers it lets in: those who have offended, and networks that would take
// the places of all others. It is no block. Nobody else hears of it, and it is over with the flood.
type penalties struct {
	bpf *bpf.Shield

	left []leaver // whose session has ended, the oldest first
	all  map[netip.Prefix]penalty
}

type leaver struct {
	source netip.Addr
	at     time.Time
}

type penalty struct {
	until   time.Time
	lasts   time.Duration
	offence string // of a source, see control.Offence; "" for a network
}

// leaves notes that a session of a stranger has ended.
func (l *penalties) leaves(source netip.Addr, now time.Time) {
	if len(l.left) < mostEnded {
		l.left = append(l.left, leaver{source, now})
	}
}

// judged returns the sources whose sessions the log must have told of by now.
func (l *penalties) judged(now time.Time) (list []netip.Addr) {
	n := 0
	for ; n < len(l.left) && now.Sub(l.left[n].at) >= logDelay; n++ {
		list = append(list, l.left[n].source)
	}
	l.left = slices.Delete(l.left, 0, n)
	return list
}

// take keeps a source or network waiting. If it has waited before, a network waits twice as long.
func (l *penalties) take(p netip.Prefix, lasts time.Duration, offence string, now time.Time) error {
	if was, ok := l.all[p]; ok && offence == "" {
		if now.Before(was.until) {
			return nil
		}
		lasts = min(2*was.lasts, networkLongest)
	}
	bad := penalty{now.Add(lasts), lasts, offence}
	if l.bpf != nil {
		if err := l.bpf.Penalize(p, bad.until); err != nil {
			return err
		}
	}
	if l.all == nil {
		l.all = map[netip.Prefix]penalty{}
	}
	l.all[p] = bad
	return nil
}

// networkOf is the IPv6 /48 of a source: an attacker may have all of it. An IPv4 address is its own network, since nobody has many for
// himself.
func networkOf(source netip.Prefix) netip.Prefix {
	if source.Addr().Is4() {
		return source
	}
	return netip.PrefixFrom(source.Addr(), 48).Masked()
}

// greedy returns the networks that have more than their part of the strangers' sessions: those that are open, and those that ended lately.
func (l *penalties) greedy(bySource map[netip.Prefix]*guests) (list []netip.Prefix) {
	uses, all := map[netip.Prefix]int{}, 0
	for source, g := range bySource {
		if g.kind == stranger {
			uses[networkOf(source)] += len(g.sessions)
			all += len(g.sessions)
		}
	}
	for _, x := range l.left {
		uses[networkOf(sourceOf(x.source))]++
		all++
	}
	for p, n := range uses {
		if p.Addr().Is6() && n > max(networkLeast, all/networkPart) {
			list = append(list, p)
		}
	}
	return list
}

// clear lets all wait as others do.
func (l *penalties) clear() error {
	l.left = nil
	return l.drop(slices.Collect(maps.Keys(l.all)))
}

func (l *penalties) drop(list []netip.Prefix) error {
	for _, p := range list {
		delete(l.all, p)
	}
	if l.bpf == nil || len(list) == 0 {
		return nil
	}
	return l.bpf.Forgive(list)
}

// about returns why a source has to wait longer than others.
func (l *penalties) about(source netip.Prefix, now time.Time) (bad penalty, ok bool) {
	for _, p := range []netip.Prefix{source, networkOf(source)} {
		if bad = l.all[p]; now.Before(bad.until) {
			return bad, true
		}
	}
	return penalty{}, false
}

// keptOut counts whom the kernel keeps waiting now.
func (l *penalties) keptOut(now time.Time) (n int) {
	for _, bad := range l.all {
		if now.Before(bad.until) {
			n++
		}
	}
	return n
}

// penalize finds out who has offended in the last sessions, and which networks are greedy.
func (f *floods) penalize(bySource map[netip.Prefix]*guests, now time.Time) {
	f.mu.Lock()
	left := f.penalties.judged(now)
	f.mu.Unlock()
	offences := map[netip.Prefix]string{}
	if len(left) > 0 {
		f.o.Score(func(score *score.Scorer) {
			for _, a := range left {
				if account, ok := score.Lookup(a, now); ok && account.Evidence.Score >= suspectPoints {
					offences[sourceOf(a)] = control.Offence(account.Cause, account.Evidence.Reason())
				}
			}
		})
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	var err error
	for p, offence := range offences {
		if err == nil {
			err = f.penalties.take(p, suspectFor, offence, now)
		}
	}
	if f.state.Share < 1 {
		for _, p := range f.penalties.greedy(bySource) {
			if err == nil {
				err = f.penalties.take(p, networkWait, "", now)
			}
		}
	}
	if err != nil && f.alarms.Due("flood penalties", time.Minute, now) {
		f.log.Warn("some strangers wait no longer than others do", "error", err)
	}
}

// forgive lets sources wait as others do against whom nothing speaks any more. Most often a person has unblocked them, on any host.
func (f *floods) forgive(now time.Time) {
	f.mu.Lock()
	taken := slices.Collect(maps.Keys(f.penalties.all))
	f.mu.Unlock()
	f.o.Score(func(score *score.Scorer) {
		taken = slices.DeleteFunc(taken, func(p netip.Prefix) bool {
			account, ok := score.Lookup(p.Addr(), now)
			return p != sourceOf(p.Addr()) || ok && account.Evidence.Score >= suspectPoints
		})
	})
	f.mu.Lock()
	defer f.mu.Unlock()
	if err := f.penalties.drop(taken); err != nil {
		f.log.Warn("some unblocked sources have to wait until the flood is over", "error", err)
	}
}

func (f *floods) forgiveAll() {
	f.mu.Lock()
	defer f.mu.Unlock()
	if err := f.penalties.clear(); err != nil {
		f.log.Warn("some strangers may have to wait in the next flood for up to an hour", "error", err)
	}
}
