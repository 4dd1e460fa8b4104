package dnslist

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/config/dnsbl"
	"github.com/mxshield/mxshield/agent/lib/netkey"
	"github.com/mxshield/mxshield/agent/lib/resolve"
)

// This file queries the lists and reverse DNS for one source, and combines the answers into a Finding. A list that
// fails adds no points. It is named in Finding.FailedLists and shortens the Finding's TTL, so that the source is soon
// queried again. A parameter named fam is the address family, ipv4 or ipv6.

// queryAll queries all lists and reverse DNS for one source.
func (e *Engine) queryAll(ctx context.Context, a netip.Addr) Finding {
	ctx, cancel := context.WithTimeout(ctx, e.opts.Timeout)
	defer cancel()

	zones := e.scoringZones()
	results := make([]queryResult, len(zones))
	var lookups sync.WaitGroup
	for i, z := range zones {
		lookups.Go(func() { results[i] = z.lookupSource(ctx, a) })
	}
	names := e.lookupReverse(ctx, a)
	lookups.Wait()

	f := Finding{Source: a, TTL: maxTTL, RDNS: names.State, Names: names.Verified}
	if names.State == resolve.StateTemporary {
		f.TTL = rdnsFailedTTL
	}
	for i, result := range results {
		f.TTL = min(f.TTL, result.findingTTL())
		if failure := result.failure(); failure != "" {
			f.FailedLists = append(f.FailedLists, zones[i].Name+": "+failure)
		}
	}
	f.TTL = max(f.TTL, minTTL)

	e.addListings(&f, zones, results)
	return f
}

// addListings passes each list's answer to its circuit breaker, and adds the listings of the lists that remain in use
// to f.
func (e *Engine) addListings(f *Finding, zones []*zone, results []queryResult) {
	// The circuit breaker needs to know whether other lists agree, so evaluate all answers first.
	listings := make([]Listing, len(results))
	penalizingLists := 0
	for i, result := range results {
		listings[i] = zones[i].listing(result.codes)
		if listings[i].Points > 0 {
			penalizingLists++
		}
	}

	isKnownSender := e.opts.HasAcceptedMail(f.Source)
	for i, z := range zones {
		if results[i].failure() != "" {
			continue
		}

		listing := listings[i]
		sample := breakerSample{
			source:        netkey.Of(f.Source),
			listed:        listing.Points > 0,
			allowlisted:   listing.Points < 0,
			knownSender:   isKnownSender,
			listedByOther: penalizingLists > 1,
		}
		z.countAnswer(sample)
		reason, hint := z.recordSample(sample)
		if reason != "" {
			z.tripBreaker(reason, hint)
			f.FailedLists = append(f.FailedLists, z.Name+": "+reason)
			continue
		}

		if len(listing.Codes) > 0 {
			f.Listings = append(f.Listings, listing)
			f.TotalPoints += listing.Points
		}
	}
}

// Recheck queries the DNSBLs for a blocked source. It returns their penalties by dnsbl.ListNumber, and the numbers of
// the lists that gave no answer. A list is not queried once half of its daily budget is used. counted holds the
// lists that have caused the block, if they are known. A nil Engine has no lists.
func (e *Engine) Recheck(
	ctx context.Context, a netip.Addr, counted []uint16,
) (points map[uint16]float64, failed []uint16) {
	if e == nil {
		return nil, nil
	}

	// A few lists have single IPv6 addresses, so prefer the one that was found listed.
	e.mu.Lock()
	if s := e.sources.Get(netkey.Of(a)); s != nil && s.finding != nil && s.finding.Listed() {
		a = s.finding.Source
	}
	e.mu.Unlock()

	points = map[uint16]float64{}
	for _, z := range e.scoringZones() {
		if highest, _ := z.PointsRange(); highest == 0 {
			continue
		}

		result := queryResult{err: errOverBudget}
		if z.mayRecheck() {
			queryCtx, cancel := context.WithTimeout(ctx, e.opts.Timeout)
			result = z.lookupSource(queryCtx, a)
			cancel()
		}

		number := dnsbl.ListNumber(z.Zone)
		hasCounted := slices.Contains(counted, number)
		if result.unsupported && !hasCounted {
			continue
		}

		seemsDelisted := result.unlisted && (hasCounted || len(counted) == 0)
		if result.failure() != "" || seemsDelisted && !z.confirmDelisting(ctx, familyIndex(a)) {
			failed = append(failed, number)
			continue
		}
		points[number] = max(0, z.listing(result.codes).Points)
	}
	return points, failed
}

