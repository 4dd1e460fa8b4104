package flood

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/control"
)

// This file names the clients that fill the mail server ("holders") in the status, for the cases in which the agent
// cannot make room: they bring mail, are exempt, or may be proxies.
//
// If all mail arrives through a few proxies, their sessions stall like those of bots, but blocking them would stop all
// mail. A few stalling addresses are therefore not blocked until the host has accepted mail from others.

const (
	// maxProxies is the largest number of addresses that may all be proxies.
	maxProxies = 8
	// The status reports a full server once it has been full for fullReportDelay, and until it has had room as long.
	fullReportDelay = 5 * time.Second
)

// addStaller records that a client has had a stall in this flood.
func (ctl *controller) addStaller(source netip.Prefix) {
	if ctl.stallers == nil {
		ctl.stallers = map[netip.Prefix]bool{}
	}
	if len(ctl.stallers) <= maxProxies { // one more than maxProxies shows that there are too many
		ctl.stallers[source] = true
	}
}

// mayAllBeProxies reports whether the given number of clients may all be proxies: there are at most maxProxies, and the
// host has accepted no mail from other addresses.
func (ctl *controller) mayAllBeProxies(clients int) bool {
	return clients > 0 && clients <= maxProxies && !ctl.opts.History.Senders.HasAcceptedMail()
}

// trackFullServer records since when the server has been full, and updates the part of the status that names the
// clients which fill it.
func (ctl *controller) trackFullServer(now time.Time, sample Sample, list []*session) {
	// Follow the period in which the server is full. A gap shorter than fullReportDelay does not end it.
	wasFull := now.Sub(ctl.lastFull) < fullReportDelay
	if sample.Full {
		if !wasFull {
			ctl.fullSince = now
		}
		ctl.lastFull = now
	}
	staysFull := wasFull && ctl.lastFull.Sub(ctl.fullSince) >= fullReportDelay

	holders := ""
	areFew := false
	isFlooded := ctl.detector.Active()
	isOverloaded := sample.Full || isFlooded
	cannotMakeRoom := !isFlooded || ctl.closeErr != nil
	if isOverloaded && ctl.mayAllBeProxies(len(ctl.stallers)) {
		stallers := slices.Collect(maps.Keys(ctl.stallers))
		holders = describeHolders(stallers, countBySource(list))
		areFew = true
	} else if staysFull && cannotMakeRoom {
		holders, areFew = topHolders(list)
	}

	ctl.mu.Lock()
	defer ctl.mu.Unlock()
	ctl.holders = holders
	ctl.stats.Few = areFew
}

// topHolders describes the clients with the most sessions. areFew reports whether they hold most of all sessions,
// counting only the clients that have more sessions than a mail server opens at first.
func topHolders(list []*session) (text string, areFew bool) {
	const initialConcurrency = 5 // Postfix's default
	sessionCount := countBySource(list)
	top := slices.SortedFunc(maps.Keys(sessionCount), func(a, b netip.Prefix) int {
		return cmp.Or(sessionCount[b]-sessionCount[a], a.Compare(b))
	})
	top = top[:min(len(top), maxProxies)]

	heldByTop := 0
	for _, source := range top {
		if sessionCount[source] > initialConcurrency {
			heldByTop += sessionCount[source]
		}
	}
	return describeHolders(top, sessionCount), 2*heldByTop > len(list)
}

// describeHolders lists sources with their numbers of sessions, as in "192.0.2.1 (60), 192.0.2.2 (35)".
func describeHolders(sources []netip.Prefix, sessionCount map[netip.Prefix]int) string {
	var parts []string
	for _, source := range slices.SortedFunc(slices.Values(sources), netip.Prefix.Compare) {
		parts = append(parts, fmt.Sprintf("%s (%d)", control.ShortPrefix(source), sessionCount[source]))
	}
	return strings.Join(parts, ", ")
}
