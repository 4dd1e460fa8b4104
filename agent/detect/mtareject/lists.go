package mtareject

import (
	"maps"
	"slices"

	"github.com/mxshield/mxshield/agent/config/dnsbl"
	"github.com/mxshield/mxshield/agent/detect/dnslist"
)

// This file tracks the DNSBLs that the MTA uses, and decides which of them are enforced, which means that they may
// cause blocks. A list is enforced if it is in use, has passed its health check, and the MTA makes no exceptions from
// it.

// trackedList is a DNSBL that the MTA uses, with its statistics.
type trackedList struct {
	dnsbl.List
	listHistory
	configured  bool // the list appears in the MTA's configuration
	isNamed     bool // the list appears in dns.lists
	omitsPBL    bool // dns.lists has none of its PBL codes
	confirmOnly bool // it adds no points in dns.lists

	lastUsedAt             int64   // Unix time at which the Tracker last saw a rejection that the list can have caused
	lastErrorAt            int64   // Unix time at which the MTA last took an error code for a listing
	confirmed, unconfirmed float32 // numbers of answers that confirmed and that contradicted a rejection; halved weekly
}

// listHistory is the part of a trackedList that is saved in the state file.
type listHistory struct {
	LastRejected int64   `json:"last"`    // Unix time of the last rejection
	Rejected     float32 `json:"refused"` // number of sources rejected because of this list; halved weekly
	Accepted     float32 `json:"passed"`  // total weight of the exceptions among them; halved weekly
	OK           bool    `json:"ok"`      // the list passed its last health check

	IsGuessed bool `json:"guessed,omitempty"`   // see maillog.Event.DNSBLGuessed
	WasEmpty  bool `json:"was_empty,omitempty"` // the list has lost its test entry, so its blocks await a recheck
}

// findOrAddListLocked returns the list for a name from the MTA's configuration or log. It returns nil if the list
// cannot confirm rejections. A key in the name replaces the list's key, unless that is from the configuration.
func (t *Tracker) findOrAddListLocked(name string) *trackedList {
	if named := t.findNamedLocked(name); named != nil {
		return named
	}

	tracked := t.lists[dnsbl.ZoneWithoutKey(name)]
	if tracked != nil && (tracked.configured || !tracked.IsOtherKey(name)) {
		return tracked
	}

	list, err := dnsbl.NewMTAList(name)
	isFull := tracked == nil && len(t.lists) >= maxLists
	if err != nil || list.Zone == t.opts.OwnZone || isFull {
		return nil
	}
	list.Rate = queryRate

	if tracked == nil {
		tracked = &trackedList{}
		t.lists[list.Zone] = tracked
	}
	tracked.List = list
	t.listsChanged.Notify()
	return tracked
}

// recordGuess records that the zone of a list was guessed.
func (t *Tracker) recordGuess(zone string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if l := t.lists[zone]; l != nil {
		l.IsGuessed = true
	}
}

// isBlamedBy reports whether a rejection that is attributed to the list, and was logged with a name, shows that the MTA
// uses it. A named list also stands for the lists that the log does not name.
func (l *trackedList) isBlamedBy(name string) bool { return !l.isNamed || l.Zone == name }

// isUsedByMTA reports whether a list is in the MTA's configuration, or has recently caused a rejection.
func (t *Tracker) isUsedByMTA(l *trackedList) bool {
	return l.configured || t.isRecent(l.LastRejected, listInUseTTL)
}

// listsInUseLocked returns the lists of the MTA and of dns.lists, sorted by name.
func (t *Tracker) listsInUseLocked() (all []*trackedList) {
	for _, zone := range slices.Sorted(maps.Keys(t.lists)) {
		if l := t.lists[zone]; l.isNamed || t.isUsedByMTA(l) {
			all = append(all, l)
		}
	}
	return all
}

// isIdle reports whether the health of a list does not matter now, because the MTA has not recently rejected a client
// by it and no block relies on it. An idle node thus spends none of the MTA's query quota.
func (t *Tracker) isIdle(zone string) bool {
	t.mu.Lock()
	var list trackedList
	if tracked := t.lists[zone]; tracked != nil {
		list = *tracked
	}
	t.mu.Unlock()

	isUsed := t.isRecent(list.lastUsedAt, idleDelay)
	residential := list.ResidentialZone()
	hasBlocks := t.opts.HasBlocks(zone) || residential != "" && t.opts.HasBlocks(residential)
	return !isUsed && !hasBlocks
}

// engineLists returns the lists that the engine must test and query.
func (t *Tracker) engineLists() (all []dnsbl.List) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, l := range t.listsInUseLocked() {
		if t.mayQuery(l) && !l.IsMissingKey() {
			all = append(all, l.List)
		}
	}
	return all
}

// updateEngineLists passes the lists that the MTA currently uses to the DNSBL engine.
func (t *Tracker) updateEngineLists() {
	t.engineListsMu.Lock() // prevents an older set of lists from replacing a newer one
	defer t.engineListsMu.Unlock()
	t.engine.SetLists(t.engineLists())
}

// publishEnforcedLists calls Options.OnEnforcedChange if the set of lists that may cause blocks has changed.
func (t *Tracker) publishEnforcedLists() {
	t.enforceMu.Lock()
	defer t.enforceMu.Unlock()

	zones := t.engine.Status().Zones
	t.mu.Lock()
	t.decayCountersLocked()
	for _, z := range zones {
		// A list whose last query failed keeps its previous health status.
		if l := t.lists[z.Zone]; l != nil && z.IPv4.State != dnslist.Untested && !z.Unresponsive {
			l.OK = z.IPv4.State == dnslist.OK || z.IsIPv6Only()
			l.WasEmpty = l.WasEmpty || !l.OK && z.LacksTestEntry()
			if l.OK && l.WasEmpty {
				t.listRecovered.Notify()
			}
		}
	}

	previous := t.enforcedZones
	current := t.computeEnforcedZonesLocked()
	t.enforcedZones = current
	t.mu.Unlock()

	if !slices.Equal(current, previous) {
		t.opts.OnEnforcedChange(current)
	}
}

// port25LoginTTL is how long the tracker assumes, after a login on port 25, that users submit mail on that port.
const port25LoginTTL = 30 * day

// computeEnforcedZonesLocked returns the zones of the lists that may cause blocks. A list's residential ranges count as
// a zone of their own. That zone is left out if users log in on port 25, since they connect from home.
func (t *Tracker) computeEnforcedZonesLocked() (zones []string) {
	hasPort25Users := t.isRecent(t.lastPort25Login, port25LoginTTL)
	for _, l := range t.listsInUseLocked() {
		if !t.mayQuery(l) || !l.OK || l.WasEmpty || l.hasExceptions() {
			continue
		}

		residential := l.ResidentialZone()
		if l.Zone != residential {
			zones = append(zones, l.Zone)
		}
		if residential != "" && !l.omitsPBL && !hasPort25Users && !slices.Contains(zones, residential) {
			zones = append(zones, residential)
		}
	}
	return zones
}

// decayCountersLocked halves the counters of all lists once a week.
func (t *Tracker) decayCountersLocked() {
	if t.isRecent(t.countersHalvedAt, 7*day) {
		return
	}

	t.countersHalvedAt = t.opts.Now().Unix()
	t.unattributed.sources /= 2
	for _, l := range t.lists {
		l.Rejected /= 2
		l.Accepted /= 2
		l.confirmed /= 2
		l.unconfirmed /= 2
	}
}
