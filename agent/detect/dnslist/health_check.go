package dnslist

import (
	"context"
	"encoding/binary"
	"errors"
	"math/rand/v2"
	"net/netip"
	"time"
)

// A DNSBL can fail in ways that look like valid answers. A list whose domain has expired, for example, may list every
// address, and a list that blocks the resolver may list none. The health checks in this file detect that. They are run
// separately for IPv4 and IPv6; a parameter named fam is ipv4 or ipv6. A failed check returns a reason for the status
// and a hint for the operator. An empty reason means that the check has passed.

// A list is tested before its first use, every 15 minutes, and after a suspension. RFC 5782 section 5 requires it to
// list 127.0.0.2 and not to list 127.0.0.1. It must also not list a canary, a random address in 127/8 that cannot be in
// any cache. The IPv6 tests use the IPv4-mapped forms. A list that does not list ::ffff:127.0.0.2 does not support
// IPv6.
const (
	healthCheckInterval = 15 * time.Minute
	healthCheckTimeout  = 30 * time.Second // time limit for all queries of one health check
	// canaryInterval is how long a list is trusted after it correctly answered a canary query, which checks that a
	// random address in 127/8 is not listed.
	canaryInterval = time.Minute
)

var (
	listedTestAddr   = netip.AddrFrom4([4]byte{127, 0, 0, 2})
	unlistedTestAddr = netip.AddrFrom4([4]byte{127, 0, 0, 1})
)

// claimHealthCheck reports whether the list is due for a test of an address family. If it is, the test counts as
// running, and the caller must call runHealthCheck.
//
// The test of an idle list is postponed, because its queries count toward a quota that the mail server shares. A
// suspended list is still tested, so that its warning ends.
func (z *zone) claimHealthCheck(fam int, isIdle bool, now time.Time) bool {
	z.mu.Lock()
	defer z.mu.Unlock()

	f := &z.families[fam]
	clockWasSetBack := f.NextHealthCheck.Sub(now) > maxBackoff
	isDue := f.State == Untested || !now.Before(f.NextHealthCheck) || clockWasSetBack
	if !isDue || f.checkRunning {
		return false
	}

	passedLastCheck := f.State == OK || f.State == Unsupported
	if isIdle && passedLastCheck && !f.awaited {
		f.postpone()
		return false
	}

	f.checkRunning = true
	return true
}

// runHealthCheck tests the list for an address family and updates its state.
func (z *zone) runHealthCheck(ctx context.Context, fam int) {
	ctx, cancel := context.WithTimeout(ctx, healthCheckTimeout)
	defer cancel()

	f := &z.families[fam]
	previous := z.state(fam)
	defer func() {
		z.mu.Lock()
		f.checkRunning = false
		f.signalChecked()
		z.mu.Unlock()
	}()

	reason, hint, unsupported := z.checkTestEntries(ctx, fam)
	if reason != "" {
		isShuttingDown := errors.Is(ctx.Err(), context.Canceled)
		if !isShuttingDown {
			z.suspend(fam, reason, hint, withBackoff)
		}
		return
	}

	z.mu.Lock()
	now := z.engine.opts.Now()
	next := OK
	if unsupported {
		next = Unsupported
	}
	if f.State != next {
		f.Since = now
	}
	f.FamilyStatus = FamilyStatus{State: next, Since: f.Since, NextHealthCheck: now.Add(healthCheckInterval)}
	f.backoff = 0
	f.wildcardSince = time.Time{}
	f.lastCanaryAt = now
	if previous == Suspended && fam == ipv4 {
		z.families[ipv6].retestIfUnsupported(now)
	}
	z.mu.Unlock()

	if previous == Suspended && next == OK {
		z.engine.opts.Log.Info("DNSBL recovered", "list", z.Name, "family", familyNames[fam])
	}
}

// retestIfUnsupported makes the next query wait for a health check, if the list seems not to support IPv6. It may only
// have lacked its test entries while it was suspended for IPv4. The caller must hold the zone's lock.
func (f *familyState) retestIfUnsupported(now time.Time) {
	if f.State == Unsupported {
		f.NextHealthCheck = now
		f.postpone()
	}
}

var familyNames = [2]string{"IPv4", "IPv6"}

const testEntryNotListed = "the list's test entry 127.0.0.2 is not listed (RFC 5782)"

// checkTestEntries queries the list's test entries. It returns the reason if a test fails, or reports that the list
// does not support the address family.
func (z *zone) checkTestEntries(ctx context.Context, fam int) (reason, hint string, unsupported bool) {
	reason, hint = z.checkListed(ctx, fam)
	if reason == testEntryNotListed && fam == ipv6 {
		return "", "", true
	}
	if reason != "" || z.LacksUnlistedTestEntry {
		return reason, hint, false
	}

	reason, hint = z.checkCanary(ctx, fam)
	if reason == "" {
		reason, hint = z.checkMTAList(ctx)
	}
	if reason == "" {
		reason, hint = z.checkUnlisted(ctx, testAddr(unlistedTestAddr, fam), "the query for the list's test entry",
			"the list includes 127.0.0.1, which must never be listed (RFC 5782)")
	}
	return reason, hint, false
}

