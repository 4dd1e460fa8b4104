package feeds

import (
	"maps"
	"net/netip"
	"slices"
	"time"
)

// decisionSet is the local copy of CrowdSec's active bans.
type decisionSet struct {
	// decisions is nil until the first full sync. Until then, the enforced list may be stale.
	decisions map[netip.Prefix]decision
	// changed is set when the decisions change. The poller clears it once it has submitted them.
	changed bool
}

// decision holds the active CrowdSec bans of one prefix.
type decision struct {
	bans          []activeBan // at least one
	origin        string      // where the latest ban came from, as reported in CrowdSec's usage metrics
	reportedDrops uint64      // dropped packets already reported in the usage metrics
}

type activeBan struct {
	spelling  uint64 // see banID
	expiresAt time.Time
}

// expiresAt returns when the last of the bans expires.
func (d decision) expiresAt() (last time.Time) {
	for _, ban := range d.bans {
		if ban.expiresAt.After(last) {
			last = ban.expiresAt
		}
	}
	return last
}

// apply merges a response from CrowdSec's local API into the set, and removes the expired bans. The response to a full
// sync replaces the set.
func (set *decisionSet) apply(stream *decisionStream, isFullSync bool, now time.Time) {
	old := set.decisions
	if isFullSync {
		set.decisions = make(map[netip.Prefix]decision, len(stream.bans))
	} else { // deletions come first, because the same address may have a new ban
		for _, id := range stream.deleted {
			set.remove(id.prefix, func(ban activeBan) bool { return ban.spelling == id.spelling })
		}
	}

	for _, ban := range stream.bans {
		added := activeBan{spelling: ban.spelling, expiresAt: now.Add(ban.duration)}
		set.decisions[ban.prefix] = decision{
			bans:          append(set.decisions[ban.prefix].bans, added),
			origin:        ban.origin,
			reportedDrops: old[ban.prefix].reportedDrops,
		}
	}

	hasChanges := len(stream.bans) > 0
	if isFullSync { // it repeats the known bans, which is no change
		hasChanges = old == nil || !maps.EqualFunc(old, set.decisions, haveSameExpiry)
	}
	set.changed = set.changed || hasChanges

	for p := range set.decisions {
		set.remove(p, func(ban activeBan) bool { return now.After(ban.expiresAt) })
	}
}

func haveSameExpiry(a, b decision) bool {
	return a.expiresAt().Sub(b.expiresAt()).Abs() <= expiryTolerance
}

// remove removes the bans of p that have ended.
func (set *decisionSet) remove(p netip.Prefix, hasEnded func(activeBan) bool) {
	d := set.decisions[p]
	if !slices.ContainsFunc(d.bans, hasEnded) {
		return
	}

	set.changed = true
	d.bans = slices.DeleteFunc(d.bans, hasEnded)
	if len(d.bans) == 0 {
		delete(set.decisions, p)
		return
	}
	set.decisions[p] = d
}
