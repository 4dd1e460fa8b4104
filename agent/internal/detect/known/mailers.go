package known

import (
	"math/bits"
	"net/netip"
	"time"
)

// A Mailer is a source whose mail was accepted in the last four weeks.
type Mailer struct {
	Source netip.Addr // IPv4, or the first address of an IPv6 /64
	Days   int        // on which that was
	Last   time.Time  // the last of these days, in UTC
}

// Mailers returns the mailers of one part, known or not, and the number of the next part, or 0 after the last one.
func (s *Sources) Mailers(n int, now time.Time) (list []Mailer, next int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.turn(now)
	for k, r := range s.shards[n%shards].of {
		if r.day > s.today+1 {
			continue // a wrong clock wrote it
		}
		if mail := r.since(s.today); mail != 0 {
			ago := bits.TrailingZeros32(mail)
			list = append(list, Mailer{addrOf(k), bits.OnesCount32(mail), time.Unix(int64(max(s.today, r.day))*86400, 0).UTC().AddDate(0, 0, -ago)})
		}
	}
	return list, (n + 1) % shards
}

// Neighbours counts the other sources in the /24 of an IPv4 address, or in the /56 of an IPv6 one, that are known for their mail.
func (s *Sources) Neighbours(a netip.Addr, now time.Time) (n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.turn(now)
	own := keyOf(a)
	for i := range uint64(256) {
		k := own&^255 | i
		if r, ok := s.shard(s.hash(k)).of[k]; ok && k != own && s.why(&r).Days > 0 {
			n++
		}
	}
	return n
}
