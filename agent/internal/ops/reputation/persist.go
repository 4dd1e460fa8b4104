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
func (c *Checker) load(list []netip.Addr, now time.Time) {
	c.history = newHistoryStore(c.checkInterval)
	if n := c.history.load(c.opts.SavedHistory, now); n > 0 {
		c.opts.Log.Warn("cannot restore part of the listing history from the state file; keeping the rest", "lines", n)
	}
	var was savedState
	if err := json.Unmarshal(c.opts.Saved, &was); len(c.opts.Saved) > 0 && (err != nil || was.Version != stateVersion) {
		c.opts.Log.Warn("cannot restore the DNSBL status of own IP addresses from the state file; discarding it", "error", err)
		was, c.dirty = savedState{}, true // the next Save overwrites the corrupt data
	}
	if len(c.opts.SavedHistory) == 0 {
		c.history.migrateResponses(&was, now)
		c.history.migrateListings(&was, time.Time{}, now)
		// Otherwise a history exists, but the agent may since have run as version 0.1.0, which records only events.
		// Import the events that are newer than the history.
	} else {
		c.history.migrateListings(&was, c.history.lastResponseTime(), now)
	}
	before := map[netip.Addr]*OwnAddress{}
	for i := range was.Addresses {
		before[was.Addresses[i].Address] = &was.Addresses[i]
	}
	for _, a := range list {
		x := &OwnAddress{Address: a}
		if b := before[a]; b != nil {
			x.Lists = b.Lists[:min(len(b.Lists), 64)]
			if t := b.LastQuery; !t.IsZero() && !t.After(now) {
				x.LastQuery, x.NextQuery = t, t.Add(c.checkInterval)
				x.Lists = c.history.restoreCleanStatuses(a, x.Lists, t)
			}
		}
		c.byAddress[a] = x
		c.addresses = append(c.addresses, x)
	}
	c.history.updateMonitored(c.byAddress, now)
	for _, e := range was.Events {
		if e.Address.IsValid() && len(c.events) < maxEvents {
			c.events = append(c.events, e)
		}
	}
	c.pruneEventsLocked(now)
	c.opts.Saved, c.opts.SavedHistory = nil, nil
}

// migrateResponses derives the periods in which addresses were monitored and DNSBLs responded from a state file of
// version 0.1.0. That version did not record its downtime, so the periods have no gaps.
func (h *historyStore) migrateResponses(f *savedState, now time.Time) {
	for _, o := range f.Addresses {
		for _, s := range o.Lists {
			if s.Result == dnslist.Unknown || s.Result == dnslist.NoIPv6 || !o.Address.IsValid() || !isPlausiblePeriod(s.Since, s.Checked, now) {
				continue
			}
			r := h.monitoredRecord(o.Address, s.Since)
			if s.Since.Before(r.MonitoredPeriods[0].From) {
				r.MonitoredPeriods[0].From = s.Since
			}
			if list := h.responsePeriodsByZone[s.List]; len(list) == 0 {
				h.responsePeriodsByZone[s.List] = []Period{{s.Since, s.Checked}}
			} else if s.Since.Before(list[0].From) {
				list[0].From = s.Since
			} else {
				list[0].Until = maxTime(list[0].Until, s.Checked)
			}
		}
	}
}

