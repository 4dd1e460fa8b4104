package mtareject

import (
	"encoding/binary"
	"net/netip"
	"time"
)

// source is one that the mail server has refused by a list. It is an IPv4 address or an IPv6 /64.
type source struct {
	list     *list // by which it was refused last
	first    int64 // refusal
	last     int64
	next     int64      // it is not asked about before
	blocked  netip.Addr // the address that a list has last confirmed; a block covers only this one at first
	sessions uint8      // in which it was refused
	over     bool       // the last of them has ended
	passed   bool       // since the last refusal its mail was accepted, or somebody logged in
	exempt   bool       // that happened between two refusals: its refusals are not for good
}

// sources remembers sources for half a day to a day. It has two halves, and forgets the older one when the newer one is full or old.
type sources struct {
	young, old map[uint64]*source
	since      int64
}

const (
	halfSources = 32_768
	halfLife    = int64(12 * time.Hour / time.Second)
)

func newSources() sources { return sources{young: map[uint64]*source{}, old: map[uint64]*source{}} }

// keyOf returns the upper half of an IPv6 address, or an IPv4 address. The upper half of a public IPv6 address is larger than any of these.
func keyOf(a netip.Addr) uint64 {
	b := a.As16()
	if a.Is4() {
		return uint64(binary.BigEndian.Uint32(b[12:]))
	}
	return binary.BigEndian.Uint64(b[:])
}

// get returns what is remembered of a source, or nil.
func (s *sources) get(a netip.Addr) *source {
	if len(s.young)+len(s.old) == 0 {
		return nil
	}
	k := keyOf(a)
	if x := s.young[k]; x != nil {
		return x
	}
	return s.old[k]
}

// take returns the record of a source, a new one if there is none.
func (s *sources) take(a netip.Addr, at int64) *source {
	if age := at - s.since; len(s.young) >= halfSources || age >= halfLife || age <= -halfLife { // the clock may have been ahead
		s.young, s.old, s.since = map[uint64]*source{}, s.young, at
	}
	k := keyOf(a)
	x := s.young[k]
	if x == nil {
		if x = s.old[k]; x == nil {
			x = &source{first: at}
		}
		s.young[k] = x
	}
	return x
}

const (
	// pause ends a session of a mail server whose log does not tell of its end, as Exim's and Sendmail's.
	pause = 2
	// longest ends any session.
	longest = 600
	// again is how long nobody asks again about a source without an answer, or with one that does not confirm the refusal.
	again = 60
	// ancient is how old a log line may be that leads to a question.
	ancient = 3600
)

// Refused takes in that the mail server has refused a client for good. name is the zone that the server named, and empty if postscreen
// refused by several. ends says that the server's log tells when a session ends.
func (b *Tracker) Refused(a netip.Addr, name string, ends bool, at, now time.Time) {
	b.mu.Lock()
	defer b.mu.Unlock()
	l := b.heaviestLocked()
	if name != "" {
		l = b.listLocked(name)
	}
	if l == nil {
		return
	}
	sec := at.Unix()
	s := b.sources.take(a, sec)
	if l.last = max(l.last, sec); s.sessions == 0 {
		l.refused++
	}
	if s.passed {
		if s.passed = false; !s.exempt {
			l.passed++
		}
		s.exempt = true
	}
	silence := sec - s.last
	if s.sessions == 0 || s.over || silence >= longest || !ends && silence >= pause {
		s.sessions += min(1, 255-s.sessions)
	}
	s.list, s.last, s.over = l, max(s.last, sec), false
	if s.blocked.IsValid() && s.blocked != a {
		s.blocked, s.next = netip.Addr{}, 0
	}
	if s.sessions < 2 || s.exempt || sec < s.next || now.Unix()-sec > ancient {
		return
	}
	s.next = sec + again
	select {
	case b.asks <- question{a, l}:
	default:
		b.dropped++
	}
}

// Ended takes in that a session has ended.
func (b *Tracker) Ended(a netip.Addr) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if s := b.sources.get(a); s != nil {
		s.over = true
	}
}

// Passed takes in that mail of a client was accepted at port 25, or that somebody logged in there.
func (b *Tracker) Passed(a netip.Addr, login bool, at time.Time) {
	if !login {
		b.engine.Accepted()
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if s := b.sources.get(a); s != nil {
		s.passed = true
	}
	if login && !a.IsPrivate() && !a.IsLoopback() {
		b.login = max(b.login, at.Unix())
	}
}

// usersCome is how long after a login at port 25 people are expected there.
const usersCome = 30 * 24 * time.Hour

func (b *Tracker) usersComeLocked() bool {
	return b.o.Now().Unix()-b.login < int64(usersCome/time.Second)
}