// mayRecheck reports whether half of the list's daily budget remains. The other half is reserved for new clients.
func (z *zone) mayRecheck() bool {
	status := z.budgetOwner().status()
	return 2*status.BudgetLeft >= status.DailyBudget
}

// A source may control its own reverse DNS zone, and an unresponsive zone must not delay the DNSBL queries. Reverse
// lookups are therefore limited in number and time. If too many are already running, the source's name stays unknown,
// which does not affect its score.
const (
	maxRDNSLookups = 16
	rdnsTimeout    = 2 * time.Second
)

// lookupReverse returns the forward-confirmed reverse DNS names of a source.
func (e *Engine) lookupReverse(ctx context.Context, a netip.Addr) resolve.Names {
	select {
	case e.rdnsSlots <- struct{}{}:
		defer func() { <-e.rdnsSlots }()
	default:
		return resolve.Names{State: resolve.StateTemporary, Err: resolve.ErrBusy}
	}

	ctx, cancel := context.WithTimeout(ctx, rdnsTimeout)
	defer cancel()
	return e.opts.Resolver.FCrDNS(ctx, a)
}

// lookupSource queries one list for a source and suspends the list if it keeps failing or returns an error code.
func (z *zone) lookupSource(ctx context.Context, a netip.Addr) queryResult {
	fam := familyIndex(a)
	if !z.waitUntilUsable(ctx, fam) {
		return z.recordSkipped(fam)
	}

	result := z.query(ctx, a, ordinaryQuery)
	if result.err != nil {
		// Running out of budget or being canceled is not the list's fault.
		isLocalFailure := errors.Is(result.err, errOverBudget) || errors.Is(result.err, resolve.ErrBusy) ||
			errors.Is(ctx.Err(), context.Canceled)
		if !isLocalFailure {
			z.countFailedQuery(result.err)
		}
		return result
	}
	if result.reason != "" { // the list has answered with an error code
		z.mu.Lock()
		z.errorCount++
		z.mu.Unlock()
		z.suspend(bothFamilies, result.reason, result.hint, withBackoff)
		return result
	}

	z.mu.Lock()
	z.consecutiveErrors = 0
	z.mu.Unlock()

	// An answer that changes the score counts only if the list does not currently list every address.
	points, _ := z.Points(result.codes)
	hasEffect := points != 0 || z.IsPolicyListing(result.codes)
	if hasEffect && !z.ensureCanaryPassed(ctx, fam) {
		return queryResult{reason: "the list failed a health check, so its reply is ignored"}
	}
	return result
}

// recordSkipped counts a source for which the list is not usable, and returns the reason as a result.
func (z *zone) recordSkipped(fam int) queryResult {
	z.mu.Lock()
	defer z.mu.Unlock()
	z.skippedCount++

	switch f := &z.families[fam]; f.State {
	case Unsupported:
		return queryResult{unlisted: true, ttl: maxTTL, unsupported: true}
	case Suspended:
		return queryResult{reason: "suspended: " + f.Reason, suspended: true}
	}
	return queryResult{reason: "not tested yet"}
}

// countFailedQuery counts an error of the list, and suspends the list after too many in a row.
func (z *zone) countFailedQuery(err *resolve.Error) {
	z.mu.Lock()
	z.errorCount++
	z.consecutiveErrors++
	keepsFailing := z.consecutiveErrors >= maxConsecutiveErrors
	z.mu.Unlock()

	if keepsFailing {
		reason := fmt.Sprintf("%d consecutive queries failed, most recently with: %s",
			maxConsecutiveErrors, err.Redacted())
		z.suspend(bothFamilies, reason, z.LookupErrorHint(err), withBackoff)
	}
}
