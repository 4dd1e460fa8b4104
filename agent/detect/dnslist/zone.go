package dnslist

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/agent/config/dnsbl"
	"github.com/mxshield/mxshield/agent/lib/resolve"
	"github.com/mxshield/mxshield/agent/lib/task"
)

const (
	minBackoff           = time.Minute // delay before a suspended list is retested; doubles up to maxBackoff
	maxBackoff           = time.Hour
	maxConsecutiveErrors = 5  // number of consecutive failed queries after which a list is suspended
	maxCodesPerAnswer    = 16 // maximum number of return codes in one answer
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

	backoff      time.Duration // doubles with each consecutive suspension
	lastCanaryAt time.Time     // time of the last correct answer to a canary query
	checkRunning bool

	// wildcardSince is when the list was found to list every address. It is zero after a passed health check.
	wildcardSince time.Time

	// checked is closed unless queries must wait for a health check: the first one, or one that was postponed.
	checked   chan struct{}
	postponed bool // a health check is due, but has not run, as for an idle list
	awaited   bool // a query waits for the postponed check
}

// A zone is one DNSBL or DNSWL with its runtime state. Its health is tracked separately for IPv4 and IPv6, and it is
// queried only in the state OK:
//
//	any state    -> OK            a health check passes
//	any state    -> Unsupported   a health check finds no IPv6 test entry
//	Untested, OK -> Suspended     a health check fails, queries fail, or the circuit breaker trips
type zone struct {
	dnsbl.List
	engine *Engine

	canaryMu sync.Mutex // serializes the test queries of ensureCanaryPassed

	needsRandomCheck atomic.Bool // see tripBreaker

	mu       sync.Mutex
	families [2]familyState // state for IPv4 and for IPv6

	tokens         float64 // content of the rate limiter's token bucket at refilledAt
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

// postpone makes queries wait for a health check that is due. The caller must hold the zone's lock.
func (f *familyState) postpone() {
	if !f.postponed {
		f.postponed = true
		f.checked = make(chan struct{})
	}
}

// signalChecked wakes the queries that wait for a health check, if the list has a result. The caller must hold the
// zone's lock.
func (f *familyState) signalChecked() {
	if f.State == Untested {
		return
	}

	f.postponed = false
	f.awaited = false
	select {
	case <-f.checked:
	default:
		close(f.checked)
	}
}

// queryResult is the result of one query, or the reason why there is none.
type queryResult struct {
	codes        []netip.Addr // return codes, sorted
	ttl          time.Duration
	unlisted     bool           // the list has answered that the address is not listed
	reason, hint string         // why the list is faulty, and advice for the operator; empty if the list works
	suspended    bool           // the list was skipped because it is suspended
	unsupported  bool           // the list was skipped because it does not support IPv6
	err          *resolve.Error // the DNS query failed or was not sent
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

// parseAnswer interprets a DNS answer as either unlisted or a set of return codes in 127/8, such as 127.0.0.2. A single
// error code or address outside 127/8 makes the whole answer an error.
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

		if reason, hint, isError := list.ErrorCode(a); isError {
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

var errOverBudget = &resolve.Error{
	Kind: resolve.Stopped,
	Err:  errors.New("query rate limit or daily query budget exceeded"),
}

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
	if kind == healthCheckQuery || ctx.Value(freshAnswersKey{}) != nil {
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
	z.latencyMillis += (millis - z.latencyMillis) / 16 // a new value has a weight of 1/16
}

// withBackoff makes suspend choose a duration that doubles with each consecutive suspension.
const withBackoff = 0

// suspend stops using the list until it passes a health check, which is due after duration. fam is ipv4, ipv6 or
// bothFamilies.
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

// waitUntilUsable waits for the list's first or postponed health check, and reports whether the list may be queried for
// an address family.
func (z *zone) waitUntilUsable(ctx context.Context, fam int) bool {
	z.mu.Lock()
	f := &z.families[fam]
	checked := f.checked
	if f.postponed {
		f.awaited = true
		z.engine.checkNeeded.Notify()
	}
	z.mu.Unlock()

	select {
	case <-checked:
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
