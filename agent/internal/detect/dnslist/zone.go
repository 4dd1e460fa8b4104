package dnslist

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/agent/internal/config/dnsbl"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
	"github.com/mxshield/mxshield/agent/internal/lib/task"
)

const (
	minBackoff           = time.Minute // delay before a suspended list is retested; doubles up to maxBackoff
	maxBackoff           = time.Hour
	maxConsecutiveErrors = 5  // number of consecutive failed queries after which a list is suspended
	maxCodesPerAnswer    = 16 // maximum number of return codes in one answer
	// ipv6BudgetDivisor limits queries about IPv6 addresses to half of a list's daily budget, because an attacker with
	// an IPv6 /32 could otherwise use up the budget with its many /64s.
	ipv6BudgetDivisor = 2
)

// State is the health of a list for one address family.
type State string

// Values of State.
const (
	Untested    State = "new"         // the list has not had a health check yet
	OK          State = "ok"          // the list passed its last health check
	Suspended   State = "suspended"   // the list is faulty and is not used until it passes a health check
	Unsupported State = "unsupported" // the list does not support IPv6
)

// familyState is the state of a list for IPv4 or IPv6.
type familyState struct {
	FamilyStatus

	backoff        time.Duration
	lastCanaryAt   time.Time // time of the last correct answer to a canary query
	checkRunning   bool
	firstCheckDone chan struct{} // closed after the list's first health check
}

// zone is a List with its runtime state and query budget.
type zone struct {
	dnsbl.List
	engine *Engine

	canaryMu sync.Mutex // serializes the test queries of isTrustworthy

	mu       sync.Mutex
	families [2]familyState // state for IPv4 and for IPv6

	tokens         float64
	refilledAt     time.Time
	usage          dailyUsage // all queries
	preAcceptUsage dailyUsage // the queries made before a connection is accepted

	queriedCount     uint64
	listedCount      uint64
	allowlistedCount uint64
	errorCount       uint64
	skippedCount     uint64

	consecutiveErrors int     // number of consecutive failed queries
	lastQueryFailed   [2]bool // whether the last IPv4 and the last IPv6 query failed
	latencyMillis     float64
	samples           [breakerWindow]breakerSample // ring buffer of recent answers; see recordSample
	sampleCount       int
}

// Address families index the arrays of a zone.
const (
	ipv4 = iota
	ipv6

	bothFamilies = -1 // for zone.suspend
)

func familyIndex(a netip.Addr) int {
	if a.Is4() {
		return ipv4
	}
	return ipv6
}

// A queryKind tells why a list is queried.
type queryKind int

const (
	ordinaryQuery    queryKind = iota
	healthCheckQuery           // bypasses the cache, and is never denied
)

// signalChecked wakes the queries that wait for the list's first health check, if that check has finished. The caller
// must hold the zone's lock.
func (f *familyState) signalChecked() {
	if f.State == Untested {
		return
	}
	select {
	case <-f.firstCheckDone:
	default:
		close(f.firstCheckDone)
	}
}

// queryResult is the result of one query, or the reason why there is none.
type queryResult struct {
	codes        []netip.Addr
	ttl          time.Duration
	unlisted     bool
	reason, hint string // why the list is faulty, and advice for the operator; empty if the list works
	suspended    bool   // the list was skipped because it is suspended
	unsupported  bool   // the list was skipped because it does not support IPv6
	err          *resolve.Error
}

// failure returns the reason why there is no usable answer, or "" if there is one.
func (r *queryResult) failure() string {
	if r.err != nil {
		return r.err.Redacted()
	}
	return r.reason
}

// findingTTL returns how long a Finding that depends on this result may be valid.
func (r *queryResult) findingTTL() time.Duration {
	switch {
	case r.suspended:
		return suspendedTTL
	case r.failure() != "":
		return queryFailedTTL
	}
	return r.ttl
}

