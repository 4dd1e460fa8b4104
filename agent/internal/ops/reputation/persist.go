package reputation

import (
	"encoding/json"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/internal/detect/dnslist"
)

// A Checker has two entries in the state file. One holds the current DNSBL status and a year of events, in the format
// of version 0.1.0. The other holds the history (history_encoding.go).

const stateVersion = 1

type savedState struct {
	Version   int          `json:"version"`
	Addresses []OwnAddress `json:"own"`
	Events    []Event      `json:"events"`
}

// load restores the saved status and history of the given addresses.
func (c *Checker) load(addrs []netip.Addr, now time.Time) {
	c.history = newHistoryStore(c.checkInterval)
	if n := c.history.load(c.opts.SavedHistory, now); n > 0 {
		c.opts.Log.Warn("cannot restore part of the listing history from the state file; keeping the rest", "lines", n)
	}
	saved := c.decodeState()

	// Version 0.1.0 records only events. They are imported if there is no history, and also if they are newer than the
	// history, because the agent may have been downgraded meanwhile.
	completeUntil := c.history.lastResponseTime()
	if len(c.opts.SavedHistory) == 0 {
		c.history.migrateResponses(&saved, now)
	}
	c.history.migrateListings(&saved, completeUntil, now)

	savedAddresses := map[netip.Addr]OwnAddress{}
	for _, own := range saved.Addresses {
		savedAddresses[own.Address] = own
	}
	for _, a := range addrs {
		before := savedAddresses[a]
		own := &OwnAddress{Address: a, Lists: before.Lists[:min(len(before.Lists), maxZones)]}
		if at := before.LastQuery; !at.IsZero() && !at.After(now) {
			own.LastQuery = at
			own.NextQuery = at.Add(c.checkInterval)
			own.Lists = c.history.restoreCleanStatuses(a, own.Lists, at)
		}
		c.byAddress[a] = own
		c.addresses = append(c.addresses, own)
	}
	c.history.updateMonitored(c.byAddress, now)

	for _, e := range saved.Events {
		if e.Address.IsValid() && len(c.events) < maxEvents {
			c.events = append(c.events, e)
		}
	}
	c.pruneEventsLocked(now)

	c.opts.Saved, c.opts.SavedHistory = nil, nil
}

// decodeState returns the saved status and events. The result is empty if there are none or if they are corrupt.
func (c *Checker) decodeState() (saved savedState) {
	if len(c.opts.Saved) == 0 {
		return saved
	}

	err := json.Unmarshal(c.opts.Saved, &saved)
	if err != nil || saved.Version != stateVersion {
		c.opts.Log.Warn("cannot restore the DNSBL status of own IP addresses from the state file; discarding it",
			"error", err)
		c.dirty = true // the next Save overwrites the corrupt data
		return savedState{}
	}
	return saved
}

// migrateResponses derives the periods in which addresses were monitored and DNSBLs responded from a state file of
// version 0.1.0. That version did not record its downtime, so the periods have no gaps.
func (h *historyStore) migrateResponses(saved *savedState, now time.Time) {
	for _, own := range saved.Addresses {
		for _, s := range own.Lists {
			isConclusive := s.Result != dnslist.Unknown && s.Result != dnslist.NoIPv6
			if !isConclusive || !own.Address.IsValid() || !isPlausiblePeriod(s.Since, s.Checked, now) {
				continue
			}

			r := h.monitoredRecord(own.Address, s.Since)
			r.MonitoredPeriods[0].From = minTime(r.MonitoredPeriods[0].From, s.Since)

			if periods := h.responsePeriodsByZone[s.List]; len(periods) == 0 {
				h.responsePeriodsByZone[s.List] = []Period{{From: s.Since, Until: s.Checked}}
			} else if s.Since.Before(periods[0].From) {
				periods[0].From = s.Since
			} else {
				periods[0].Until = maxTime(periods[0].Until, s.Checked)
			}
		}
	}
}

// migrateListings imports DNSBL listings from saved events into the history. It skips events that are not newer than
// completeUntil, the time up to which the history is complete.
func (h *historyStore) migrateListings(saved *savedState, completeUntil, now time.Time) {
	added := map[*addressRecord]bool{}
	for _, e := range saved.Events { // events are ordered oldest first
		if !e.Address.IsValid() || !isPlausiblePeriod(e.Time, e.Time, now) || !e.Time.After(completeUntil) {
			continue
		}

		r := h.monitoredRecord(e.Address, e.Time)
		if open := r.openListing(e.List); open != nil {
			open.Until = maxTime(open.From, e.Time)
			open.Open = e.What != Delisted
		} else if e.What == Listed {
			added[r] = true
			h.addListing(r, Listing{
				List:  e.List,
				From:  e.Time,
				Until: e.Time,
				Open:  true,
				Codes: e.Codes,
				Words: truncateDescription(e.Words),
			})
		}
	}

	// A listing that has not ended lasts until its last confirmation.
	for _, own := range saved.Addresses {
		r := h.addresses[own.Address]
		if r == nil {
			continue
		}
		for _, s := range own.Lists {
			open := r.openListing(s.List)
			if open != nil && s.Result == dnslist.Listed && isPlausiblePeriod(s.Since, s.Checked, now) {
				open.Until = maxTime(open.Until, s.Checked)
			}
		}
	}

	// Discard the imported listings that were never confirmed.
	for r := range added {
		h.deleteListings(r, func(l Listing) bool {
			return l.From.After(completeUntil) && l.Until.Sub(l.From) < confirmationDelay
		})
	}
}

