package reputation

import (
	"time"

	"github.com/mxshield/mxshield/agent/detect/dnslist"
)

// This file builds the history from the state of release 0.1.0, which saves only statuses and events.

// migrate adds to the restored history what only the state shows. After an upgrade from release 0.1.0, that is
// everything. After a rollback to it, that is the events since the history was last saved.
func (c *Checker) migrate(saved *savedState, now time.Time) {
	completeUntil := c.history.lastResponseTime()
	if len(c.opts.SavedHistory) == 0 {
		c.history.migrateResponses(saved, now)
	}
	c.history.migrateListings(saved, completeUntil, now)
}

// migrateResponses derives the periods in which addresses were monitored and DNSBLs responded from the saved
// statuses. These do not show when the agent was down, so the periods have no gaps.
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