// parseAnswer interprets a DNS answer as either unlisted or a set of return codes in 127/8. A single error code or
// address outside 127/8 makes the whole answer an error.
func parseAnswer(list *dnsbl.List, ans resolve.Answer) queryResult {
	if len(ans.Records) > maxCodesPerAnswer {
		return queryResult{
			reason: fmt.Sprintf("the list returned %d codes for one query", len(ans.Records)),
			hint:   "check whether your resolver rewrites DNS responses",
		}
	}

	result := queryResult{ttl: ans.TTL, unlisted: ans.NXDomain || ans.NoData || len(ans.Records) == 0}
	for _, rr := range ans.Records {
		a, ok := resolve.RecordAddr(rr)
		if !ok || !a.Is4() {
			continue
		}
		if a.As4()[0] != 127 {
			return queryResult{
				reason: fmt.Sprintf("the list returned %s, which is outside 127.0.0.0/8", a),
				hint: "check whether the list's domain has expired or is parked, " +
					"and whether your resolver rewrites DNS responses",
			}
		}

		if reason, hint, bad := list.ErrorCode(a); bad {
			return queryResult{reason: reason, hint: hint}
		}

		// Use the record's own TTL, because the resolver raises the answer's TTL to at least a minute.
		result.ttl = min(result.ttl, time.Duration(rr.Header().Ttl)*time.Second)
		if !slices.Contains(result.codes, a) {
			result.codes = append(result.codes, a)
		}
	}
	slices.SortFunc(result.codes, netip.Addr.Compare)
	return result
}

var errOverBudget = &resolve.Error{Kind: resolve.Stopped, Err: errors.New("query rate limit or daily query budget exceeded")}

// query queries the list for an address. It waits for the rate limiter until ctx is done.
func (z *zone) query(ctx context.Context, a netip.Addr, kind queryKind) queryResult {
	fam := familyIndex(a)
	wait, ok := z.reserveQuery(fam, kind)
	if !ok {
		return queryResult{err: errOverBudget}
	}
	if wait > 0 && !task.Sleep(ctx, wait) {
		z.releaseQuery(fam)
		return queryResult{err: errOverBudget}
	}

	lookup := z.engine.opts.Resolver.Lookup
	if kind == healthCheckQuery {
		lookup = z.engine.opts.Resolver.Fresh
	}
	ans, err := lookup(ctx, dnsbl.QueryName(a, z.QuerySuffix()), dns.TypeA)
	z.mu.Lock()
	z.lastQueryFailed[fam] = err != nil
	z.mu.Unlock()
	if err != nil {
		lookupErr, ok := errors.AsType[*resolve.Error](err)
		if !ok {
			lookupErr = &resolve.Error{Kind: resolve.Network}
		}
		return queryResult{err: lookupErr}
	}

	if ans.Cached && kind == ordinaryQuery {
		z.releaseQuery(fam) // a cached answer uses no budget
	} else {
		z.recordLatency(ans.QueryDuration)
	}
	return parseAnswer(&z.List, ans)
}

// recordLatency adds a response time to the moving average.
func (z *zone) recordLatency(d time.Duration) {
	z.mu.Lock()
	defer z.mu.Unlock()

	millis := float64(d) / float64(time.Millisecond)
	if z.latencyMillis == 0 {
		z.latencyMillis = millis
	}
	z.latencyMillis += (millis - z.latencyMillis) / 16
}

// A dailyUsage counts the queries that were sent to one list on one day. It is guarded by zone.mu.
type dailyUsage struct {
	day  int64  // UTC day of the counts, in days since 1970
	used [2]int // number of queries about IPv4 and about IPv6 addresses
}

// advanceDay resets the counts if now is on another day.
func (u *dailyUsage) advanceDay(now time.Time) {
	if day := unixDay(now); day != u.day {
		*u = dailyUsage{day: day}
	}
}

// unixDay returns the UTC day of t, in days since 1970.
func unixDay(t time.Time) int64 { return t.Unix() / (24 * 60 * 60) }

// isExhausted reports whether a daily budget allows no more queries about an address family.
func (u *dailyUsage) isExhausted(fam, budget int) bool {
	if fam == ipv6 && u.used[ipv6] >= budget/ipv6BudgetDivisor {
		return true
	}
	return u.used[ipv4]+u.used[ipv6] >= budget
}

