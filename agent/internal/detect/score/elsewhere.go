package score

import (
	"net/netip"
	"time"
)

// This file takes in what the other nodes of a cluster know of a source, and gives out what this one knows.

// peerView is what the other nodes have against a source, and for it.
type peerView struct {
	against  float32 // points, which fade as those here do
	accepted float32 // messages
	at       uint32
}

const (
	maxPeerViews     = 1 << 15
	viewsLooked      = 8    // so many are compared to make room for a new one
	peersAgainst     = 0.75 // thresholds that the others add at most; one node alone adds half of one at most (see package replica)
	peersFor         = 5    // thresholds that they take off at most
	pointsPerMessage = 24   // for an accepted one
)

// peers has what the other nodes know of sources that offended here.
type peers struct {
	rules *rulebook
	views map[key]peerView
}

// points is what the others add to a balance here at a time.
func (x *peers) points(k key, at uint32) float64 {
	if len(x.views) == 0 {
		return 0
	}
	v := x.views[k]
	against := float64(v.against * x.rules.rows[elsewhere].points[Guesses])
	if at > v.at {
		against *= x.rules.badFades.left(at - v.at)
	}
	return min(against, peersAgainst*x.rules.cfg.Threshold) - min(pointsPerMessage*float64(v.accepted), peersFor*x.rules.cfg.Threshold)
}

// set keeps what the others know of a source.
func (x *peers) set(k key, points, accepted float64, at uint32) {
	if _, known := x.views[k]; !known && len(x.views) >= maxPeerViews {
		dropOld(x.views, func(v peerView) uint32 { return v.at })
	}
	if x.views == nil {
		x.views = map[key]peerView{}
	}
	x.views[k] = peerView{float32(min(points, 1e6)), float32(min(accepted, 1e6)), at}
}

// dropOld makes room for one more source: the oldest of a few goes. To look for the oldest of all each time would stop the agent.
func dropOld[V any](views map[key]V, at func(V) uint32) {
	var oldest key
	n := 0
	for k, v := range views {
		if n == 0 || at(v) < at(views[oldest]) {
			oldest = k
		}
		if n++; n == viewsLooked {
			break
		}
	}
	delete(views, oldest)
}

// Elsewhere takes in what the other nodes of a cluster know of a source at now: points against it, and how many of its messages they
// accepted. It replaces what they said before. So all nodes together notice an attacker that gives each of them little to see, and a host
// that delivers to one node is known to all. A source that does not offend here is not judged: the others can block it themselves.
func (s *Scorer) Elsewhere(source netip.Addr, points, accepted float64, now time.Time) (v Verdict, ok bool) {
	if !source.IsValid() {
		return v, false
	}
	k := s.keys.of(source)
	slot, r, l := s.sources.get(k)
	if r == nil {
		return v, false
	}
	at := unix(now)
	s.rules.forward(r, at, at)
	if !(points > 0) { // or no number
		points = 0
	}
	if !(accepted > 0) {
		accepted = 0
	}
	if _, known := s.peers.views[k]; known || points+accepted > 0 {
		s.peers.set(k, points, accepted, at)
	}
	s.sources.changed.add(slot)
	c := Guesses
	for x := range Passwords {
		if r.balance[x] > r.balance[c] {
			c = x
		}
	}
	if r.balance[c] < 1 && s.complaintsAlone(k, r) == 0 {
		return v, false
	}
	ok = s.judge(k, r, l, c, at, at, now, &v)
	return v, ok
}

// Own returns what this node alone knows of a source at now, for the other nodes: the highest balance but that for passwords, and
// the number of accepted messages. Points of DNS lists are left out, because each node asks the lists itself.
func (s *Scorer) Own(source netip.Addr, now time.Time) (points, accepted float64, ok bool) {
	if !source.IsValid() {
		return 0, 0, false
	}
	_, rec, _ := s.sources.get(s.keys.of(source))
	if rec == nil {
		return 0, 0, false
	}
	r, at := *rec, unix(now)
	s.rules.forward(&r, at, at)
	for _, b := range r.balance[:Passwords] {
		points = max(points, float64(b))
	}
	return points, float64(max(0, -r.balance[Guesses])) / pointsPerMessage, true
}

// Senders counts the sources with credit for accepted mail. It looks at all sources.
func (s *Scorer) Senders() (n int) {
	for slot := range s.sources.used {
		if s.sources.rec(slot).messages() > 0 {
			n++
		}
	}
	return n
}

// EachKnown calls visit for those of n sources that have credit for accepted mail, beginning with number from. It returns the
// number to go on with, or 0 at the end. It works in parts because others wait for the scorer. A source that comes or goes
// meanwhile may be missed.
func (s *Scorer) EachKnown(from, n int, _ time.Time, visit func(netip.Prefix)) (next int) {
	for slot := from; slot < s.sources.used; slot++ {
		if slot == from+n {
			return slot
		}
		if s.sources.rec(slot).messages() > 0 {
			visit(s.keys.prefix(s.sources.keyAt(slot)))
		}
	}
	return 0
}
