package score

import (
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/lib/netkey"
)

// This file lowers the scores of a source (an IPv4 address or an IPv6 network) when its block ends early, so that its
// old offences do not block it again at once. An unblock by an operator clears them. A lift, which the source earns
// itself, for example with an accepted message, only halves them. Both keep its credit, which is a negative score.

// ResetMany clears the offences and the block count of all sources that overlap the prefixes in list, and is called
// after an unblock. It keeps their credit.
//
// If a prefix is only part of a source, such as one address in an IPv6 /64, the whole source is reset, because its next
// offence would otherwise block it again. If any prefix is wider than a source, ResetMany scans the whole table once.
func (s *Scorer) ResetMany(list []netip.Prefix) {
	var wide netkey.PrefixSet // prefixes that contain several sources
	networkSlots := s.networks.usedSlots()
	for _, p := range list {
		if !p.IsValid() {
			continue
		}
		if a := p.Addr(); a.Is4In6() && p.Bits() >= 96 { // ::ffff:192.0.2.0/120 is 192.0.2.0/24
			p = netip.PrefixFrom(a.Unmap(), p.Bits()-96)
		}
		p = p.Masked()

		if p.Bits() < s.keys.sourceBits(p) {
			if isNew := wide.Add(p); isNew {
				s.networks.reset(p, networkSlots)
			}
			continue
		}

		s.networks.reset(p, networkSlots)
		slot, found := s.sources.lookup(s.keys.sourceKey(p.Addr()))
		if found {
			s.resetSlot(slot)
		}
	}

	if wide.Len() == 0 {
		return
	}
	for slot := range s.sources.usedSlots {
		source := s.keys.prefix(s.sources.keyAt(slot))
		_, isCovered := wide.Covering(source)
		if isCovered {
			s.resetSlot(slot)
		}
	}
}

// HalveScore sets the score of source p to half of the points for which it was blocked, but to no more than half of the
// block threshold. It is called after a lift, so that a sender that continues to offend is blocked again sooner.
// The new score starts to decay at the time now.
func (s *Scorer) HalveScore(p netip.Prefix, now time.Time) {
	s.networks.reset(p, nil)
	k := s.keys.sourceKey(p.Addr())
	slot, r, hist := s.sources.get(k)
	if r == nil {
		return
	}
	hist.clearOffendedInTrial()

	// Let the credit decay up to now, but not the penalties.
	scores := r.scores
	dnsblPoints := r.dnsblPoints
	s.rules.decay(r, s.clock.timingAt(now))
	for c, points := range scores {
		if points > 0 {
			r.scores[c] = points
		}
	}
	r.dnsblPoints = dnsblPoints

	r.decayFloorPercent = [2]uint8{} // the points that are left decay as usual
	if p.Bits() > s.keys.sourceBits(p) {
		s.rules.scaleScores(r, 1) // RecordBlock has halved them
	} else {
		s.rules.scaleScores(r, 0.5)
	}

	delete(s.peerScores, k)
	if c, ok := s.complaints[k]; ok {
		c.weight /= 2
		s.complaints[k] = c
	}
	s.sources.dirty.add(slot)
}

// scaleScores multiplies the positive scores of a source by a factor, and caps them at half of the threshold.
func (rs *ruleSet) scaleScores(r *sourceRecord, factor float32) {
	scale := func(points float32) float32 { return min(points*factor, float32(rs.cfg.Threshold)/2) }
	for c, points := range r.scores {
		if points > 0 {
			r.scores[c] = scale(points)
		}
	}
	r.dnsblPoints = scale(r.dnsblPoints)
	r.burstLen = 0
}

// resetSlot clears the offences of the source in a slot.
func (s *Scorer) resetSlot(slot int) {
	r := s.sources.recordAt(slot)
	k := s.sources.keyAt(slot)
	delete(s.peerScores, k)
	delete(s.complaints, k)
	if r.highestScore() == 0 && r.priorBlocks == 0 {
		return
	}

	for c := range r.scores {
		r.scores[c] = min(0, r.scores[c])
	}
	r.dnsblPoints = 0
	r.priorBlocks = 0
	r.burstLen = 0
	r.triedNames = 0
	r.decayFloorPercent = [2]uint8{}

	s.sources.removeHistory(r)
	s.sources.dirty.add(slot)
}
