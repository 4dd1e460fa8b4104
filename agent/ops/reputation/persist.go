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
//     listing.
//   - The history holds the periods in which addresses were monitored or listed, for many years (history_encoding.go).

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
	c.migrate(&saved, now)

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
