package block

import (
	"cmp"
	"errors"
	"regexp"
	"time"
)

// MaxFeeds is the maximum number of feeds on a host.
const MaxFeeds = 64

const maxFeedNameLen = 64

// feedNamePattern matches valid feed names, which are also safe to use as file names.
var feedNamePattern = regexp.MustCompile(`^[a-z0-9][a-z0-9._-]{0,63}$`)

// FeedNameSyntax describes valid feed names, for use in error messages.
const FeedNameSyntax = "up to 64 lowercase letters, digits, dots, hyphens and underscores"

// IsFeedName reports whether name is a valid feed name.
func IsFeedName(name string) bool { return feedNamePattern.MatchString(name) }

// A FeedList is a feed: a large external blocklist, such as Spamhaus DROP. It is replaced as a whole and is not
// replicated. Like an automatic block it closes the MX ports, but it
//   - does not block the senders in Known, whose mail this host has accepted before, unless they attack;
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
	// no such times. The table only reports it; the feed's owner must replace the feed when a prefix has ended.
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

// SetFeed activates a feed, replacing any feed with the same name. It returns once the whole feed has been written to
// the kernel; the block table remains usable in the meantime. The caller must not modify the prefix sets in list
// afterwards.
func (t *Table) SetFeed(list FeedList, now time.Time) (FeedInfo, error) {
	if list.Name == "" || len(list.Name) > maxFeedNameLen {
		return FeedInfo{}, errors.New("a feed name must be 1 to 64 bytes long")
	}

	f := newFeed(list)
	t.mu.Lock()
	old, err := t.decider.putFeed(f, now)
	if err != nil {
		t.mu.Unlock()
		return FeedInfo{}, err
	}
	t.changes.recordFeedChange(f.Info(), ceilUnix32(now))
	t.mu.Unlock()

	return f.Info(), t.applyFeedDiff(old, f, now)
}

// LoadFeed restores a persisted feed, replacing any feed with the same name. The next ResyncEach call writes it to the
// kernel.
func (t *Table) LoadFeed(list FeedList) error {
	f := newFeed(list)

	t.mu.Lock()
	defer t.mu.Unlock()

	t.isFreeOfOrphans = false       // the kernel keeps the rules of a feed that this one replaces
	t.decider.removeFeed(list.Name) // otherwise f would take over the start time of the feed that it replaces
	if _, err := t.decider.putFeed(f, list.Since); err != nil {
		return err
	}
	t.changes.recordFeedChange(f.Info(), t.enforcer.lastExpireTime)
	return nil
}

// RemoveFeed removes the named feed and reports whether it existed.
func (t *Table) RemoveFeed(name string, now time.Time) (bool, error) {
	t.mu.Lock()
	old := t.decider.removeFeed(name)
	if old == nil {
		t.mu.Unlock()
		return false, nil
	}
	t.changes.recordFeedChange(FeedInfo{Name: name}, ceilUnix32(now))
	t.mu.Unlock()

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
	return FeedInfo{
		Name:     f.Name,
		Since:    f.Since.UTC(),
		Until:    f.Until.UTC(),
		Reason:   f.Reason,
		Prefixes: f.List.Len(),
		Known:    f.Known.Len(),
	}
}

// applyFeedDiff writes the differences between two versions of a feed to the kernel, and returns the first error. old
// is nil for a new feed, and next is nil for a removed one. It locks the table for one batch of prefixes at a time.
func (t *Table) applyFeedDiff(old, next *activeFeed, now time.Time) (firstErr error) {
	old = cmp.Or(old, &activeFeed{})
	next = cmp.Or(next, &activeFeed{})
	expiryChanged := old.until != next.until

	// The known senders come first, because they are exceptions to the feed's blocks.
	eachChanged := func(yield func(prefixKey) bool) error {
		yieldChanged(&old.Known, &next.Known, expiryChanged, yield)
		yieldChanged(&old.List, &next.List, expiryChanged, yield)
		return nil
	}

	newRulesLeft := next.List.Len() - old.List.Len() // an estimate, for sizing the kernel's maps
	_ = eachBatch(eachChanged, func(keys []prefixKey) {
		t.withLock(func() {
			err := t.enforcer.refreshPart(ceilUnix32(now), keys, newRulesLeft)
			firstErr = cmp.Or(firstErr, err)
		})
		newRulesLeft -= len(keys)
	})
	return firstErr
}

// yieldChanged yields the prefixes that were added to or removed from one of a feed's sets. If the feed's expiry has
// changed, it also yields those that remain, because each rule in the kernel holds that expiry.
func yieldChanged(before, after *Prefixes, expiryChanged bool, yield func(prefixKey) bool) {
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
