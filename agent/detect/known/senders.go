package known

import (
	"maps"
	"math/bits"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/lib/netkey"
)

// A Sender is a source from which mail was accepted in the last four weeks.
type Sender struct {
	Source      netip.Addr // IPv4 address, or the first address of an IPv6 /64
	MailDays    int        // number of days with accepted mail
	LastMailDay time.Time  // most recent day with accepted mail, in UTC
}

// ShardSenders returns the sources in shard n from which mail was accepted, including those with too little mail to be
// known senders. It also returns the index of the next shard, or 0 after the last one.
func (s *Sources) ShardSenders(n int, now time.Time) (list []Sender, next int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.advanceDay(now)

	for k, r := range s.shards[n%numShards].records {
		if r.lastMailDay > s.today+1 {
			continue // the record was written while the clock was wrong
		}
		days := r.mailDaysAt(s.today)
		if days == 0 {
			continue
		}

		// Bit n of days is set if mail was accepted n days ago.
		daysAgo := bits.TrailingZeros32(days)
		today := startOfDay(max(s.today, r.lastMailDay)) // lastMailDay is tomorrow if the clock was set back
		list = append(list, Sender{
			Source:      netkey.Addr(k),
			MailDays:    bits.OnesCount32(days),
			LastMailDay: today.AddDate(0, 0, -daysAgo),
		})
	}
	return list, (n + 1) % numShards
}

// Tracked iterates over all sources that have a record, including those that are not known senders. It holds no lock
// while it calls yield.
func (s *Sources) Tracked(yield func(netip.Addr) bool) {
	var keys []uint64
	for n := range numShards {
		s.mu.Lock()
		keys = slices.AppendSeq(keys[:0], maps.Keys(s.shards[n].records))
		s.mu.Unlock()

		for _, k := range keys {
			if !yield(netkey.Addr(k)) {
				return
			}
		}
	}
}

// CountNeighbours returns the number of known senders in the IPv4 /24 or IPv6 /56 around a, excluding a itself. It
// counts only senders that are known because their mail was accepted.
func (s *Sources) CountNeighbours(a netip.Addr, now time.Time) (count int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.advanceDay(now)

	// The keys of the 256 sources in a /24 or a /56 differ only in their last byte.
	ownKey := netkey.Of(a)
	for i := range uint64(256) {
		key := ownKey&^0xff | i
		r, ok := s.find(key)
		if ok && key != ownKey && s.knownReasons(&r).MailDays > 0 {
			count++
		}
	}
	return count
}
