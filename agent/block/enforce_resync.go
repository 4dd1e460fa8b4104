package block

import (
	"cmp"
	"net/netip"
	"time"
)

// Enforced describes the rule that the kernel currently holds for one prefix.
type Enforced struct {
	Prefix netip.Prefix
	Scope  uint8     // blocked port groups; 0 lets packets pass inside a wider block
	Until  time.Time // expiry; zero means never
}

// ResyncEach compares the rules in the kernel (the Sink) with the block table, and corrects the kernel where they
// differ. The callback each must yield every rule in the kernel until yield returns false. It runs with the table
// locked and must not use the table. If it returns an error, nothing changes.
//
// If removeOrphans is true, prefixes unknown to the table are removed from the kernel. Such a prefix may be a block
// created just before a crash, whose log lines are about to be read again. It expires on its own in any case.
func (t *Table) ResyncEach(each func(yield func(Enforced) bool) error, now time.Time, removeOrphans bool) (changed int, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.trust.initOnce(now)
	return t.enforcer.resync(each, ceilUnix32(now), removeOrphans)
}

func (enf *enforcer) resync(each func(yield func(Enforced) bool) error, at uint32, removeOrphans bool) (changed int, err error) {
	if enf.writer.sink == nil {
		enf.counter.stale = true
		return 0, nil
	}
	records := enf.decider.records
	// updates collects the kernel updates that must be written in a particular order. Most prefixes that the kernel
	// lacks are single addresses, or /64s with no entries inside. They can be written in any order, so they are
	// streamed instead, which avoids a slice of up to a million updates.
	var updates []sinkUpdate
	feeds := enf.decider.feeds
	seen := visitedPrefixes{records: records, recordBits: make([]uint64, records.maxID/64+1), feeds: feeds, feedBits: feeds.newBitmaps(), otherPrefixes: map[prefixKey]bool{}}
	have := 0
	err = each(func(e Enforced) bool {
		have++
		k := newPrefixKey(e.Prefix)
		want := enf.desiredState(k, at)
		if enf.decider.hasExactPrefix(k) {
			seen.add(k)
		}
		orphan := want.remove && !enf.decider.hasCoveringPrefix(k)
		same := !want.remove && e.Scope == uint8(want.scope) && sameExpiry(e.Until, fromUnix32(want.until))
		if !same && (!orphan || removeOrphans) {
			updates = append(updates, want)
		}
		return true
	})
	if err != nil {
		return 0, err
	}
	atOnce, errOnce := enf.writer.writeUpdates(records.usedCount+feeds.count().Sum()-have, func(yield func(sinkUpdate) bool) {
		set := func(k prefixKey, o *outcome) bool {
			want := enf.updateForOutcome(k, o, at)
			if want.remove {
				return true
			}
			if want.scope != ScopeNone && enf.hasNothingInside(k) {
				return yield(want)
			}
			updates = append(updates, want)
			return true
		}
		missing := func(k prefixKey) bool {
			o := enf.decider.decide(k, at)
			enf.counter.updatePrefix(k, &o, at)
			return !seen.add(k) || set(k, &o)
		}
		records.eachPrefix(missing)
		for k := range enf.decider.neverBlock.rules {
			missing(k)
		}
		feeds.each(func(k prefixKey) bool { // feed prefixes, up to a million, are not counted
			if seen.add(k) {
				o := enf.decider.decide(k, at)
				set(k, &o)
			}
			return true
		})
	})
	enf.counter.stale, enf.counter.lastRecount = false, at
	n, err := enf.writer.write(updates)
	return atOnce + n, cmp.Or(errOnce, err, enf.allowSync.pushIfChanged(at))
}

// visitedPrefixes is a compact set of the prefixes that have already been compared with the kernel during a resync. A
// prefix that has records or is in a feed, as most do, takes one bit.
type visitedPrefixes struct {
	records       *recordSet
	recordBits    []uint64 // bitmap indexed by the ID of the prefix's first record
	feeds         feedSet
	feedBits      feedBitmaps
	otherPrefixes map[prefixKey]bool
}

// add inserts k and reports whether it was not yet in the set.
func (s *visitedPrefixes) add(k prefixKey) bool {
	i := s.records.firstRecord(k)
	if i == 0 {
		if found, isNew := s.feeds.markVisited(s.feedBits, k); found {
			return isNew
		}
		was := s.otherPrefixes[k]
		s.otherPrefixes[k] = true
		return !was
	}
	was := s.recordBits[i/64]>>(i%64)&1 == 1
	s.recordBits[i/64] |= 1 << (i % 64)
	return !was
}

// hasNothingInside reports whether no prefix inside k has an entry, a never-block rule or a feed listing. It
// conservatively returns false if the check would need a search.
func (enf *enforcer) hasNothingInside(k prefixKey) bool {
	if k.bits != 128 && (k.bits != 64 || len(enf.decider.records.longPrefixes[k.hi]) > 0) {
		return false
	}
	alone := true
	enf.decider.neverBlock.eachInside(k, func(o prefixKey) { alone = alone && o == k })
	return alone
}

func sameExpiry(a, b time.Time) bool {
	if a.IsZero() || b.IsZero() {
		return a.IsZero() == b.IsZero()
	}
	return a.Sub(b).Abs() <= 1500*time.Millisecond // allow for the kernel using a different clock
}
