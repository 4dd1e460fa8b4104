package responder

import (
	"net/http"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/control"
)

// This file caches and rate-limits the DNS checks that blocked senders request for themselves.

const (
	checkCacheTTL       = 10 * time.Minute // how long the result of a check is cached
	failedCheckCacheTTL = time.Minute      // replaces checkCacheTTL if a DNSBL did not respond
)

// checkLimits limits the checks of the senders in a prefix. No prefix can use more than part of the next wider one's
// checks.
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

type senderCheck struct {
	sender    netip.Prefix
	domain    string
	startedAt time.Time
	done      bool
	result    control.SenderCheck
}

// CheckSender returns the result of the DNS checks for the sender in a link. It calls check unless it has a cached
// result for domain that is not older than blockedAt. If a rate limit is reached, it returns the cached result for
// another domain without the SPF fields, or else an error.
func (p *Page) CheckSender(
	t Token, domain string, blockedAt, now time.Time, check func() control.SenderCheck,
) (result control.SenderCheck, err error) {
	limiter := &p.checks
	if t.ForVisitor {
		limiter = &p.visitorChecks
	}

	c := &senderCheck{sender: t.Source, domain: domain, startedAt: now}
	cached, started := limiter.start(c, blockedAt)
	switch {
	case started:
		defer func() { limiter.finish(c, result) }()
		return check(), nil
	case cached == nil:
		return result, &control.Error{
			Status: http.StatusTooManyRequests,
			Text:   "too many sender checks",
			Hint:   "try again later",
		}
	}

	result = cached.result
	if domain != "" && domain != cached.domain {
		result.Domain = ""
		result.SPF = ""
	}
	return result, nil
}

// start records c as started, unless a cached result makes it unnecessary or a limit forbids it. It also returns the
// sender's last valid check, if any, whose result is immutable.
func (l *checkLimiter) start(c *senderCheck, blockedAt time.Time) (cached *senderCheck, started bool) {
	l.mu.Lock()
	defer l.mu.Unlock()

	now := c.startedAt
	l.checks = slices.DeleteFunc(l.checks, func(old *senderCheck) bool { return now.Sub(old.startedAt) >= Day })
	for _, old := range l.checks {
		if old.sender == c.sender && old.isCached(now) && !old.startedAt.Before(blockedAt) {
			cached = old
		}
	}

	isCacheHit := cached != nil && (c.domain == "" || c.domain == cached.domain)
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

func (l *checkLimiter) finish(c *senderCheck, result control.SenderCheck) {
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
