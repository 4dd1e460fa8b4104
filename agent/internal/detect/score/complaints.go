package score

import (
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// This file takes in complaints of users about the mail of a source.
//
// Their points are no part of a balance. People read their mail hours after it came, so complaints count for a day. And each mail that somebody
// complains about was accepted, so a spammer who reaches many mailboxes has much credit. Complaints about an unknown source count without
// that credit. Those about a trusted source count beside other evidence, and are never enough alone. A source is trusted if it is known from
// earlier days, or if few of its messages lead to a complaint.

// complained is what users have against a source.
type complained struct {
	reporters uint32
	weight    float32 // points are for each
	trusted   bool
	at        uint32 // the last complaint
}

const (
	complaintsLast = 86400 // seconds after the last complaint
	complaintsMost = 0.5   // thresholds that they add against a trusted source at most
	maxComplained  = 1 << 14

	// A list server that moves to a new address sends thousands of messages on its first day, and some users always complain. Google asks senders
	// to stay below 0.3% (its guidelines for senders, 2024).
	messagesPerComplaint = 300
)

// complaints has the sources about which users complained within a day.
type complaints struct {
	rules *rulebook
	views map[key]complained
}

// of returns what users have against a source at a time, and its points.
func (x *complaints) of(k key, at uint32) (c complained, points float64) {
	if len(x.views) == 0 {
		return c, 0
	}
	c, ok := x.views[k]
	if !ok || at > c.at+complaintsLast {
		return complained{}, 0
	}
	points = float64(c.weight * x.rules.rows[complaint].points[Spams])
	if most := complaintsMost * x.rules.cfg.Threshold; c.trusted && points > most {
		points = most
	}
	return c, points
}

// set replaces what users have against a source.
func (x *complaints) set(k key, c complained) {
	if c.reporters == 0 {
		delete(x.views, k)
		return
	}
	if x.views == nil {
		x.views = map[key]complained{}
	}
	if _, known := x.views[k]; !known && len(x.views) >= maxComplained {
		dropOld(x.views, func(c complained) uint32 { return c.at })
	}
	x.views[k] = c
}

// Complained takes in how many users complained about a source within the last day. It replaces what it was told before. weight is less than
// reporters if some of them complain about everything, and more on a host with few users. known says that the host knows the source from earlier days. It returns a verdict if there
// is one to give.
func (s *Scorer) Complained(source netip.Addr, reporters int, weight float64, known bool, now time.Time) (v Verdict, ok bool) {
	if !source.IsValid() {
		return v, false
	}
	at, k := unix(now), s.keys.of(source)
	trusted := known || int(s.site.share.brought(k, at).mine) > reporters*messagesPerComplaint
	if trusted { // few users cannot speak against a source that others want
		weight = min(weight, float64(reporters))
	}
	s.complaints.set(k, complained{uint32(min(max(reporters, 0), maxCount)), float32(min(max(weight, 0), maxCount)), trusted, at})
	if reporters <= 0 {
		return v, false
	}
	slot, r, _ := s.sources.open(k, s.keys.hash(k), at, false)
	s.rules.forward(r, at, at)
	ok = s.judge(k, r, s.sources.ledger(slot, s.keys.hash(k), r), Spams, at, at, now, &v)
	return v, ok
}

// against is the balance of a charge, with the points of complaints and DNS lists.
func (s *Scorer) against(k key, r *record, c Charge) float64 {
	points := r.against(c)
	if c == Spams {
		_, more := s.complaints.of(k, r.at)
		points += more
	}
	return points
}

// complaintsAlone returns the points of complaints about an unknown source. They count whatever else is known of it.
func (s *Scorer) complaintsAlone(k key, r *record) float64 {
	if c, points := s.complaints.of(k, r.at); !c.trusted {
		return points
	}
	return 0
}

// cause is that of a block for a charge.
func (s *Scorer) cause(k key, r *record, l *ledger, c Charge) block.Cause {
	if _, points := s.complaints.of(k, r.at); c == Spams && points > 0 && points >= r.against(Spams) {
		return block.Complaint
	}
	return l.cause(&s.rules.rows, c, r.listed)
}
