package score

import (
	"maps"
	"time"

	"github.com/mxshield/mxshield/agent/lib/sketch"
)

// This file deletes personal data that has reached its maximum age, or that an operator wants erased. That data is the
// addresses of sources, and the hashes of recipients and login names. Each table of the scorer has an expire method
// here, which also arranges for the deletion from the state file. The manual's page on security states the limits.

const (
	// scoreRetentionSeconds is how long the score of an inactive source or network is kept. By then, the highest credit
	// has decayed to less than a point, and the highest decay floor to zero.
	scoreRetentionSeconds = 90 * secondsPerDay
	// sharedRetentionSeconds is the maximum age of the hashes in a sharedAddr.
	sharedRetentionSeconds = 28 * secondsPerDay
)

// Expire deletes the data that has reached its maximum age. Events age only the records that they affect, so call it
// periodically. It scans all tables. Records that are dated in the future are kept.
func (s *Scorer) Expire(now time.Time) {
	at := s.clock.seconds(now)
	s.sources.expire(at)
	s.networks.expire(at)
	s.site.sharedAddrs.expire(at)
	s.site.volume.expire(at)

	s.site.storedFilters.expire(at)
	for _, set := range s.site.recentSets() {
		set.expire(at)
	}

	maps.DeleteFunc(s.peerScores, func(_ sourceKey, v peerScore) bool {
		return hasAge(v.updatedAt, scoreRetentionSeconds, at)
	})
	maps.DeleteFunc(s.complaints, func(_ sourceKey, c complaintRecord) bool {
		return hasAge(c.updatedAt, complaintTTL, at)
	})
}

// hasAge reports whether the time at is at least the given number of seconds before now.
func hasAge(at, seconds, now uint32) bool { return now > at && now-at >= seconds }

// expire deletes the sources that have long been inactive, and the old hashes of names in the other sources.
func (t *sourceTable) expire(now uint32) {
	for slot := t.usedSlots - 1; slot >= 0; slot-- { // backward, because remove moves the last record
		r := t.recordAt(slot)
		if hasAge(r.updatedAt, scoreRetentionSeconds, now) {
			t.remove(slot)
			continue
		}

		hasNames := r.triedNames != 0 || r.acceptedNames != sketch.Hashes128{}
		if hasNames && hasAge(r.updatedAt, nameRetentionDays*secondsPerDay, now) {
			// The next event would clear them too.
			r.triedNames = 0
			r.acceptedNames = sketch.Hashes128{}
			t.dirty.add(slot)
		}

		if hist := t.history(r); hist != nil && hist.names.expire(now) {
			t.dirty.add(slot)
		}
	}

	// Expire the stored records that were not loaded, because they have another IPv6 prefix length.
	maps.DeleteFunc(t.unusable, func(key string, updatedAt uint32) bool {
		if !hasAge(updatedAt, nameRetentionDays*secondsPerDay, now) {
			return false
		}
		t.expiredKeys = append(t.expiredKeys, key)
		return true
	})
}

// expire removes the names that have reached their maximum age, and reports whether there were any.
func (l *nameList) expire(now uint32) bool {
	changed := l.removeFunc(func(n triedName) bool { return n.hasExpired(now) })
	if changed && l.len == 0 {
		l.offendedInTrial = false // the address may have a new holder
	}
	if l.earlierNames != 0 && hasAge(l.replacedAt, loginName.retention(), now) {
		l.earlierNames = 0
		changed = true
	}
	return changed
}

// forget removes a name of any kind, and reports whether the list had it.
func (l *nameList) forget(hash uint64) bool {
	wasEarlier := l.earlierNames.Has(hash)
	l.earlierNames.Remove(hash)
	wasListed := l.removeFunc(func(n triedName) bool { return n.hash == shortHash(hash) })
	return wasListed || wasEarlier
}

func (t *networkTable) expire(now uint32) {
	for _, slot := range t.usedSlots() {
		if n := t.scoreAt(slot); hasAge(n.updatedAt, scoreRetentionSeconds, now) {
			t.evictedKeys = append(t.evictedKeys, n.storeKey())
			*n = networkScore{}
			t.dirty.remove(slot)
		}
	}
}

func (t *sharedAddrTable) expire(now uint32) {
	t.removeFunc(func(a *sharedAddr) bool {
		// The entry also holds the hashes of the period before its own.
		return hasAge(a.period*sharedPeriodSeconds, sharedRetentionSeconds-sharedPeriodSeconds, now)
	})
}

func (m *mailVolume) expire(now uint32) {
	for i := range m.hours {
		if h := &m.hours[i]; h.bySource != nil && h.hour+volumeHours <= now/secondsPerHour {
			*h = hourlyVolume{}
			m.dirty[i] = true
		}
	}
}

// ForgetName removes the hash of a login name or recipient from the records of all sources. Their bitmaps hold only six
// or seven bits of each hash, so other names are removed with it and may count as new when they next appear. The name
// stays in the recentSets, which combine most names with a client, and expires there within four weeks.
func (s *Scorer) ForgetName(hash uint64) {
	for slot := range s.sources.usedSlots {
		r := s.sources.recordAt(slot)
		hist := s.sources.history(r)
		if hist != nil && hist.names.forget(hash) {
			s.sources.dirty.add(slot)
		}
		if r.triedNames.Has(hash) || r.acceptedNames.Has(hash) {
			r.triedNames.Remove(hash)
			r.acceptedNames.Remove(hash)
			s.sources.dirty.add(slot)
		}
	}

	s.site.sharedAddrs.forgetName(hash)
}

func (t *sharedAddrTable) forgetName(hash uint64) {
	for a := range t.all {
		before := a.distinctValues
		a.distinctValues[distinctRecipients][currentPeriod].Remove(hash)
		a.distinctValues[distinctRecipients][previousPeriod].Remove(hash)
		wasUser := a.forgetUser(hash)
		if wasUser || a.distinctValues != before {
			t.markChanged(a)
		}
	}
}
