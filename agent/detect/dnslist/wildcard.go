package dnslist

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/config/dnsbl"
)

// This file reports the lists that list every address, because the blocks that they have caused may be wrong. The only
// evidence is the listing of addresses that the agent has chosen itself, so clients cannot fake it. A list that fails
// in any other way, as by a timeout or an error code, has confirmed no wrong listing.

// wildcardReportPeriod is how long a list is reported after it was found to list every address. Other nodes may create
// blocks until their own next health check. A longer period would let one node with a faulty resolver keep ending the
// blocks of the others.
const wildcardReportPeriod = healthCheckInterval + 2*time.Minute

// A Wildcard is a list that has recently begun to list every address.
type Wildcard struct {
	Numbers  []uint16 // the dnsbl.ListNumber of the list, and of the zone of its residential ranges
	OnlyIPv6 bool     // its answers about IPv4 addresses are not affected
}

// Affects reports whether the listing of an address by the list with the given number may be wrong.
func (w Wildcard) Affects(list uint16, a netip.Addr) bool {
	return slices.Contains(w.Numbers, list) && (a.Is6() || !w.OnlyIPv6)
}

// Wildcards returns the lists that have recently begun to list every address, and have not recovered. A nil Engine has
// none.
func (e *Engine) Wildcards() (wildcards []Wildcard) {
	if e == nil {
		return nil
	}

	for _, z := range *e.zones.Load() {
		affectsIPv4 := z.isNewWildcard(ipv4)
		if !affectsIPv4 && !z.isNewWildcard(ipv6) {
			continue
		}

		w := Wildcard{Numbers: []uint16{dnsbl.ListNumber(z.Zone)}, OnlyIPv6: !affectsIPv4}
		if residential := z.ResidentialZone(); residential != "" {
			w.Numbers = append(w.Numbers, dnsbl.ListNumber(residential))
		}
		wildcards = append(wildcards, w)
	}
	return wildcards
}

// WildcardFound returns a channel that receives a value when Wildcards has a new result. It is for a single receiver.
// A nil Engine returns a nil channel.
func (e *Engine) WildcardFound() <-chan struct{} {
	if e == nil {
		return nil
	}
	return e.wildcardFound
}

func (z *zone) isNewWildcard(fam int) bool {
	z.mu.Lock()
	defer z.mu.Unlock()

	since := z.families[fam].wildcardSince
	return !since.IsZero() && z.engine.opts.Now().Sub(since) < wildcardReportPeriod
}

// recordWildcard records that the list lists every address of a family.
func (z *zone) recordWildcard(fam int) {
	z.mu.Lock()
	defer z.mu.Unlock()

	if f := &z.families[fam]; f.wildcardSince.IsZero() {
		f.wildcardSince = z.engine.opts.Now()
		z.engine.wildcardFound.Notify()
	}
}

// tripBreaker suspends the list for the circuit breaker. That alone does not show that it lists every address, because
// clients can cause it. Engine.Run therefore tests the list with random addresses.
func (z *zone) tripBreaker(reason, hint string) {
	z.suspend(bothFamilies, reason, hint, breakerSuspendDuration)
	z.needsRandomCheck.Store(true)
	z.engine.checkNeeded.Notify()
}

// runRandomCheck finds out whether a list that the circuit breaker has suspended lists every address.
func (z *zone) runRandomCheck(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, healthCheckTimeout)
	defer cancel()

	_, _ = z.checkRandomAddresses(ctx) // the list is already suspended
}
