package known

import (
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// Migrate derives the known senders from the scores, for a state file in which Restore has found none. Release 0.1.0
// did not save them. eachSender supplies only a message count and the time of the last message, so two or more messages
// count as two days.
//
// Migrate passes all changed shards to put, which must write them in one transaction. If a crash left only some of them
// in the state file, the next start would not derive the others again.
func (s *Sources) Migrate(
	eachSender func(visit func(a netip.Addr, messages uint32, last time.Time)),
	put func(name string, val []byte), now time.Time,
) {
	eachSender(func(a netip.Addr, messages uint32, last time.Time) {
		e := maillog.Event{Kind: maillog.Delivered, Source: a, Time: last}
		s.Observe(&e, now)
		if messages >= minMailDays {
			e.Time = last.AddDate(0, 0, -1)
			s.Observe(&e, now)
		}
	})

	s.mu.Lock()
	defer s.mu.Unlock()
	for n := range s.shards {
		if s.shards[n].unsaved {
			s.saveShard(n, put)
		}
	}
}
