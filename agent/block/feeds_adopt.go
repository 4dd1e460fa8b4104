package block

import (
	"cmp"
	"maps"
	"slices"
	"time"
)

// AdoptFeeds restores feeds whose prefixes are unavailable from the rules that an earlier process left in the kernel.
// The table then explains, unblocks and expires those rules like any feed, instead of removing them as orphans. A later
// LoadFeed or SetFeed with the same name replaces the adopted feed. The callback each is the same as for ResyncEach.
//
// The kernel does not record where a rule came from, but all rules of a feed have the same expiry. A feed whose Since
// is set therefore gets the rules that expire at its Until. Of any other feed only the name is known, and it gets the
// largest remaining group of rules. Feeds without rules are not added.
func (t *Table) AdoptFeeds(feeds []FeedList, each func(yield func(Enforced) bool) error, now time.Time) error {
	if len(feeds) == 0 {
		return nil
	}

	groups, exceptions, err := t.findUnexplainedRules(feeds, each, now)
	if err != nil {
		return err
	}

	// Order the groups by size, and set aside those that a feed with a known expiry claims.
	expiries := slices.SortedFunc(maps.Keys(groups), func(a, b time.Time) int {
		return cmp.Or(cmp.Compare(groups[b].Len(), groups[a].Len()), a.Compare(b))
	})
	unclaimed := slices.DeleteFunc(slices.Clone(expiries), func(until time.Time) bool {
		return slices.ContainsFunc(feeds, func(f FeedList) bool { return f.isKnownToExpireAt(until) })
	})

	for _, f := range feeds {
		i := slices.IndexFunc(expiries, f.isKnownToExpireAt)
		switch {
		case i >= 0:
			f.List = *groups[expiries[i]]
		case len(unclaimed) > 0 && f.Since.IsZero():
			f.List = *groups[unclaimed[0]]
			f.Until = unclaimed[0].Truncate(time.Second)
			f.Since = t.oldestUnblockTime(now)
			unclaimed = unclaimed[1:]
		default:
			continue
		}

		f.Source = "" // the list must be downloaded again, even if its source has not changed
		f.Known = Prefixes{}

		for _, k := range exceptions {
			if f.List.Covers(k.prefix()) {
				f.Known.add(k)
			}
		}

		if err := t.LoadFeed(f); err != nil {
			return err
		}
	}
	return nil
}

func (f *FeedList) isKnownToExpireAt(until time.Time) bool {
	return !f.Since.IsZero() && sameExpiry(f.Until, until)
}

// findUnexplainedRules returns the unexpired rules in the kernel that only the given feeds can explain: the blocks,
// grouped by expiry, and the exceptions.
func (t *Table) findUnexplainedRules(
	feeds []FeedList, each func(yield func(Enforced) bool) error, now time.Time,
) (groups map[time.Time]*Prefixes, exceptions []prefixKey, err error) {
	explainsBlock := func(k prefixKey) bool {
		o := t.decider.decide(k, ceilUnix32(now))
		adopted := o.feed != nil && slices.ContainsFunc(feeds, func(f FeedList) bool { return f.Name == o.feed.Name })
		return o.drop && !adopted && t.decider.hasExactPrefix(k)
	}
	explainsException := func(k prefixKey) bool {
		return t.records.firstRecord(k) != 0 || t.decider.neverBlock.exactRule(k) != nil
	}

	groups = map[time.Time]*Prefixes{}
	classify := func(rule Enforced) {
		k := newPrefixKey(rule.Prefix)
		until := rule.Until.UTC()

		switch {
		case !until.IsZero() && !until.After(now):
		// The rule has expired.
		case rule.Scope == uint8(ScopeNone) && !explainsException(k):
			exceptions = append(exceptions, k)
		case rule.Scope == uint8(Feed.Scope()) && !explainsBlock(k):
			if groups[until] == nil {
				groups[until] = new(Prefixes)
			}
			groups[until].add(k)
		}
	}

	err = eachBatch(each, func(rules []Enforced) {
		t.withLock(func() {
			for _, rule := range rules {
				classify(rule)
			}
		})
	})

	for _, group := range groups {
		group.sort()
	}
	return groups, exceptions, err
}

// oldestUnblockTime returns the time of the oldest manual unblock, or now if that is earlier. If a feed starts at that
// time, all unblocks apply to it.
func (t *Table) oldestUnblockTime(now time.Time) time.Time {
	t.mu.Lock()
	defer t.mu.Unlock()

	for _, rec := range t.records.all() {
		if rec.isManualUnblock() {
			now = earlierTime(now, rec.stamp.Time())
		}
	}
	return now
}
