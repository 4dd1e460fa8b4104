package mtareject

import (
	"maps"
	"net/netip"
	"slices"

	"github.com/mxshield/mxshield/agent/config/dnsbl"
)

// The DNSBLs of dns.lists are called named lists. If that key is set, rejections are attributed and counted as without
// it, but only the named lists are queried. They also confirm the rejections of which the log names no list, such as
// those of a policy server or a milter.

// strongListingPoints is what a client's listings must be worth to explain a rejection that mentions no DNSBL. Spamhaus
// CSS reaches it, and so does a weight of 2 in postscreen's syntax.
const strongListingPoints = 50

var pblCodes = []netip.Addr{netip.MustParseAddr("127.0.0.10"), netip.MustParseAddr("127.0.0.11")}

// loadNamedLists starts to track the current lists of Options.Named.
func (t *Tracker) loadNamedLists() {
	lists := t.opts.Named.Lists()

	t.mu.Lock()
	defer t.mu.Unlock()
	for _, site := range t.named {
		site.list.isNamed = false
	}
	t.named = nil

	for _, named := range lists {
		var filters []weightedFilter
		for _, code := range named.Codes {
			if code.IsListing() {
				filters = append(filters, weightedFilter{&code.Pattern, max(1, int(code.Points))})
			}
		}
		list, err := named.ForMTA()
		if err != nil || len(filters) == 0 || list.Zone == t.opts.OwnZone {
			continue
		}

		tracked := t.lists[list.Zone]
		if tracked == nil {
			// The peers' blocks apply until the list fails a check. This node's own need a passed one.
			tracked = &trackedList{listHistory: listHistory{OK: true}}
		}
		tracked.List = list
		tracked.isNamed = true
		tracked.confirmOnly = named.ConfirmOnly
		site := weightedSite{list: tracked, zone: list.Zone, filters: filters}
		tracked.omitsPBL = site.weigh(pblCodes) == 0

		maps.DeleteFunc(t.lists, func(zone string, _ *trackedList) bool { return list.Includes(zone) })
		t.lists[list.Zone] = tracked
		t.named = append(t.named, site)
	}
	t.listsChanged.Notify()
}

// findNamedLocked returns the named list that stands for a name from the MTA's configuration or log, or nil.
func (t *Tracker) findNamedLocked(name string) *trackedList {
	for _, site := range t.named {
		if site.list.Includes(dnsbl.ZoneWithoutKey(name)) {
			return site.list
		}
	}
	return nil
}

// mayQuery reports whether the config lets a list confirm rejections.
func (t *Tracker) mayQuery(l *trackedList) bool {
	return !t.opts.Rule.IsOff && (l.isNamed || !t.opts.OnlyNamed)
}

// confirmingCheckLocked returns the check that confirms a rejection. It has no sites if no block can follow.
func (t *Tracker) confirmingCheckLocked(rejection loggedRejection) dnsblCheck {
	cause := t.attributeLocked(rejection)
	appliesToAll := slices.ContainsFunc(cause.sites, func(s weightedSite) bool { return !s.list.hasExceptions() })
	if !appliesToAll || t.opts.Rule.IsOff {
		return dnsblCheck{}
	}
	if !t.opts.OnlyNamed || rejection.isUnexplained() {
		return cause
	}

	// Repeat the MTA's check as far as it has named lists. At least one of them must list the client.
	all := dnsblCheck{sites: t.named, threshold: strongListingPoints}
	check := dnsblCheck{threshold: cause.threshold}
	for _, site := range cause.sites {
		i := all.index(site.zone)
		if i < 0 {
			check.threshold -= site.maxWeight()
			continue
		}
		site.named = &all.sites[i]
		check.sites = append(check.sites, site)
	}
	if len(check.sites) == 0 {
		return all // the MTA's list may be a mirror of one of them, but may as well be faulty
	}
	return check
}

// strongListingCheckLocked returns the check for a rejection that mentions no DNSBL. It leaves out Postfix's own lists:
// Postfix would have named them, so it has chosen to serve the client, for example because of a low weight.
// For rejected spam, it also leaves out the lists that add points, because the spam score already combines the two.
func (t *Tracker) strongListingCheckLocked(isSpam bool) dnsblCheck {
	sites := slices.DeleteFunc(slices.Clone(t.named), func(s weightedSite) bool {
		mayBePostfixList := s.list.configured || t.settings.timedOut
		return mayBePostfixList || isSpam && !s.list.confirmOnly
	})
	return dnsblCheck{sites: sites, threshold: strongListingPoints}
}

// classifyByListings returns the kind of a rejection that mentions no DNSBL. It uses the answers that the scoring has
// cached, so that an unlisted client costs no further query. A list that only confirms rejections has no such answers.
func (t *Tracker) classifyByListings(a netip.Addr, isSpam bool) rejectionKind {
	t.mu.Lock()
	check := t.strongListingCheckLocked(isSpam)
	needsQuery := slices.ContainsFunc(check.sites, func(s weightedSite) bool { return s.list.confirmOnly })
	t.mu.Unlock()
	if len(check.sites) == 0 {
		return noRejection
	}

	finding, ok := t.opts.Named.CachedFinding(a)
	points := 0.0
	for _, listing := range finding.Listings {
		if listing.Points < 0 || check.index(dnsbl.ZoneWithoutKey(listing.Zone)) >= 0 {
			points += listing.Points
		}
	}

	switch {
	case points >= strongListingPoints:
		return unexplained
	case needsQuery || !ok || len(finding.FailedLists) > 0: // a botnet can suspend the scoring
		return awaitsListings
	}
	return noRejection
}
