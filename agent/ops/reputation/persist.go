package reputation

import (
	"encoding/json"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/detect/dnslist"
)

// This file saves and restores a Checker, which watches the site's own IP addresses on DNSBLs. It has two entries in
// the state file:
//
//   - The state holds the current status of each address on each DNSBL, and a year of events, such as the start of a
//     listing. Its format is that of version 0.1.0.
//   - The history holds the periods in which addresses were monitored or listed, for many years (history_encoding.go).
//
// Version 0.1.0 kept no history, so the migrate functions reconstruct one from its state.

const stateVersion = 1

type savedState struct {
	Version   int          `json:"version"`
	Addresses []OwnAddress `json:"own"`
	Events    []Event      `json:"events"`
}

// load restores the state and the history from the options, and makes addrs the monitored addresses.
func (c *Checker) load(addrs []netip.Addr, now time.Time) {
	c.history = newHistoryStore(c.checkInterval)
	if n := c.history.load(c.opts.SavedHistory, now); n > 0 {
		c.opts.Log.Warn("cannot restore part of the listing history from the state file; keeping the rest", "lines", n)
	}
	saved := c.decodeState()

	// Import the events that the history does not cover. After an upgrade from version 0.1.0, that is all of them. If
	// the agent was downgraded for a while, it is those since then.
	completeUntil := c.history.lastResponseTime()
	if len(c.opts.SavedHistory) == 0 {
		c.history.migrateResponses(&saved, now)
	}
	c.history.migrateListings(&saved, completeUntil, now)

	// Restore the status of each address. One without a plausible last query is checked at once.
	savedAddresses := map[netip.Addr]OwnAddress{}
	for _, own := range saved.Addresses {
		savedAddresses[own.Address] = own
	}
	for _, addr := range addrs {
		previous := savedAddresses[addr]
		own := &OwnAddress{Address: addr, Lists: previous.Lists[:min(len(previous.Lists), maxZones)]}
		if lastQuery := previous.LastQuery; !lastQuery.IsZero() && !lastQuery.After(now) {
			own.LastQuery = lastQuery
			own.NextQuery = lastQuery.Add(c.checkInterval)
			own.Lists = c.history.restoreCleanStatuses(addr, own.Lists, lastQuery)
		}
		c.byAddress[addr] = own
		c.addresses = append(c.addresses, own)
	}
	c.history.updateMonitored(c.byAddress, now)

	for _, e := range saved.Events {
		if e.Address.IsValid() && len(c.events) < maxEvents {
			c.events = append(c.events, e)
		}
	}
	c.pruneEventsLocked(now)

	// Release the encoded data, which may be large.
	c.opts.Saved = nil
	c.opts.SavedHistory = nil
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
		for _, status := range own.Lists {
			isConclusive := status.Result != dnslist.Unknown && status.Result != dnslist.NoIPv6
			if !isConclusive || !own.Address.IsValid() || !isPlausiblePeriod(status.Since, status.Checked, now) {
				continue
			}

			record := h.ensureMonitored(own.Address, status.Since)
			record.MonitoredPeriods[0].From = minTime(record.MonitoredPeriods[0].From, status.Since)

			// Each DNSBL gets a single period, which each of its results widens.
			if periods := h.responsePeriodsByZone[status.List]; len(periods) == 0 {
				h.responsePeriodsByZone[status.List] = []Period{{From: status.Since, Until: status.Checked}}
			} else {
				periods[0].From = minTime(periods[0].From, status.Since)
				periods[0].Until = maxTime(periods[0].Until, status.Checked)
			}
		}
	}
}

