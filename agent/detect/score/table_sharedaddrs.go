package score

import (
	"slices"
)

// This file stores the evidence that a source (an IPv4 address or an IPv6 network) is a shared address: how many
// different users log in from it, and from how many sender domains it delivers mail. The rules that use this evidence
// are in sharedaddr.go.

const (
	maxSharedAddrs   = 1 << 17 // capacity of a sharedAddrTable
	maxMailOnlyAddrs = 1 << 15 // part of that capacity that sources without logins may take
)

// A sharedAddrTable has an entry for each source with accepted mail or logins. When it reaches either limit, it removes
// the eighth of the entries that are furthest from being shared addresses. Sources without logins have the lower limit,
// so that a flood of senders does not displace the offices from which users log in.
type sharedAddrTable struct {
	keys    keyCodec
	entries []sharedAddr
	index   map[uint64]int // position in entries, by the hash of the key

	unsaved  int         // number of entries with isUnsaved
	mailOnly int         // number of entries without hasLogins
	removed  []sourceKey // entries that must still be deleted from the state file

	uses uint32 // number of events so far; it orders the entries by their last use
}

// get returns the entry for a source, or nil if there is none. It is valid until an entry is added or removed.
func (t *sharedAddrTable) get(k sourceKey) *sharedAddr {
	i, ok := t.index[t.keys.hash(k)]
	if !ok || t.entries[i].key != k {
		return nil
	}
	return &t.entries[i]
}

// all yields the entries.
func (t *sharedAddrTable) all(yield func(*sharedAddr) bool) {
	for i := range t.entries {
		if !yield(&t.entries[i]) {
			return
		}
	}
}

// add inserts the entry of a source that has none, after making room if necessary, and returns the stored entry.
func (t *sharedAddrTable) add(entry sharedAddr, now uint32) *sharedAddr {
	switch {
	case t.mailOnly == maxMailOnlyAddrs && !entry.hasLogins:
		t.evict(now, func(entry *sharedAddr) bool { return !entry.hasLogins })
	case len(t.entries) == maxSharedAddrs:
		t.evict(now, func(*sharedAddr) bool { return true })
	}
	if !entry.hasLogins {
		t.mailOnly++
	}

	n := len(t.entries)
	if n == cap(t.entries) { // grow by hand, because append could allocate more than maxSharedAddrs entries
		t.entries = append(make([]sharedAddr, 0, min(2*n+16, maxSharedAddrs)), t.entries...)
	}

	t.uses++
	entry.lastUse = t.uses
	t.entries = append(t.entries, entry)
	t.index[t.keys.hash(entry.key)] = n
	return &t.entries[n]
}

// evict removes the eighth of the candidates with the lowest rank.
func (t *sharedAddrTable) evict(now uint32, isCandidate func(*sharedAddr) bool) {
	ranks := make([]uint64, 0, len(t.entries))
	for entry := range t.all {
		if isCandidate(entry) {
			ranks = append(ranks, entry.rank(now))
		}
	}
	slices.Sort(ranks)

	cutoff := ranks[len(ranks)/8-1]
	t.removeFunc(func(entry *sharedAddr) bool { return isCandidate(entry) && entry.rank(now) <= cutoff })
}

// rank returns a number that is higher for an entry that a full table keeps longer. Its upper half tells how close the
// source is to being a shared address, in percent, and is 0 if the evidence is outdated. Its lower half breaks ties in
// favor of the source with the later event.
func (a *sharedAddr) rank(now uint32) uint64 {
	if !a.isCurrent(now) {
		return uint64(a.lastUse)
	}

	users := 100 * a.users() / minSharedUsers
	mail := min(
		100*a.countDistinct(distinctSenders)/minRelaySenders,
		100*a.countDistinct(distinctRecipients)/minRelayRecipients,
		100*a.countDistinct(distinctHours)/minRelayHours)
	return uint64(1+max(users, mail))<<32 | uint64(a.lastUse)
}

// removeFunc removes the entries for which remove returns true.
func (t *sharedAddrTable) removeFunc(remove func(*sharedAddr) bool) {
	clear(t.index)
	kept := t.entries[:0]
	for entry := range t.all {
		if !remove(entry) {
			t.index[t.keys.hash(entry.key)] = len(kept)
			kept = append(kept, *entry)
			continue
		}

		if entry.isStored {
			t.removed = append(t.removed, entry.key)
		}
		if entry.isUnsaved {
			t.unsaved--
		}
		if !entry.hasLogins {
			t.mailOnly--
		}
	}
	t.entries = kept
}

// markChanged notes that an entry must be saved.
func (t *sharedAddrTable) markChanged(entry *sharedAddr) {
	if !entry.isUnsaved {
		entry.isUnsaved = true
		t.unsaved++
	}
}
