package dnslist

import (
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
	state          State
	reason, hint   string
	stateSince     time.Time
	nextCheckAt    time.Time // time of the list's next health check
	backoff        time.Duration
	lastCanaryAt   time.Time // time at which the list last answered correctly that a random address in 127/8 is not listed
	checkRunning   bool
	firstCheckDone chan struct{} // closed after the list's first health check
}

// zone is a List with its runtime state and query budget.
type zone struct {
	dnsbl.List
	engine *Engine

	canaryMu          sync.Mutex // serializes the test queries of isTrustworthy
	mu                sync.Mutex
	families          [2]familyState // state for IPv4 and for IPv6
	tokens            float64
	refilledAt        time.Time
	budgetDay         int64
	budgetUsed        [2]int // number of today's queries about IPv4 and about IPv6 addresses
	queriedCount      uint64
	listedCount       uint64
	allowlistedCount  uint64
	errorCount        uint64
	skippedCount      uint64
	consecutiveErrors int     // number of consecutive failed queries
	lastQueryFailed   [2]bool // whether the last IPv4 and the last IPv6 query failed
	latencyMillis     float64
	samples           [breakerWindow]breakerSample // ring buffer of recent answers; see recordSample
	sampleCount       int
	preAcceptUsage    preAcceptUsage
}

func familyIndex(a netip.Addr) int {
	if a.Is4() {
		return 0
	}
	return 1
}

