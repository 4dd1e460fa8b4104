package block

import (
	"cmp"
	"fmt"
	"slices"
	"time"
)

// activeFeed is a feed that is loaded in the table.
type activeFeed struct {
	FeedList
	since, until uint32
	stamp        Stamp
}

func (f *activeFeed) isExpired(at uint32) bool { return f.until != 0 && f.until <= at }

// entry returns a block entry that represents the feed's listing of k. origin is the node name to put in the entry.
func (f *activeFeed) entry(origin string, k prefixKey) Entry {
	return Entry{
		Origin: origin,
		Prefix: k.prefix(),
		Kind:   Block,
		Cause:  Feed,
		Scope:  Feed.Scope(),
		Since:  fromUnix32(f.since),
		Until:  fromUnix32(f.until),
		Stamp:  f.stamp,
		Reason: f.Name,
	}
}

// feedSet holds all active feeds, sorted by name.
type feedSet []*activeFeed

// findBlocking returns the feed that blocks k, and the listed prefix that covers k. If several feeds match, it returns
// the one that expires last.
func (fs feedSet) findBlocking(k prefixKey, at uint32) (best *activeFeed, listed prefixKey) {
	for _, f := range fs {
		i := f.List.coveringIndex(k)
		if i < 0 || f.isExpired(at) {
			continue
		}
		if best == nil || expiresLater(f.until, best.until) {
			best, listed = f, f.List.at(i)
		}
	}
	return best, listed
}

// covers reports whether any feed lists a prefix that covers k, even if the listing is not currently enforced.
func (fs feedSet) covers(k prefixKey) bool {
	return slices.ContainsFunc(fs, func(f *activeFeed) bool { return f.List.coveringIndex(k) >= 0 })
}

// hasExactPrefix reports whether any feed has exactly k in its list or among its known senders.
func (fs feedSet) hasExactPrefix(k prefixKey) bool {
	return slices.ContainsFunc(fs, func(f *activeFeed) bool { return f.List.has(k) || f.Known.has(k) })
}

func newFeed(list FeedList) *activeFeed {
	list.List.sort()
	list.Known.sort()
	return &activeFeed{FeedList: list, until: ceilUnix32(list.Until)}
}

// replaceFeed replaces the named feed with f, or removes it if f is nil. It returns the previous feed.
func (d *decider) replaceFeed(f *activeFeed, name string, now time.Time) (old *activeFeed, err error) {
	list := slices.Clone(d.feeds)
	i, found := slices.BinarySearchFunc(list, name, func(f *activeFeed, name string) int {
		return cmp.Compare(f.Name, name)
	})
	if found {
		old = list[i]
	}

	switch {
	case f == nil && !found:
		return nil, nil
	case f == nil:
		list = slices.Delete(list, i, i+1)
	case found:
		f.Since = old.Since
		list[i] = f
	case len(list) >= MaxFeeds:
		return nil, fmt.Errorf("too many feeds (the limit is %d)", MaxFeeds)
	default:
		list = slices.Insert(list, i, f)
	}

	if f != nil {
		if f.Since.IsZero() {
			f.Since = now
		}
		f.since = floorUnix32(f.Since)
		f.stamp = StampAt(f.Since)
	}
	d.feeds = list
	return old, nil
}

// removeExpiredFeeds removes and returns the feeds that have expired.
func (d *decider) removeExpiredFeeds(at uint32) (ended []*activeFeed) {
	var rest feedSet
	for _, f := range d.feeds {
		if f.isExpired(at) {
			ended = append(ended, f)
		} else {
			rest = append(rest, f)
		}
	}

	d.feeds = rest
	return ended
}

// count returns the number of prefixes that the feeds list, by address family.
func (fs feedSet) count() (n Families) {
	for _, f := range fs {
		n.IPv4 += len(f.List.v4)
		n.IPv6 += len(f.List.v6)
	}
	return n
}

// overlaps reports whether a feed blocks k, or has a prefix that is equal to k or inside it.
func (fs feedSet) overlaps(k prefixKey, at uint32) bool {
	if f, _ := fs.findBlocking(k, at); f != nil || fs.hasExactPrefix(k) {
		return true
	}

	for _, f := range fs {
		for range f.List.inside(k) {
			return true
		}
		for range f.Known.inside(k) {
			return true
		}
	}
	return false
}
