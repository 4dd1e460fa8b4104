package score

import (
	"net/netip"
	"time"
)

// Reset forgets the offences and earlier blocks of all sources that overlap p, as an unblock needs it. It keeps what speaks for
// them. It returns how many had something to forget. If p is only a part of a source, the whole source is reset, else its next
// offence would block it again. Unless p is a single source, Reset looks at all sources.
func (s *Scorer) Reset(p netip.Prefix) int { return s.ResetMany([]netip.Prefix{p}) }

// ResetMany is Reset of all the prefixes. It looks at all sources only once.
func (s *Scorer) ResetMany(list []netip.Prefix) (n int) {
	wide, networks := map[netip.Prefix]bool{}, s.networks.taken()
	var lengths [2][129]bool
	for _, p := range list {
		if !p.IsValid() {
			continue
		}
		if a := p.Addr(); a.Is4In6() && p.Bits() >= 96 {
			p = netip.PrefixFrom(a.Unmap(), p.Bits()-96)
		}
		p = p.Masked()
		if !wide[p] {
			s.networks.reset(p, networks)
		}
		if p.Bits() >= s.keys.width(p) {
			if slot, ok := s.sources.lookup(s.keys.of(p.Addr())); ok && s.reset(slot) {
				n++
			}
			continue
		}
		wide[p], lengths[family(p)][p.Bits()] = true, true
	}
	if len(wide) == 0 {
		return n
	}
	for slot := range s.sources.used {
		p := s.keys.prefix(s.sources.keyAt(slot))
		for bits, in := range lengths[family(p)][:p.Bits()+1] {
			if !in {
				continue
			}
			if w, err := p.Addr().Prefix(bits); err == nil && wide[w] {
				if s.reset(slot) {
					n++
				}
				break
			}
		}
	}
	return n
}

// Halve leaves half of the points for which the source p was blocked, but never more than half of what blocks. They fade from now on. It
// is for a sender who ended his block himself: if he goes on as before, he is blocked sooner, and for longer.
func (s *Scorer) Halve(p netip.Prefix, now time.Time) {
	s.networks.reset(p, nil)
	k := s.keys.of(p.Addr())
	slot, ok := s.sources.lookup(k)
	if !ok {
		return
	}
	r, sec := s.sources.rec(slot), unix(now)
	balance, listed := r.balance, r.listed
	s.rules.forward(r, sec, sec)
	for c, points := range balance {
		if points > 0 {
			r.balance[c] = points
		}
	}
	r.listed, r.floors = listed, [2]uint8{}
	s.rules.halve(r)
	delete(s.peers.views, k)
	if c, ok := s.complaints.views[k]; ok {
		c.weight /= 2
		s.complaints.views[k] = c
	}
	s.sources.changed.add(slot)
}

// halve leaves half of a source's points, and at most half of the threshold.
func (b *rulebook) halve(r *record) {
	half := func(points float32) float32 { return min(points, float32(b.cfg.Threshold)) / 2 }
	for c, points := range r.balance {
		if points > 0 {
			r.balance[c] = half(points)
		}
	}
	r.listed, r.row = half(r.listed), 0
}

// family is 0 for IPv4 and 1 for IPv6.
func family(p netip.Prefix) int {
	if p.Addr().Is4() {
		return 0
	}
	return 1
}

// reset says whether the source had something to forget.
func (s *Scorer) reset(slot int) bool {
	r, k := s.sources.rec(slot), s.sources.keyAt(slot)
	delete(s.peers.views, k)
	delete(s.complaints.views, k)
	if r.highest() == 0 && r.repeat == 0 {
		return false
	}
	for c := range r.balance {
		r.balance[c] = min(0, r.balance[c])
	}
	r.listed, r.repeat, r.row, r.names, r.floors = 0, 0, 0, 0, [2]uint8{}
	r.flags &^= flagLedger
	s.sources.ledgers.drop(slot, s.keys.hash(k))
	s.sources.changed.add(slot)
	return true
}