// migrateListings imports DNSBL listings from saved events into the history. It skips events that are not newer than
// completeUntil, the time up to which the history is complete.
func (h *historyStore) migrateListings(saved *savedState, completeUntil, now time.Time) {
	// Replay the events, which are ordered oldest first.
	withNewListings := map[*addressRecord]bool{}
	for _, event := range saved.Events {
		isValid := event.Address.IsValid() && isPlausiblePeriod(event.Time, event.Time, now)
		if !isValid || !event.Time.After(completeUntil) {
			continue
		}

		record := h.ensureMonitored(event.Address, event.Time)
		if open := record.openListing(event.List); open != nil {
			open.Until = maxTime(open.From, event.Time)
			open.Open = event.What != Delisted
		} else if event.What == Listed {
			withNewListings[record] = true
			h.addListing(record, Listing{
				List:  event.List,
				From:  event.Time,
				Until: event.Time,
				Open:  true,
				Codes: event.Codes,
				Words: truncateDescription(event.Words),
			})
		}
	}

	// A listing that has not ended lasts until its last confirmation.
	for _, own := range saved.Addresses {
		record := h.addresses[own.Address]
		if record == nil {
			continue
		}
		for _, status := range own.Lists {
			open := record.openListing(status.List)
			if open != nil && status.Result == dnslist.Listed && isPlausiblePeriod(status.Since, status.Checked, now) {
				open.Until = maxTime(open.Until, status.Checked)
			}
		}
	}

	// Discard the imported listings that were never confirmed.
	for record := range withNewListings {
		h.deleteListings(record, func(l Listing) bool {
			return l.From.After(completeUntil) && l.Until.Sub(l.From) < confirmationDelay
		})
	}
}

// restoreCleanStatuses completes the saved statuses of addr, which was last checked at checkedAt. Clean statuses are
// not saved. If the history shows that a DNSBL was responding at that time and it has no saved status, it must have
// found the address clean.
func (h *historyStore) restoreCleanStatuses(addr netip.Addr, statuses []ListStatus, checkedAt time.Time) []ListStatus {
	record := h.addresses[addr]
	if record == nil || len(record.MonitoredPeriods) == 0 {
		return statuses
	}
	monitoredSince := record.MonitoredPeriods[len(record.MonitoredPeriods)-1].From

	for _, zone := range slices.Sorted(maps.Keys(h.responsePeriodsByZone)) {
		periods := h.responsePeriodsByZone[zone]
		wasResponding := len(periods) > 0 && checkedAt.Sub(lastPeriodEnd(periods)) <= h.maxGap
		hasStatus := slices.ContainsFunc(statuses, func(s ListStatus) bool { return s.List == zone })
		if !wasResponding || hasStatus || len(statuses) >= maxZones {
			continue
		}

		// The address is known to be clean since the last gap in the observations, or since its last listing.
		since := maxTime(periods[len(periods)-1].From, monitoredSince)
		for _, l := range record.Listings {
			if l.List == zone {
				since = maxTime(since, l.Until)
			}
		}
		statuses = append(statuses, ListStatus{
			List:    zone,
			Result:  dnslist.Clean,
			Since:   since,
			Checked: checkedAt,
			Answer:  dnslist.Answer{Zone: zone, Result: dnslist.Clean},
		})
	}
	return statuses
}

// Save returns the status and events to persist. It returns false if no save is due.
func (c *Checker) Save() ([]byte, bool) {
	state, ok := c.takeStateIfDue()
	if !ok {
		return nil, false
	}
	b, err := json.Marshal(state)
	return b, err == nil
}

// takeStateIfDue returns a copy of the state if a save is due, and counts it as saved. Encoding thousands of addresses
// is slow, so Save does that without the lock.
func (c *Checker) takeStateIfDue() (savedState, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()

	now := c.opts.Now()

	// A new event makes a save due at once. Query times alone are saved at most twelve times per round of checks.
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
// after another. This applies only to sites with so many addresses that the check interval exceeds its minimum.
func (c *Checker) isSaveThrottled(savedAt, now time.Time) bool {
	return c.checkInterval > minCheckInterval && isRecent(savedAt, now, saveInterval)
}

// SaveHistory returns the history to persist. It returns false if no save is due.
func (c *Checker) SaveHistory() ([]byte, bool) {
	lines, changed := c.takeHistoryIfDue()
	if !changed {
		return nil, false
	}
	b, err := encodeHistory(lines)
	return b, err == nil
}

// takeHistoryIfDue returns a copy of the history if a save is due, and counts it as saved.
func (c *Checker) takeHistoryIfDue() ([]historyLine, bool) {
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
