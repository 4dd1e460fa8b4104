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

// This file reports the clients that fill the server if the agent cannot help, because they bring mail, are exempt, or
// may be proxies.

const (
	maxProxies = 8
	// The server counts as full after fullReportDelay, and until it has had room for as long.
	fullReportDelay = 5 * time.Second
)

// mayBeProxy records that a client has stalled, and reports whether it may be one of the proxies through which all
// mail arrives.
func (ctl *controller) mayBeProxy(source netip.Prefix) bool {
	if ctl.debtors == nil {
		ctl.debtors = map[netip.Prefix]bool{}
	}
	if len(ctl.debtors) <= maxProxies {
		ctl.debtors[source] = true
	}
	return ctl.mayAllBeProxies(len(ctl.debtors))
}

// mayAllBeProxies reports whether that many clients are only a few, and the host has had no mail from others.
func (ctl *controller) mayAllBeProxies(clients int) bool {
	return clients > 0 && clients <= maxProxies && !ctl.opts.History.Senders.HasAcceptedMail()
}

// reportHolders updates the part of the status that names the clients which fill the server.
func (ctl *controller) reportHolders(now time.Time, sample Sample, list []*session) {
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
	isOverloaded := sample.Full || ctl.detector.Active()
	cannotMakeRoom := !ctl.detector.Active() || ctl.closeErr != nil
	if isOverloaded && ctl.mayAllBeProxies(len(ctl.debtors)) {
		debtors := slices.Collect(maps.Keys(ctl.debtors))
		holders = describeHolders(debtors, countBySource(list))
		areFew = true
	} else if staysFull && cannotMakeRoom {
		holders, areFew = topHolders(list)
	}

	ctl.mu.Lock()
	defer ctl.mu.Unlock()
	ctl.holders = holders
	ctl.stats.Few = areFew
}

// topHolders describes the clients with the most sessions. It reports whether they hold most sessions, and more each
// than a mail server opens at first.
func topHolders(list []*session) (text string, areFew bool) {
	const initialConcurrency = 5 // Postfix's default
	held := countBySource(list)
	top := slices.SortedFunc(maps.Keys(held), func(a, b netip.Prefix) int {
		return cmp.Or(held[b]-held[a], a.Compare(b))
	})
	top = top[:min(len(top), maxProxies)]

	sum := 0
	for _, source := range top {
		if held[source] > initialConcurrency {
			sum += held[source]
		}
	}
	return describeHolders(top, held), 2*sum > len(list)
}

func describeHolders(sources []netip.Prefix, held map[netip.Prefix]int) string {
	var parts []string
	for _, source := range slices.SortedFunc(slices.Values(sources), netip.Prefix.Compare) {
		parts = append(parts, fmt.Sprintf("%s (%d)", control.ShortPrefix(source), held[source]))
	}
	return strings.Join(parts, ", ")
}