// migrateListings imports DNSBL listings from saved events into the history. It skips events that are not newer than
// written, the time up to which the history is complete.
func (h *historyStore) migrateListings(f *savedState, written, now time.Time) {
	added := map[*addressRecord]bool{}
	for _, e := range f.Events { // events are ordered oldest first
		if !e.Address.IsValid() || !isPlausiblePeriod(e.Time, e.Time, now) || !e.Time.After(written) {
			continue
		}
		r := h.monitoredRecord(e.Address, e.Time)
		i := slices.IndexFunc(r.Listings, func(l Listing) bool { return l.Open && l.List == e.List })
		switch {
		case i >= 0:
			r.Listings[i].Until, r.Listings[i].Open = maxTime(r.Listings[i].From, e.Time), e.What != Delisted
		case e.What == Listed:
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
	for _, o := range f.Addresses {
		for _, s := range o.Lists {
			if r := h.addresses[o.Address]; r != nil && s.Result == dnslist.Listed && isPlausiblePeriod(s.Since, s.Checked, now) {
				if i := slices.IndexFunc(r.Listings, func(l Listing) bool { return l.Open && l.List == s.List }); i >= 0 {
					r.Listings[i].Until = maxTime(r.Listings[i].Until, s.Checked)
				}
			}
		}
	}
	for r := range added {
		n := len(r.Listings)
		r.Listings = slices.DeleteFunc(r.Listings, func(l Listing) bool {
			return l.From.After(written) && l.Until.Sub(l.From) < confirmationDelay
		})
		h.listingCount -= n - len(r.Listings)
	}
}

// restoreCleanStatuses appends a clean status for each DNSBL that did not list the address a at its last check. Clean
// results are not saved, so they are derived from the history.
func (h *historyStore) restoreCleanStatuses(a netip.Addr, lists []ListStatus, asked time.Time) []ListStatus {
	r := h.addresses[a]
	if r == nil || len(r.MonitoredPeriods) == 0 {
		return lists
	}
	for _, name := range slices.Sorted(maps.Keys(h.responsePeriodsByZone)) {
		if slices.ContainsFunc(lists, func(s ListStatus) bool { return s.List == name }) || len(lists) >= maxZones {
			continue
		}
		if times := h.responsePeriodsByZone[name]; len(times) > 0 && asked.Sub(lastPeriodEnd(times)) <= h.maxGap {
			since := maxTime(times[len(times)-1].From, r.MonitoredPeriods[len(r.MonitoredPeriods)-1].From)
			for _, l := range r.Listings {
				if l.List == name {
					since = maxTime(since, l.Until)
				}
			}
			lists = append(lists, ListStatus{
				List:    name,
				Result:  dnslist.Clean,
				Since:   since,
				Checked: asked,
				Answer:  dnslist.Answer{Zone: name, Result: dnslist.Clean},
			})
		}
	}
	return lists
}

// Save returns the status and events to persist. It returns false if no save is due.
func (c *Checker) Save() ([]byte, bool) {
	f, ok := c.stateToSave()
	if !ok {
		return nil, false
	}
	b, err := json.Marshal(f)
	return b, err == nil
}

// stateToSave returns a copy of the state if a save is due. Encoding thousands of addresses is slow, so Save does that
// without the lock.
func (c *Checker) stateToSave() (f savedState, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := c.opts.Now()
	since := now.Sub(c.savedAt)
	if c.isSaveThrottled(since) || !c.dirty && (!c.queriedSinceSave || since >= 0 && since < max(saveInterval, c.checkInterval/12)) {
		return f, false
	}
	f = savedState{Version: stateVersion, Events: slices.Clone(c.events)}
	for _, o := range c.addresses {
		x := *o // clean results are omitted, because the history implies them
		x.Lists = slices.DeleteFunc(slices.Clone(o.Lists), func(s ListStatus) bool {
			return s.Result == dnslist.Clean && s.LastError == ""
		})
		f.Addresses = append(f.Addresses, x)
	}
	c.dirty = false
	c.queriedSinceSave = false
	c.savedAt = now
	return f, true
}

// isSaveThrottled reports whether the previous save is too recent for another one, even if a listing has changed. Each
// save writes all addresses, so saving after every event would be too costly when a DNSBL lists thousands of them one
// after another.
func (c *Checker) isSaveThrottled(since time.Duration) bool {
	return c.checkInterval > minCheckInterval && since >= 0 && since < saveInterval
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
	since := now.Sub(c.historySavedAt)
	if c.isSaveThrottled(since) || !c.history.changed && since >= 0 && since < historySaveInterval {
		return nil, false
	}
	lines := c.history.toLines()
	c.history.changed = false
	c.historySavedAt = now
	return lines, true
}