// signalChecked wakes the queries that wait for the list's first health check, if that check has finished. The caller
// must hold the zone's lock.
func (f *familyState) signalChecked() {
	if f.state == Untested {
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

// parseAnswer interprets a DNS answer as either unlisted or a set of return codes in 127/8. A single error code or
// address outside 127/8 makes the whole answer an error.
func parseAnswer(l *dnsbl.List, ans resolve.Answer) queryResult {
	o := queryResult{ttl: ans.TTL, unlisted: ans.NXDomain || ans.NoData || len(ans.Records) == 0}
	if len(ans.Records) > maxCodesPerAnswer {
		return queryResult{
			reason: fmt.Sprintf("the list returned %d codes for one query", len(ans.Records)),
			hint:   "check whether your resolver rewrites DNS responses",
		}
	}
	for _, rr := range ans.Records {
		a, ok := resolve.RecordAddr(rr)
		if !ok || !a.Is4() {
			continue
		}
		if a.As4()[0] != 127 {
			return queryResult{
				reason: fmt.Sprintf("the list returned %s, which is outside 127.0.0.0/8", a),
				hint:   "check whether the list's domain has expired or is parked, and whether your resolver rewrites DNS responses",
			}
		}
		if reason, hint, bad := l.ErrorCode(a); bad {
			return queryResult{reason: reason, hint: hint}
		}
		// Use the record's own TTL, because the resolver raises the answer's TTL to at least a minute.
		o.ttl = min(o.ttl, time.Duration(rr.Header().Ttl)*time.Second)
		if !slices.Contains(o.codes, a) {
			o.codes = append(o.codes, a)
		}
	}
	slices.SortFunc(o.codes, netip.Addr.Compare)
	return o
}

var errOverBudget = errors.New("query rate limit or daily query budget exceeded")

// query queries the list for an address. It waits for the rate limiter until ctx is done. If fresh is true, it bypasses
// the cache.
func (z *zone) query(ctx context.Context, a netip.Addr, fresh bool) queryResult {
	wait, ok := z.reserveQuery(familyIndex(a), fresh)
	if !ok {
		return queryResult{err: &resolve.Error{Kind: resolve.Stopped, Err: errOverBudget}}
	}
	if wait > 0 && !task.Sleep(ctx, wait) {
		z.releaseQuery(familyIndex(a))
		return queryResult{err: &resolve.Error{Kind: resolve.Stopped, Err: errOverBudget}}
	}
	lookup := z.engine.opts.Resolver.Lookup
	if fresh {
		lookup = z.engine.opts.Resolver.Fresh
	}
	ans, err := lookup(ctx, dnsbl.QueryName(a, z.QuerySuffix()), dns.TypeA)
	z.mu.Lock()
	z.lastQueryFailed[familyIndex(a)] = err != nil
	z.mu.Unlock()
	if err != nil {
		var e *resolve.Error
		if !errors.As(err, &e) {
			e = &resolve.Error{Kind: resolve.Network}
		}
		return queryResult{err: e}
	}
	if ans.Cached && !fresh {
		z.releaseQuery(familyIndex(a)) // a cached answer uses no budget
	} else {
		z.mu.Lock()
		if ms := float64(ans.QueryDuration) / float64(time.Millisecond); z.latencyMillis == 0 {
			z.latencyMillis = ms
		} else {
			z.latencyMillis += (ms - z.latencyMillis) / 16
		}
		z.mu.Unlock()
	}
	return parseAnswer(&z.List, ans)
}

// reserveQuery takes one query from the daily budget and returns how long to wait for the rate limiter, a token bucket
// that holds two seconds' worth of queries. Health check queries are counted but never denied, because a list is not
// trusted without them.
func (z *zone) reserveQuery(fam int, test bool) (wait time.Duration, ok bool) {
	z.mu.Lock()
	defer z.mu.Unlock()
	now := z.engine.opts.Now()
	if day := now.Unix() / 86400; day != z.budgetDay {
		z.budgetDay = day
		z.budgetUsed = [2]int{}
	}
	if test {
		z.budgetUsed[fam]++
		return 0, true
	}
	if z.budgetUsed[0]+z.budgetUsed[1] >= z.DailyBudget || fam == 1 && z.budgetUsed[1] >= z.DailyBudget/ipv6BudgetDivisor {
		z.skippedCount++
		return 0, false
	}
	burst := max(1, 2*z.Rate)
	if z.refilledAt.IsZero() {
		z.tokens = burst
	} else if dt := now.Sub(z.refilledAt).Seconds(); dt > 0 {
		z.tokens = min(burst, z.tokens+dt*z.Rate)
	}
	z.refilledAt = now
	z.tokens--
	if z.tokens < 0 {
		wait = time.Duration(-z.tokens / z.Rate * float64(time.Second))
		if wait > z.engine.opts.Timeout {
			z.tokens++
			z.skippedCount++
			return 0, false
		}
	}
	z.budgetUsed[fam]++
	return wait, true
}

// releaseQuery gives an unused query back to the daily budget and the rate limiter.
func (z *zone) releaseQuery(fam int) {
	z.mu.Lock()
	defer z.mu.Unlock()
	z.tokens++
	if z.budgetUsed[fam] > 0 {
		z.budgetUsed[fam]--
	}
}

// suspend stops using the list for the given duration or, if duration is 0, for a time that doubles with each
// consecutive suspension. fam is 0 for IPv4, 1 for IPv6, or -1 for both.
func (z *zone) suspend(fam int, reason, hint string, duration time.Duration) {
	z.mu.Lock()
	now := z.engine.opts.Now()
	newlySuspended := false
	for i := range z.families {
		f := &z.families[i]
		if fam >= 0 && i != fam || f.state == Unsupported {
			continue
		}
		if f.state == Suspended && now.Before(f.nextCheckAt) {
			continue // a concurrent query already suspended the list
		}
		if f.state != Suspended {
			newlySuspended = true
			f.stateSince = now
		}
		f.backoff = min(maxBackoff, max(minBackoff, 2*f.backoff))
		if duration == 0 {
			f.nextCheckAt = now.Add(f.backoff)
		} else {
			f.nextCheckAt = now.Add(duration)
		}
		f.state = Suspended
		f.reason = reason
		f.hint = hint
		f.lastCanaryAt = time.Time{}
		f.signalChecked()
	}
	z.consecutiveErrors = 0
	z.sampleCount = 0
	z.mu.Unlock()
	if newlySuspended {
		z.engine.opts.Log.Warn("DNSBL suspended; its replies are ignored", "list", z.Name, "reason", reason, "hint", hint)
		z.engine.invalidateFindings() // the list's earlier answers may be wrong too
	}
}

// waitUntilUsable waits for the list's first health check and reports whether the list may be queried for an address
// family.
func (z *zone) waitUntilUsable(ctx context.Context, fam int) bool {
	f := &z.families[fam]
	select {
	case <-f.firstCheckDone:
	case <-ctx.Done():
		return false
	}
	z.mu.Lock()
	defer z.mu.Unlock()
	return f.state == OK
}
