package block

import "time"

// Merge adds an entry that another node made, and reports whether it was new. An older entry changes nothing. An entry that no
// node may make is an error.
func (t *Table) Merge(e Entry, now time.Time) (isNew bool, err error) {
	t.MergeAll([]Entry{e}, now, func(_ int, n bool, e error) { isNew, err = n, e })
	return isNew, err
}

// mergeMost is how many entries are merged while the table is locked. It takes less than a millisecond, so that a person's order
// does not wait for a burst of blocks.
const mergeMost = 256

// MergeAll does what Merge does, for many entries in their order, and much faster. It calls done with the index and the result
// of each. The table is locked then, so done must not call it.
func (t *Table) MergeAll(list []Entry, now time.Time, done func(i int, isNew bool, err error)) {
	for from := 0; from < len(list); from += mergeMost {
		t.mergeSome(list[from:min(from+mergeMost, len(list))], now, func(i int, isNew bool, err error) { done(from+i, isNew, err) })
	}
}

func (t *Table) mergeSome(list []Entry, now time.Time, done func(i int, isNew bool, err error)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.trust.boot(now)
	latest, changed := latestAt(now), t.merged[:0]
	refresh := func() {
		if len(changed) > 0 {
			_ = t.enforcer.refresh(unix32(now), changed...) // the enforcer repeats what the Sink refuses
			changed = changed[:0]
		}
	}
	for i := range list {
		e := &list[i]
		if e.Opens() {
			refresh()
			isNew, err := t.mergeOpening(e, now)
			done(i, isNew, err)
			continue
		}
		n, err := t.ledger.merge(e, latest)
		if n != 0 {
			t.ledger.save(n)
			changed = append(changed, t.records.at(n).key())
		}
		done(i, n != 0, err)
	}
	refresh()
	t.merged = changed
}

// mergeOpening merges an entry that can end blocks, and counts how many it ended.
func (t *Table) mergeOpening(e *Entry, now time.Time) (isNew bool, err error) {
	t.tally.update(unix32(now))
	before := t.tally.counts.Blocks
	n, err := t.ledger.merge(e, latestAt(now))
	if n == 0 {
		return false, err
	}
	t.ledger.save(n)
	if e.Kind == OriginClear {
		t.trust.applyClears(now)
	} else {
		_ = t.enforcer.refresh(unix32(now), t.records.at(n).key())
	}
	t.origins.list[t.origins.ids[e.Origin]].opened += max(0, before-t.tally.counts.Blocks)
	return true, nil
}

// HoldsAll appends to held what Holds reports about each entry of list.
func (t *Table) HoldsAll(list []Entry, held []bool) []bool {
	for from := 0; from < len(list); from += mergeMost {
		part := list[from:min(from+mergeMost, len(list))]
		t.mu.Lock()
		for i := range part {
			held = append(held, t.ledger.holds(&part[i]))
		}
		t.mu.Unlock()
	}
	return held
}
