package responder

import (
	"net/http"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/control"
)

// A blocked sender can open a web page that checks its DNSBL listings, reverse DNS and SPF record. Each check makes the
// agent send DNS queries on behalf of an untrusted client, so this file caches the results and limits the rate. One
// list of recent checks serves both purposes.
//
// The customers of a shared mail server all get the page for its address. The cache therefore holds only what depends
// on that address, and never the domain that a visitor has supplied.

const (
	checkCacheTTL       = 10 * time.Minute // how long the result of a check is cached
	failedCheckCacheTTL = time.Minute      // replaces checkCacheTTL if a DNSBL did not respond
)

// checkLimits limits the checks of all senders in a prefix, whose length is bits4 for IPv4 and bits6 for IPv6. A check
// must be within all limits. Each is well below that of the next wider prefix, so that a single sender or network
// cannot use up the checks of its neighbors.
var checkLimits = []struct{ bits4, bits6, concurrent, perMinute, perDay int }{
	{bits4: 32, bits6: 64, concurrent: 2, perMinute: 4, perDay: 20},
	{bits4: 24, bits6: 48, concurrent: 3, perMinute: 6, perDay: 40},
	{bits4: 16, bits6: 32, concurrent: 5, perMinute: 12, perDay: 120},
	{bits4: 0, bits6: 0, concurrent: 8, perMinute: 30, perDay: 300}, // all senders of both address families
}

// checkLimiter holds the checks of the last 24 hours, oldest first. The daily limit bounds their number.
type checkLimiter struct {
	mu     sync.Mutex
	checks []*senderCheck
}

// A senderCheck is one running or finished check.
type senderCheck struct {
	sender    netip.Prefix
	startedAt time.Time
	done      bool
	result    control.SenderCheck // without the domain and its SPF result
}

// CheckSender returns the result of the DNS checks for the sender that t names. It uses the first of these:
//
//   - a cached result that is not older than blockedAt, if there is no domain for an SPF check
//   - the result of calling check, if the rate limits allow that
//   - a cached result that is not older than blockedAt, which lacks the SPF check
//
// If there is none, it returns an error with status 429.
func (p *Page) CheckSender(
	t Token, domain string, blockedAt, now time.Time, check func() control.SenderCheck,
) (result control.SenderCheck, err error) {
	limiter := &p.checks
	if t.ForVisitor {
		limiter = &p.visitorChecks
	}

	c := &senderCheck{sender: t.Source, startedAt: now}
	cached, started := limiter.startUnlessCached(c, domain, blockedAt)
	if started {
		defer func() { limiter.finish(c, result) }() // deferred so that a panic does not leave the check running
		return check(), nil
	}
	if cached == nil {
		return result, &control.Error{
			Status: http.StatusTooManyRequests,
			Text:   "too many sender checks",
			Hint:   "try again later",
		}
	}
	return cached.result, nil
}

// startUnlessCached records c as started, unless a cached result makes it unnecessary or a limit forbids it. It also
// returns the sender's newest reusable check, or nil. That check has finished, so it can be read without the lock.
func (l *checkLimiter) startUnlessCached(
	c *senderCheck, domain string, blockedAt time.Time,
) (cached *senderCheck, started bool) {
	l.mu.Lock()
	defer l.mu.Unlock()

	now := c.startedAt
	l.checks = slices.DeleteFunc(l.checks, func(old *senderCheck) bool { return now.Sub(old.startedAt) >= Day })
	for _, old := range l.checks {
		if old.sender == c.sender && old.isCached(now) && !old.startedAt.Before(blockedAt) {
			cached = old
		}
	}

	isCacheHit := cached != nil && domain == ""
	if isCacheHit || l.isLimitedLocked(c.sender.Addr(), now) {
		return cached, false
	}
	l.checks = append(l.checks, c)
	return cached, true
}

// isCached reports whether the check has a result that is recent enough to be reused.
func (c *senderCheck) isCached(now time.Time) bool {
	ttl := checkCacheTTL
	if c.result.Incomplete {
		ttl = failedCheckCacheTTL
	}
	return c.done && now.Sub(c.startedAt) < ttl
}

// finish records the result of a check that was started.
func (l *checkLimiter) finish(c *senderCheck, result control.SenderCheck) {
	result.Domain = ""
	result.SPF = ""

	l.mu.Lock()
	defer l.mu.Unlock()
	c.done = true
	c.result = result
}

// isLimitedLocked reports whether another check of the address a would exceed one of checkLimits.
func (l *checkLimiter) isLimitedLocked(a netip.Addr, now time.Time) bool {
	for _, limit := range checkLimits {
		bits := limit.bits6
		if a.Is4() {
			bits = limit.bits4
		}
		prefix := netip.PrefixFrom(a, bits)

		var running, lastMinute, lastDay int
		for _, c := range l.checks {
			// Length 0 is a special case, because even a /0 contains no address of the other family.
			if bits > 0 && !prefix.Contains(c.sender.Addr()) {
				continue
			}
			lastDay++
			if now.Sub(c.startedAt) < time.Minute {
				lastMinute++
			}
			if !c.done {
				running++
			}
		}

		if running >= limit.concurrent || lastMinute >= limit.perMinute || lastDay >= limit.perDay {
			return true
		}
	}
	return false
}
