package known

import (
	"cmp"
	"encoding/binary"
	"math/bits"
	"net/netip"
	"slices"
	"time"
)

// Max is how many sources are remembered.
const Max = 1 << 20

const (
	shards  = 1 << 10
	v4mark  = 0xffff << 32 // in front of an IPv4 address; no IPv6 network begins with it
	hostKey = 0            // no source has it but ::1
)

// A shard has the sources with one part of the hashes. What works through all sources does it shard by shard, so that nobody waits for
// long.
type shard struct {
	of      map[uint64]record
	gone    []uint64 // sources that lost their place, and the kernel has them
	stale   bool     // the kernel may not know all
	unsaved bool
}

// keyOf returns the upper half of an IPv6 address, or an IPv4 address behind v4mark. It is hostKey for ::1.
func keyOf(a netip.Addr) uint64 {
	if a = a.Unmap(); a.Is4() {
		b := a.As4()
		return v4mark | uint64(binary.BigEndian.Uint32(b[:]))
	}
	b := a.As16()
	return binary.BigEndian.Uint64(b[:])
}

func addrOf(k uint64) netip.Addr {
	if k>>32 == v4mark>>32 {
		return netip.AddrFrom4([4]byte(binary.BigEndian.AppendUint32(nil, uint32(k))))
	}
	return netip.AddrFrom16([16]byte(binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, k), 0)))
}

// hash mixes a key with the secret seed.
func (s *Sources) hash(k uint64) uint64 {
	hi, lo := bits.Mul64(k^s.seed, 0x9e3779b97f4a7c15^bits.RotateLeft64(s.seed, 32)|1)
	hi, lo = bits.Mul64(hi^lo, 0xd1342543de82ef95)
	return hi ^ lo
}

// shard returns where the source with a hash is.
func (s *Sources) shard(h uint64) *shard { return &s.shards[h>>(64-10)] }

// changed notes that anything may have changed.
func (s *Sources) changed() {
	for i := range s.shards {
		if x := &s.shards[i]; len(x.of) > 0 {
			x.stale, x.unsaved = true, true
		}
	}
}

// put stores a record.
func (s *Sources) put(x *shard, k uint64, r record) {
	if x.of == nil {
		x.of = map[uint64]record{}
	}
	if _, ok := x.of[k]; !ok && len(x.of) >= s.room {
		s.makeRoom(x)
	}
	x.of[k] = r
	x.stale, x.unsaved = true, true
}

// worth orders the sources by who stays when there is no room for all. On equal days the last mail decides.
func (s *Sources) worth(r *record) int {
	w, days := s.why(r), r.since(s.today)
	worth := 2 * bits.OnesCount32(days)
	if w.Wrote {
		worth += 3
	}
	if w.Login {
		worth++
	}
	return worth*32 + span - min(span, bits.TrailingZeros32(days))
}

// makeRoom forgets an eighth of a shard, those first that are worth least.
func (s *Sources) makeRoom(x *shard) {
	type place struct {
		worth int
		key   uint64
	}
	list := make([]place, 0, len(x.of))
	for k, r := range x.of {
		list = append(list, place{s.worth(&r), k})
	}
	slices.SortFunc(list, func(a, b place) int { return cmp.Or(cmp.Compare(a.worth, b.worth), cmp.Compare(a.key, b.key)) })
	for _, p := range list[:len(list)/8] {
		r := x.of[p.key]
		if s.why(&r).Here() {
			s.left++
		}
		s.remove(x, p.key, &r)
	}
}

func (s *Sources) remove(x *shard, k uint64, r *record) {
	if r.mail&told != 0 {
		x.gone, x.stale = append(x.gone, k), true
		s.told--
	}
	delete(x.of, k)
}

// Changes returns who has become known since the last call, and who is not known any more. A source that was forgotten and came back is
// in both lists. If all is set, it returns everybody who is known now.
func (s *Sources) Changes(now time.Time, all bool) (known, gone []netip.Addr) {
	for i := range s.shards {
		known, gone = s.changesIn(&s.shards[i], now, all, known, gone)
	}
	return known, gone
}

func (s *Sources) changesIn(x *shard, now time.Time, all bool, known, gone []netip.Addr) (_, _ []netip.Addr) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.turn(now)
	if !x.stale && !all {
		return known, gone
	}
	x.stale = false
	if !all {
		for _, k := range x.gone {
			gone = append(gone, addrOf(k))
		}
	}
	x.gone = nil
	for k, r := range x.of {
		is, was := s.why(&r).Known(), r.mail&told != 0
		if is && (all || !was) {
			known = append(known, addrOf(k))
		} else if was && !is && !all {
			gone = append(gone, addrOf(k))
		}
		if is != was {
			r.mail ^= told
			x.of[k] = r
			if is {
				s.told++
			} else {
				s.told--
			}
		}
	}
	return known, gone
}

// Part returns those sources of one part that this host itself knows, and the number of the next part, or 0 after the last one.
func (s *Sources) Part(n int, now time.Time) (list []netip.Addr, next int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.turn(now)
	for k, r := range s.shards[n%shards].of {
		if s.why(&r).Here() {
			list = append(list, addrOf(k))
		}
	}
	return list, (n + 1) % shards
}
