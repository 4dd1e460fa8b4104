package block

import (
	"cmp"
	"maps"
	"slices"
	"time"
)

// A feed is an external blocklist, which the agent saves in a file of its own. If the agent starts without that file,
// the kernel may still hold the feed's rules from the previous run. This file rebuilds the feed from those rules, so
// that its clients stay blocked until the feed has been downloaded again.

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

	blocksByExpiry, exceptions, err := t.findUnexplainedRules(feeds, each, now)
	if err != nil {
		return err
	}

	// Order the groups by size, and set aside those that a feed with a known expiry claims.
	expiries := slices.SortedFunc(maps.Keys(blocksByExpiry), func(a, b time.Time) int {
		return cmp.Or(cmp.Compare(blocksByExpiry[b].Len(), blocksByExpiry[a].Len()), a.Compare(b))
	})
	unclaimed := slices.DeleteFunc(slices.Clone(expiries), func(until time.Time) bool {
		return slices.ContainsFunc(feeds, func(f FeedList) bool { return f.isKnownToExpireAt(until) })
	})

	for _, f := range feeds {
		i := slices.IndexFunc(expiries, f.isKnownToExpireAt)
		switch {
		case i >= 0:
			f.List = *blocksByExpiry[expiries[i]]
		case len(unclaimed) > 0 && f.Since.IsZero():
			f.List = *blocksByExpiry[unclaimed[0]]
			f.Until = unclaimed[0].Truncate(time.Second)
			f.Since = t.oldestUnblockTime(now)
			unclaimed = unclaimed[1:]
		default:
			continue // the kernel has no rules of this feed
		}

		f.Source = "" // the list must be downloaded again, even if its source has not changed
		f.Known = Prefixes{}

		// A rule that lets an address inside the feed pass was written for a known sender, which the feed exempts.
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

// isKnownToExpireAt reports whether the expiry of f is known, which Since indicates, and equals until.
func (f *FeedList) isKnownToExpireAt(until time.Time) bool {
	return !f.Since.IsZero() && sameExpiry(f.Until, until)
}

// findUnexplainedRules returns the unexpired rules in the kernel that only the given feeds can explain: the blocks,
// grouped by expiry, and the exceptions.
func (t *Table) findUnexplainedRules(
	feeds []FeedList, each func(yield func(Enforced) bool) error, now time.Time,
) (blocksByExpiry map[time.Time]*Prefixes, exceptions []prefixKey, err error) {
	// These functions report whether the table, without the given feeds, accounts for a rule.
	explainsBlock := func(k prefixKey) bool {
		o := t.decider.decide(k, ceilUnix32(now))
		if o.feed != nil && slices.ContainsFunc(feeds, func(f FeedList) bool { return f.Name == o.feed.Name }) {
			return false // the block comes from one of the given feeds
		}
		return o.drop && t.decider.hasExactPrefix(k)
	}
	explainsException := func(k prefixKey) bool {
		return t.records.firstRecord(k) != noRecord || t.decider.neverBlock.exactRule(k) != nil
	}

	blocksByExpiry = map[time.Time]*Prefixes{}
	classify := func(rule Enforced) {
		k := newPrefixKey(rule.Prefix)
		until := rule.Until.UTC()

		switch {
		case !until.IsZero() && !until.After(now):
			// The rule has expired.
		case rule.Scope == uint8(ScopeNone) && !explainsException(k):
			exceptions = append(exceptions, k)
		case rule.Scope == uint8(Feed.Scope()) && !explainsBlock(k):
			if blocksByExpiry[until] == nil {
				blocksByExpiry[until] = new(Prefixes)
			}
			blocksByExpiry[until].add(k)
		}
	}

	err = eachBatch(each, func(rules []Enforced) {
		t.withLock(func() {
			for _, rule := range rules {
				classify(rule)
			}
		})
	})

	for _, group := range blocksByExpiry {
		group.sort()
	}
	return blocksByExpiry, exceptions, err
}

// oldestUnblockTime returns the time of the oldest manual unblock, or now if that is earlier. If a feed starts at that
// time, all unblocks apply to it.
func (t *Table) oldestUnblockTime(now time.Time) time.Time {
	t.mu.Lock()
	defer t.mu.Unlock()

	oldest := now
	for _, rec := range t.records.all() {
		if rec.isManualUnblock() {
			oldest = earlierTime(oldest, rec.stamp.Time())
		}
	}
	return oldest
}