// budgetLeftLocked returns the number of queries that remain of today's budget.
func (z *zone) budgetLeftLocked(now time.Time) int {
	if z.usage.day != unixDay(now) {
		return z.DailyBudget
	}
	return max(0, z.DailyBudget-z.usage.used[ipv4]-z.usage.used[ipv6])
}

// burst returns the size of the rate limiter's token bucket: two seconds' worth of queries.
func (z *zone) burst() float64 { return max(1, 2*z.Rate) }

// tokensLocked returns the content of the token bucket at the given time. It is negative while queries wait.
func (z *zone) tokensLocked(now time.Time) float64 {
	if z.refilledAt.IsZero() {
		return z.burst()
	}
	elapsed := max(0, now.Sub(z.refilledAt).Seconds())
	return min(z.burst(), z.tokens+elapsed*z.Rate)
}

// reserveQuery takes one query from the daily budget and returns how long to wait for the rate limiter. Health check
// queries are counted but never denied, because a list is not trusted without them.
func (z *zone) reserveQuery(fam int, kind queryKind) (wait time.Duration, ok bool) {
	z.mu.Lock()
	defer z.mu.Unlock()

	now := z.engine.opts.Now()
	z.usage.advanceDay(now)

	if kind == healthCheckQuery {
		z.usage.used[fam]++
		return 0, true
	}
	if z.usage.isExhausted(fam, z.DailyBudget) {
		z.skippedCount++
		return 0, false
	}

	z.tokens = z.tokensLocked(now) - 1
	z.refilledAt = now
	if z.tokens < 0 {
		wait = time.Duration(-z.tokens / z.Rate * float64(time.Second))
		if wait > z.engine.opts.Timeout {
			z.tokens++
			z.skippedCount++
			return 0, false
		}
	}

	z.usage.used[fam]++
	return wait, true
}

// releaseQuery gives an unused query back to the daily budget and the rate limiter.
func (z *zone) releaseQuery(fam int) {
	z.mu.Lock()
	defer z.mu.Unlock()
	z.tokens++
	z.usage.used[fam] = max(0, z.usage.used[fam]-1)
}

// suspend stops using the list for the given duration or, if duration is 0, for a time that doubles with each
// consecutive suspension. fam is ipv4, ipv6 or bothFamilies.
func (z *zone) suspend(fam int, reason, hint string, duration time.Duration) {
	z.mu.Lock()

	now := z.engine.opts.Now()
	newlySuspended := false
	for i := range z.families {
		f := &z.families[i]
		isAffected := fam == bothFamilies || fam == i
		if !isAffected || f.State == Unsupported {
			continue
		}
		if f.State == Suspended && now.Before(f.NextHealthCheck) {
			continue // a concurrent query already suspended the list
		}

		if f.State != Suspended {
			newlySuspended = true
			f.Since = now
		}
		f.backoff = min(maxBackoff, max(minBackoff, 2*f.backoff))
		f.NextHealthCheck = now.Add(cmp.Or(duration, f.backoff))
		f.State = Suspended
		f.Reason = reason
		f.Hint = hint
		f.lastCanaryAt = time.Time{}
		f.signalChecked()
	}
	z.consecutiveErrors = 0
	z.sampleCount = 0
	z.mu.Unlock()

	if newlySuspended {
		z.engine.opts.Log.Warn("DNSBL suspended; its replies are ignored",
			"list", z.Name, "reason", reason, "hint", hint)
		z.engine.invalidateFindings() // the list's earlier answers may be wrong too
	}
}

// waitUntilUsable waits for the list's first health check and reports whether the list may be queried for an address
// family.
func (z *zone) waitUntilUsable(ctx context.Context, fam int) bool {
	select {
	case <-z.families[fam].firstCheckDone:
		return z.state(fam) == OK
	case <-ctx.Done():
		return false
	}
}

func (z *zone) state(fam int) State {
	z.mu.Lock()
	defer z.mu.Unlock()
	return z.families[fam].State
}