// checkListed queries the test entry that must be listed. It returns a reason if the query fails or it is not listed.
func (z *zone) checkListed(ctx context.Context, fam int) (reason, hint string) {
	if z.LacksListedTestEntry {
		return "", ""
	}

	result := z.testQuery(ctx, testAddr(listedTestAddr, fam), "the query for the list's test entry")
	if result.reason == "" && len(result.codes) == 0 {
		return testEntryNotListed, "check the zone name, that the list is still in operation, " +
			"and that it accepts queries from your resolver"
	}
	return result.reason, result.hint
}

// confirmDelisting reports whether a list that has just stopped listing a source still has its test entry, and suspends
// the list if not. An earlier test would prove nothing, because a resolver can begin to answer NXDOMAIN at any time.
func (z *zone) confirmDelisting(ctx context.Context, fam int) bool {
	if z.state(fam) != OK {
		return false // such a resolver also makes a list seem not to support IPv6
	}

	reason, hint := z.checkListed(ctx, fam)
	if reason != "" && ctx.Err() == nil {
		z.suspend(fam, reason, hint, withBackoff)
	}
	return reason == ""
}

// checkCanary queries a random address in 127/8. It returns a reason if the query fails or the address is listed.
func (z *zone) checkCanary(ctx context.Context, fam int) (reason, hint string) {
	var b [4]byte
	binary.BigEndian.PutUint32(b[:], rand.Uint32())
	b[0] = 127
	b[1] = 1 + b[1]%254 // avoid the test entries in 127.0/16 and the error codes in 127.255/16
	a := testAddr(netip.AddrFrom4(b), fam)

	return z.checkUnlisted(ctx, a, "the list's health check", "the list includes the loopback address "+a.String())
}

// checkUnlisted queries an address that must not be listed. It returns a reason if the query fails or a is listed.
func (z *zone) checkUnlisted(ctx context.Context, a netip.Addr, purpose, reasonIfListed string) (reason, hint string) {
	result := z.testQuery(ctx, a, purpose)
	if result.reason == "" && !result.unlisted {
		z.recordWildcard(familyIndex(a))
		return reasonIfListed, z.wildcardHint()
	}
	return result.reason, result.hint
}

// wildcardHint returns advice for the operator about a list that lists every address.
func (z *zone) wildcardHint() string {
	if z.UsedByMTA {
		return "remove the list from the mail server's config, or the server will reject every client; " +
			"the list's domain may have expired, or its query limit may be exceeded"
	}
	return "check whether the list's domain has expired or its query limit is exceeded; " +
		"it appears to list every IP address"
}

// ensureCanaryPassed reports whether listings from this list can currently be trusted. Unless a canary query has passed
// within canaryInterval, it sends one, and suspends the list if that fails.
func (z *zone) ensureCanaryPassed(ctx context.Context, fam int) bool {
	if z.LacksUnlistedTestEntry {
		return true
	}

	z.canaryMu.Lock() // concurrent callers wait here and share the result of one test query
	defer z.canaryMu.Unlock()

	z.mu.Lock()
	f := &z.families[fam]
	sinceCanary := z.engine.opts.Now().Sub(f.lastCanaryAt)
	state := f.State
	z.mu.Unlock()

	if state != OK {
		return false
	}
	if sinceCanary >= 0 && sinceCanary < canaryInterval {
		return true
	}

	reason, hint := z.checkCanary(ctx, fam)
	if reason != "" {
		if ctx.Err() == nil {
			z.suspend(fam, reason, hint, withBackoff)
		}
		return false
	}

	z.mu.Lock()
	defer z.mu.Unlock()
	if f.State != OK { // the list was suspended during the query
		return false
	}
	f.lastCanaryAt = z.engine.opts.Now()
	return true
}

// testQuery queries a test address, bypassing the cache. A failed query is reported in the result's hint and reason,
// which reads "<purpose> failed: <error>".
func (z *zone) testQuery(ctx context.Context, a netip.Addr, purpose string) queryResult {
	result := z.query(ctx, a, healthCheckQuery)
	if result.err != nil {
		result.reason = purpose + " failed: " + result.err.Redacted()
		result.hint = z.LookupErrorHint(result.err)
	}
	return result
}

// testAddr returns the form in which a list is tested for the IPv4 address a. For IPv6, that is ::ffff:a.b.c.d.
func testAddr(a netip.Addr, fam int) netip.Addr {
	if fam == ipv6 {
		return netip.AddrFrom16(a.As16())
	}
	return a
}
