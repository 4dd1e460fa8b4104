package block

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"time"
)

// MaxFeeds is the maximum number of feeds on a host.
const MaxFeeds = 64

// feedNamePattern matches valid feed names, which are also safe to use as file names.
var feedNamePattern = regexp.MustCompile(`^[a-z0-9][a-z0-9._-]{0,63}$`)

// FeedNameSyntax describes valid feed names, for use in error messages.
const FeedNameSyntax = "up to 64 lowercase letters, digits, dots, hyphens and underscores"

// IsFeedName reports whether name is a valid feed name.
func IsFeedName(name string) bool { return feedNamePattern.MatchString(name) }

// A FeedList is a feed: a large external blocklist, such as Spamhaus DROP. It is replaced as a whole and is not
// replicated. Like an automatic block it closes the MX ports, but it
//   - does not block the senders in Known, unless they attack;
//   - never blocks a prefix that was unblocked after the feed was first loaded, however often the feed is replaced.
type FeedList struct {
	Name   string
	Since  time.Time // when this host first loaded a feed with this name
	Until  time.Time // expiry, unless the feed is replaced earlier; zero means never
	Reason string
	Source string   // identifier of the feed's URL or file; empty if uploaded manually
	List   Prefixes // prefixes that the feed blocks
	Known  Prefixes // known senders, which are exempt although the feed lists them
	// Expiries holds the Unix time at which each prefix ends, in the order of List.Each. It is nil if the source gives
	// no such times. The table only stores it; the feed's owner must replace the feed when a prefix has ended.
	Expiries []int64
}

// FeedInfo describes a feed.
type FeedInfo struct {
	Name     string    `json:"name"`             // name that identifies the feed in commands and routes
	Since    time.Time `json:"since,omitzero"`   // when this host first loaded the feed
	Until    time.Time `json:"until,omitzero"`   // expiry of the feed; zero means never
	Reason   string    `json:"reason,omitempty"` // operator's comment, or the location of a configured feed
	Prefixes int       `json:"prefixes"`         // number of prefixes in the feed
	Known    int       `json:"known_senders"`    // number of listed clients that are exempt because they have mail credit
}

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

// SetFeed activates a feed, replacing any feed with the same name. It returns once the whole feed has been written to
// the kernel; the block table remains usable in the meantime. The caller must not modify the prefix sets in list
// afterwards.
func (t *Table) SetFeed(list FeedList, now time.Time) (FeedInfo, error) {
	if list.Name == "" || len(list.Name) > 64 {
		return FeedInfo{}, errors.New("a feed name must be 1 to 64 bytes long")
	}
	f := newFeed(list)
	t.mu.Lock()
	old, err := t.decider.replaceFeed(f, list.Name, now)
	if err == nil {
		t.changes.recordFeedChange(f.Info(), ceilUnix32(now))
	}
	t.mu.Unlock()
	if err != nil {
		return FeedInfo{}, err
	}
	return f.Info(), t.applyFeedDiff(old, f, now)
}

// LoadFeed restores a persisted feed, replacing any feed with the same name. The next ResyncEach call writes it to the
// kernel.
func (t *Table) LoadFeed(list FeedList) error {
	f := newFeed(list)
	t.mu.Lock()
	defer t.mu.Unlock()
	_, _ = t.decider.replaceFeed(nil, list.Name, list.Since) // so that the start time of an adopted feed is not kept
	_, err := t.decider.replaceFeed(f, list.Name, list.Since)
	if err == nil {
		t.changes.recordFeedChange(f.Info(), t.enforcer.lastExpireTime)
	}
	return err
}

func newFeed(list FeedList) *activeFeed {
	list.List.sort()
	list.Known.sort()
	return &activeFeed{FeedList: list, until: ceilUnix32(list.Until)}
}

// RemoveFeed removes the named feed and reports whether it existed.
func (t *Table) RemoveFeed(name string, now time.Time) (bool, error) {
	t.mu.Lock()
	old, err := t.decider.replaceFeed(nil, name, now)
	if old != nil {
		t.changes.recordFeedChange(FeedInfo{Name: name}, ceilUnix32(now))
	}
	t.mu.Unlock()
	if old == nil || err != nil {
		return false, err
	}
	return true, t.applyFeedDiff(old, nil, now)
}

// Feeds returns the feeds, sorted by name.
func (t *Table) Feeds() []FeedInfo {
	t.mu.Lock()
	defer t.mu.Unlock()
	list := []FeedInfo{}
	for _, f := range t.decider.feeds {
		list = append(list, f.Info())
	}
	return list
}

// FeedLists returns the feeds including their prefixes, which the caller must not modify.
func (t *Table) FeedLists() (all []FeedList) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, f := range t.decider.feeds {
		all = append(all, f.FeedList)
	}
	return all
}

// Info returns a summary of the feed.
func (f *FeedList) Info() FeedInfo {
	return FeedInfo{f.Name, f.Since.UTC(), f.Until.UTC(), f.Reason, f.List.Len(), f.Known.Len()}
}

// replaceFeed replaces the named feed with f, or removes it if f is nil. It returns the previous feed.
func (d *decider) replaceFeed(f *activeFeed, name string, now time.Time) (old *activeFeed, err error) {
	list := slices.Clone(d.feeds)
	i, there := slices.BinarySearchFunc(list, name, func(f *activeFeed, name string) int {
		return cmp.Compare(f.Name, name)
	})
	if there {
		old = list[i]
	}
	switch {
	case f == nil && !there:
		return nil, nil
	case f == nil:
		list = slices.Delete(list, i, i+1)
	case there:
		f.FeedList.Since = old.FeedList.Since
		list[i] = f
	case len(list) >= MaxFeeds:
		return nil, fmt.Errorf("too many feeds (the limit is %d)", MaxFeeds)
	default:
		list = slices.Insert(list, i, f)
	}
	if f != nil {
		if f.FeedList.Since.IsZero() {
			f.FeedList.Since = now
		}
		f.since, f.stamp = floorUnix32(f.FeedList.Since), StampAt(f.FeedList.Since)
	}
	d.feeds = list
	return old, nil
}

// applyFeedDiff writes the differences between two versions of a feed to the kernel. It locks the table for one batch
// of prefixes at a time.
func (t *Table) applyFeedDiff(old, next *activeFeed, now time.Time) (first error) {
	old = cmp.Or(old, &activeFeed{})
	next = cmp.Or(next, &activeFeed{})
	expiryChanged := old.until != next.until
	growth := next.List.Len() - old.List.Len()

	eachChanged := func(yield func(prefixKey) bool) error {
		// The known senders come first, because they are exceptions to the feed's blocks.
		for _, versions := range [][2]*Prefixes{{&old.Known, &next.Known}, {&old.List, &next.List}} {
			before, after := versions[0], versions[1]
			for k := range after.all {
				if expiryChanged || !before.has(k) {
					yield(k)
				}
			}
			for k := range before.all {
				if !after.has(k) {
					yield(k)
				}
			}
		}
		return nil
	}

	_ = eachBatch(eachChanged, func(keys []prefixKey) {
		t.withLock(func() {
			err := t.enforcer.refreshAhead(ceilUnix32(now), keys, growth)
			first = cmp.Or(first, err)
		})
		growth -= len(keys)
	})
	return first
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
	if len(ended) > 0 {
		d.feeds = rest
	}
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
