package accounts

import (
	"slices"
	"time"
)

// A Mark stands for a login among the members of a cluster: an HMAC of its name.
type Mark [16]byte

// Tried says from how many addresses a login was tried in the last hour.
type Tried struct {
	Mark    Mark
	Sources int
}

const (
	maxMembers = 256
	maxTold    = 48              // logins that a member tells of, which fit into a datagram
	TellEvery  = 5 * time.Second // how often a member should tell
	heardLasts = 60              // seconds after which it does not count any more
)

// members has what other members see.
type members map[string]heard

type heard struct {
	at   uint32
	list []Tried
}

// count returns from how many addresses others saw the login tried, and how many members these are.
func (m members) count(mark func(string) Mark, name string, now uint32) (sources, members int) {
	if mark == nil || len(m) == 0 {
		return 0, 0
	}
	is := mark(name)
	for _, h := range m {
		if !within(h.at, now, heardLasts) {
			continue
		}
		for _, t := range h.list {
			if t.Mark == is {
				sources += min(t.Sources, theirShare)
				members++
				break
			}
		}
	}
	return sources, members
}

func (m members) sweep(now uint32) {
	for name, h := range m {
		if !within(h.at, now, heardLasts) {
			delete(m, name)
		}
	}
}

// Heard takes in what another member sees. It replaces what the member said before.
func (b *Tracker) Heard(member string, list []Tried, now time.Time) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.members == nil {
		b.members = members{}
	}
	if _, ok := b.members[member]; !ok && len(b.members) >= maxMembers {
		return
	}
	b.members[member] = heard{unix(now), append([]Tried(nil), list[:min(len(list), maxTold)]...)}
}

// Tell returns what other members should know: the logins that are tried from many addresses here.
func (b *Tracker) Tell(now time.Time) (list []Tried) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.markOf == nil {
		return nil
	}
	type tried struct {
		name    string
		sources int
	}
	var all []tried
	for name, t := range b.tallies.all() {
		if n := t.sources.len(unix(now)); n >= ownShare {
			all = append(all, tried{name, n})
		}
	}
	slices.SortFunc(all, func(a, b tried) int { return b.sources - a.sources })
	for _, t := range all[:min(len(all), maxTold)] {
		list = append(list, Tried{b.markOf(t.name), t.sources})
	}
	return list
}
