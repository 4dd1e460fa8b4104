package dnslist

import (
	"context"
	"net/netip"
	"sync"
	"time"
)

// This file implements the pre-accept check, which queries the DNSBLs before a source's first connection is accepted.
//
// A single packet, possibly with a spoofed address, triggers such a query. These queries may therefore use only part of
// a list's daily budget, and they do not count toward its circuit breaker. Their findings are not cached.

// preAcceptBudgetDivisor limits the queries made before a connection is accepted to half of a DNSBL's daily query
// budget.
const preAcceptBudgetDivisor = 2

// CheckBeforeAccept queries the DNSBLs and DNSWLs for a source whose connection has not been accepted yet. It calls the
// decided callback exactly once: as soon as it is certain whether the total points reach threshold, or at the deadline.
// The callback's listed argument is true only if no outstanding answer could bring the total below threshold. Lists
// that are suspended or out of budget are skipped. The Finding has the shortest TTL of its listings, which may be below
// minTTL.
//
// For example, with a threshold of 100, suppose that one DNSBL has answered with 120 points. If the only outstanding
// list is a DNSWL that can subtract 50, the decision waits for it. If it is another DNSBL, the source is listed at
// once.
//
// CheckBeforeAccept returns when all lists have answered, which may take up to the engine's Timeout.
func (e *Engine) CheckBeforeAccept(
	ctx context.Context, a netip.Addr, deadline time.Time, threshold float64, decided func(f Finding, listed bool),
) {
	a = a.Unmap().WithZone("")
	finding := Finding{Source: a, TTL: maxTTL}
	if !e.isQueryable(a) {
		decided(finding, false)
		return
	}

	ctx, cancel := context.WithTimeout(ctx, e.opts.Timeout)
	defer cancel()

	type answer struct {
		z *zone
		queryResult
	}
	zones := e.scoringZones()
	answers := make(chan answer, len(zones))
	var lookups sync.WaitGroup
	defer lookups.Wait()

	// The outstanding answers can still add between minToCome and maxToCome points.
	var maxToCome, minToCome float64
	waiting := 0
	for _, z := range zones {
		isReserved := z.reservePreAccept(familyIndex(a))
		if !isReserved {
			finding.FailedLists = append(finding.FailedLists, z.Name+": not queried")
			continue
		}
		listHighest, listLowest := z.PointsRange()
		maxToCome += listHighest
		minToCome += listLowest
		waiting++
		lookups.Go(func() { answers <- answer{z, z.lookupSource(ctx, a)} })
	}

	// Collect answers while the outstanding ones can still change the decision.
	isCertainlyListed := func() bool { return finding.TotalPoints+minToCome >= threshold }
	timedOut := time.After(deadline.Sub(e.opts.Now()))
	for waiting > 0 && !isCertainlyListed() && finding.TotalPoints+maxToCome >= threshold {
		select {
		case <-timedOut:
			finding.FailedLists = append(finding.FailedLists, "timed out")
			decided(finding, false)
			return
		case got := <-answers:
			waiting--
			listHighest, listLowest := got.z.PointsRange()
			maxToCome -= listHighest
			if got.err == nil { // a list whose query failed might have allowlisted the source
				minToCome -= listLowest
			}

			if failure := got.failure(); failure != "" {
				finding.FailedLists = append(finding.FailedLists, got.z.Name+": "+failure)
			} else {
				finding.addListing(got.z, got.queryResult)
			}
		}
	}

	decided(finding, isCertainlyListed())
}

// PointsBeforeAccept returns the total points that the DNSBLs and DNSWLs give a source whose connection has not been
// accepted yet. Lists that fail, are suspended or are out of budget add nothing.
func (e *Engine) PointsBeforeAccept(ctx context.Context, a netip.Addr) float64 {
	if e == nil || !e.isQueryable(a) {
		return 0
	}

	ctx, cancel := context.WithTimeout(ctx, e.opts.Timeout)
	defer cancel()

	zones := e.scoringZones()
	results := make([]queryResult, len(zones))
	var lookups sync.WaitGroup
	for i, z := range zones {
		if z.reservePreAccept(familyIndex(a)) {
			lookups.Go(func() { results[i] = z.lookupSource(ctx, a) })
		}
	}
	lookups.Wait()

	var total float64
	for i, result := range results {
		points, _ := zones[i].Points(result.codes) // a failed query has no codes
		total += points
	}
	return total
}

// reservePreAccept reserves one DNSBL query for CheckBeforeAccept and reports whether one was available. It leaves half
// of the list's daily budget and half of its rate limiter's burst for sources that have completed a connection.
func (z *zone) reservePreAccept(fam int) bool {
	z.mu.Lock()
	defer z.mu.Unlock()

	if !z.hasPreAcceptBudgetLocked(fam) {
		return false
	}
	z.preAcceptUsage.used[fam]++
	return true
}

// hasPreAcceptBudgetLocked reports whether the list works for an address family and can spare a pre-accept query.
func (z *zone) hasPreAcceptBudgetLocked(fam int) bool {
	now := z.engine.opts.Now()
	z.preAcceptUsage.advanceDay(now)

	exhausted := z.preAcceptUsage.isExhausted(fam, z.DailyBudget/preAcceptBudgetDivisor)
	if z.families[fam].State != OK || exhausted || z.budgetLeftLocked(now) == 0 {
		return false
	}
	return z.tokensLocked(now)-1 >= z.burst()/2 // half of the burst must remain after this query
}

// CanCheckBeforeAccept reports, for IPv4 and for IPv6, whether the lists that are currently usable could together give
// a source a score of at least threshold. If they could for neither, it also returns the reason.
func (e *Engine) CanCheckBeforeAccept(threshold float64) (v4, v6 bool, reason string) {
	var highest4, highest6 float64
	for _, z := range e.scoringZones() {
		listHighest, _ := z.PointsRange()

		z.mu.Lock()
		if z.hasPreAcceptBudgetLocked(ipv4) {
			highest4 += listHighest
		} else if listHighest > 0 && reason == "" { // the first DNSBL that cannot be queried for IPv4
			reason = z.Name + " " + z.families[ipv4].describeUnusable()
		}
		if z.hasPreAcceptBudgetLocked(ipv6) {
			highest6 += listHighest
		}
		z.mu.Unlock()
	}

	v4 = highest4 >= threshold
	v6 = highest6 >= threshold
	if v4 || v6 {
		reason = ""
	}
	return v4, v6, reason
}

// describeUnusable explains why a list cannot be queried before a connection is accepted.
func (f *familyState) describeUnusable() string {
	switch f.State {
	case Untested:
		return "has not been tested yet"
	case Suspended:
		return "is suspended: " + f.Reason
	}
	return "has used up its query budget for pre-accept lookups"
}

// IsStillValid reports whether f may still be used. It returns false if a list that penalized the source has since been
// suspended.
func (e *Engine) IsStillValid(f *Finding) bool {
	for _, l := range f.Listings {
		for _, z := range *e.zones.Load() {
			if l.Points > 0 && z.Name == l.Zone && z.state(familyIndex(f.Source)) == Suspended {
				return false
			}
		}
	}
	return true
}
