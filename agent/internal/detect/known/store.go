package known

import (
	"encoding/binary"
	"errors"
	"fmt"
	"time"
)

// A stored shard has a version (1), and for each source, in little endian:
//
//	key (8), mail, who (4 each), day, wrote, login, heard (2 each)
//
// hostKey has the days on which the host accepted mail. It is in the first shard.
const (
	storeVersion = 1
	storeSize    = 8 + 2*4 + 4*2

	savedAtOnce = 8 // shards; so all are saved within two minutes, and no write is long
)

var errStored = errors.New("not a record of known senders")

func storeName(shard int) string { return fmt.Sprintf("known/%03x", shard) }

// Save calls put for shards that changed, for Restore. A val of nil means that nothing is left of it. Each call saves only some,
// unless Hurry was called.
func (s *Sources) Save(put func(name string, val []byte), now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.turn(now)
	for seen, saved := 0, 0; seen < shards && (s.hurry || saved < savedAtOnce); seen++ {
		if x := &s.shards[s.next]; x.unsaved {
			x.unsaved = false
			saved++
			put(storeName(s.next), s.pack(s.next))
		}
		s.next = (s.next + 1) % shards
	}
}

// Hurry makes the next calls of Save save all.
func (s *Sources) Hurry() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.hurry = true
}

// pack returns a shard as it is stored. It forgets what is too old or never counted.
func (s *Sources) pack(n int) []byte {
	x := &s.shards[n]
	b := make([]byte, 1, 1+storeSize*(len(x.of)+1))
	b[0] = storeVersion
	if n == 0 && s.host.mail != 0 {
		b = appendRecord(b, hostKey, &s.host)
	}
	for k, r := range x.of {
		if s.shared(r.who) && r.login != 0 {
			r.login, r.who = 0, 0
			x.of[k] = r
		}
		if r.since(s.today) == 0 && !s.why(&r).Known() {
			s.remove(x, k, &r)
			continue
		}
		b = appendRecord(b, k, &r)
	}
	if len(b) == 1 {
		return nil
	}
	return b
}

func appendRecord(b []byte, k uint64, r *record) []byte {
	le := binary.LittleEndian
	b = le.AppendUint32(le.AppendUint32(le.AppendUint64(b, k), r.mail&allDays), r.who)
	for _, day := range [...]uint16{r.day, r.wrote, r.login, r.heard} {
		b = le.AppendUint16(b, day)
	}
	return b
}

// Restore takes in what Save gave to put. saved returns it by name, nil if there is none. If a part is damaged, the others are taken
// in. It says whether anything was there.
func (s *Sources) Restore(saved func(name string) []byte, now time.Time) (any bool, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.turn(now)
	var damaged [shards]bool
	for n := range shards {
		b := saved(storeName(n))
		if b == nil {
			continue
		}
		any = true
		if len(b) == 0 || b[0] != storeVersion || (len(b)-1)%storeSize != 0 {
			err, damaged[n] = errStored, true
			continue
		}
		for b = b[1:]; len(b) > 0; b = b[storeSize:] {
			le := binary.LittleEndian
			k := le.Uint64(b)
			r := record{
				mail: le.Uint32(b[8:]) & allDays, who: le.Uint32(b[12:]),
				day: le.Uint16(b[16:]), wrote: le.Uint16(b[18:]), login: le.Uint16(b[20:]), heard: le.Uint16(b[22:]),
			}
			if k == hostKey {
				s.host = r
				continue
			}
			s.put(s.shard(s.hash(k)), k, r)
		}
	}
	for i := range s.shards {
		s.shards[i].unsaved = damaged[i] // the next Save replaces it, or each start would tell of it
	}
	return any, err
}