// restoreCleanStatuses appends a clean status for each DNSBL that did not list the address a at its last check. Clean
// results are not saved, so they are derived from the history.
func (h *historyStore) restoreCleanStatuses(a netip.Addr, lists []ListStatus, checkedAt time.Time) []ListStatus {
	r := h.addresses[a]
	if r == nil || len(r.MonitoredPeriods) == 0 {
		return lists
	}
	monitoredSince := r.MonitoredPeriods[len(r.MonitoredPeriods)-1].From

	for _, zone := range slices.Sorted(maps.Keys(h.responsePeriodsByZone)) {
		periods := h.responsePeriodsByZone[zone]
		wasResponding := len(periods) > 0 && checkedAt.Sub(lastPeriodEnd(periods)) <= h.maxGap
		hasStatus := slices.ContainsFunc(lists, func(s ListStatus) bool { return s.List == zone })
		if !wasResponding || hasStatus || len(lists) >= maxZones {
			continue
		}

		since := maxTime(periods[len(periods)-1].From, monitoredSince)
		for _, l := range r.Listings {
			if l.List == zone {
				since = maxTime(since, l.Until)
			}
		}
		lists = append(lists, ListStatus{
			List:    zone,
			Result:  dnslist.Clean,
			Since:   since,
			Checked: checkedAt,
			Answer:  dnslist.Answer{Zone: zone, Result: dnslist.Clean},
		})
	}
	return lists
}

// Save returns the status and events to persist. It returns false if no save is due.
func (c *Checker) Save() ([]byte, bool) {
	state, ok := c.stateToSave()
	if !ok {
		return nil, false
	}
	b, err := json.Marshal(state)
	return b, err == nil
}

// stateToSave returns a copy of the state if a save is due. Encoding thousands of addresses is slow, so Save does that
// without the lock.
func (c *Checker) stateToSave() (savedState, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()

	now := c.opts.Now()
	areQueryTimesDue := c.queriedSinceSave && !isRecent(c.savedAt, now, max(saveInterval, c.checkInterval/12))
	isDue := c.dirty || areQueryTimesDue
	if !isDue || c.isSaveThrottled(c.savedAt, now) {
		return savedState{}, false
	}

	// Clean results are omitted, because the history implies them.
	isClean := func(s ListStatus) bool { return s.Result == dnslist.Clean && s.LastError == "" }
	state := savedState{Version: stateVersion, Events: slices.Clone(c.events)}
	for _, own := range c.addresses {
		saved := own.clone()
		saved.Lists = slices.DeleteFunc(saved.Lists, isClean)
		state.Addresses = append(state.Addresses, saved)
	}

	c.dirty = false
	c.queriedSinceSave = false
	c.savedAt = now
	return state, true
}

// isRecent reports whether t lies less than d before now. A time in the future is not recent.
func isRecent(t, now time.Time, d time.Duration) bool {
	age := now.Sub(t)
	return age >= 0 && age < d
}

// isSaveThrottled reports whether the previous save is too recent for another one, even if a listing has changed. Each
// save writes all addresses, so saving after every event would be too costly when a DNSBL lists thousands of them one
// after another.
func (c *Checker) isSaveThrottled(savedAt, now time.Time) bool {
	return c.checkInterval > minCheckInterval && isRecent(savedAt, now, saveInterval)
}

// SaveHistory returns the history to persist. It returns false if no save is due.
func (c *Checker) SaveHistory() ([]byte, bool) {
	lines, changed := c.historyToSave()
	if !changed {
		return nil, false
	}
	b, err := encodeHistory(lines)
	return b, err == nil
}

// historyToSave returns a copy of the history if a save is due.
func (c *Checker) historyToSave() ([]historyLine, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()

	now := c.opts.Now()
	isDue := c.history.changed || !isRecent(c.historySavedAt, now, historySaveInterval)
	if !isDue || c.isSaveThrottled(c.historySavedAt, now) {
		return nil, false
	}

	lines := c.history.toLines()
	c.history.changed = false
	c.historySavedAt = now
	return lines, true
}
