package block

import (
	"cmp"
	"net/netip"
	"slices"
	"time"
)

// Enforced is one prefix that the Sink has.
type Enforced struct {
	Prefix netip.Prefix
	Scope  uint8
	Until  time.Time
}

// Resync is ResyncEach with a list.
//
// Deprecated: use ResyncEach, which needs no list of a million.
func (t *Table) Resync(kernel []Enforced, now time.Time, orphans bool) (changed int, err error) {
	return t.ResyncEach(func(yield func(Enforced) bool) error { slices.Values(kernel)(yield); return nil }, now, orphans)
}

// ResyncEach makes the Sink match the table. It calls each, which must call yield for everything that the Sink has, until yield
// returns false. The table is locked meanwhile, so each must not call it. If each returns an error, nothing changes.
//
// orphans says whether to remove what the table does not know from the Sink. This may be a block from the moment before a
// crash, whose log lines are about to be read again. It ends by itself in any case.
func (t *Table) ResyncEach(each func(yield func(Enforced) bool) error, now time.Time, orphans bool) (changed int, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.trust.boot(now)
	return t.enforcer.resync(each, unix32(now), orphans)
}

func (f *enforcer) resync(each func(yield func(Enforced) bool) error, at uint32, orphans bool) (changed int, err error) {
	if f.out.sink == nil {
		f.tally.stale = true
		return 0, nil
	}
	records := f.decider.records
	// Most missing prefixes are single addresses, or a /64 with nothing inside. Their order does not matter, so they are
	// written at once, without a list of a million. The others wait in this list.
	var orders []order
	feeds := f.decider.feeds
	seen := keySet{records: records, nodes: make([]uint64, records.used/64+1), feeds: feeds, fed: feeds.marks(), others: map[pkey]bool{}}
	have := 0
	err = each(func(e Enforced) bool {
		have++
		k := keyOf(e.Prefix)
		want := f.wanted(k, at)
		if f.decider.mentions(k) {
			seen.add(k)
		}
		orphan := want.remove && !f.decider.knows(k)
		same := !want.remove && e.Scope == uint8(want.scope) && sameEnd(e.Until, time32(want.until))
		if !same && (!orphan || orphans) {
			orders = append(orders, want)
		}
		return true
	})
	if err != nil {
		return 0, err
	}
	atOnce, errOnce := f.out.setEach(records.live+feeds.count().Sum()-have, func(yield func(order) bool) {
		set := func(k pkey, o *outcome) bool {
			want := f.order(k, o, at)
			if want.remove {
				return true
			}
			if want.scope != ScopeNone && f.alone(k) {
				return yield(want)
			}
			orders = append(orders, want)
			return true
		}
		missing := func(k pkey) bool {
			o := f.decider.decide(k, at)
			f.tally.settle(k, &o, at)
			return !seen.add(k) || set(k, &o)
		}
		records.eachPrefix(missing)
		for k := range f.decider.never.rules {
			missing(k)
		}
		feeds.each(func(k pkey) bool { // there may be a million, and the tally does not count them
			if seen.add(k) {
				o := f.decider.decide(k, at)
				set(k, &o)
			}
			return true
		})
	})
	f.tally.stale, f.tally.at = false, at
	n, err := f.out.write(orders)
	return atOnce + n, cmp.Or(errOnce, err, f.allows.tell(at))
}

// keySet is a set of prefixes. Most have nodes or are in feeds, and take one bit each.
type keySet struct {
	records *records
	nodes   []uint64 // by number of the first node
	feeds   feeds
	fed     feedMarks
	others  map[pkey]bool
}

// add adds k, and reports whether it is new.
func (s *keySet) add(k pkey) bool {
	i := s.records.head(k)
	if i == 0 {
		if found, fresh := s.feeds.add(s.fed, k); found {
			return fresh
		}
		was := s.others[k]
		s.others[k] = true
		return !was
	}
	was := s.nodes[i/64]>>(i%64)&1 == 1
	s.nodes[i/64] |= 1 << (i % 64)
	return !was
}

// alone reports whether nothing inside k has an entry, a rule or a place in a feed. It returns false if finding out needs a
// search.
func (f *enforcer) alone(k pkey) bool {
	if k.bits != 128 && (k.bits != 64 || len(f.decider.records.long[k.hi]) > 0) {
		return false
	}
	alone := true
	f.decider.never.eachInside(k, func(o pkey) { alone = alone && o == k })
	return alone
}

func sameEnd(a, b time.Time) bool {
	if a.IsZero() || b.IsZero() {
		return a.IsZero() == b.IsZero()
	}
	return a.Sub(b).Abs() <= 1500*time.Millisecond // the kernel uses another clock
}
