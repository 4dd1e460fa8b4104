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
	{32, 64, 2, 4, 20},
	{24, 48, 3, 6, 40},
	{16, 32, 5, 12, 120},
	{0, 0, 8, 30, 300}, // all senders of both address families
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
func (p *Page) CheckSender(t Token, domain string, blockedAt, now time.Time, check func() control.SenderCheck) (result control.SenderCheck, err error) {
	l := &p.checks
	if t.ForVisitor {
		l = &p.visitorChecks
	}
	c := &senderCheck{sender: t.Source, domain: domain, startedAt: now}
	cached, started := l.start(c, blockedAt)
	switch {
	case started:
		defer func() { l.finish(c, &result) }()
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
	l.checks = slices.DeleteFunc(l.checks, func(o *senderCheck) bool { return c.startedAt.Sub(o.startedAt) >= Day })
	for _, o := range l.checks {
		ttl := checkCacheTTL
		if o.result.Incomplete {
			ttl = failedCheckCacheTTL
		}
		if o.done && o.sender == c.sender && c.startedAt.Sub(o.startedAt) < ttl && !o.startedAt.Before(blockedAt) {
			cached = o
		}
	}
	if cached != nil && (c.domain == "" || c.domain == cached.domain) || l.isLimitedLocked(c.sender.Addr(), c.startedAt) {
		return cached, false
	}
	l.checks = append(l.checks, c)
	return cached, true
}

func (l *checkLimiter) finish(c *senderCheck, result *control.SenderCheck) {
	l.mu.Lock()
	defer l.mu.Unlock()
	c.done, c.result = true, *result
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
		for _, o := range l.checks {
			if bits > 0 && !prefix.Contains(o.sender.Addr()) {
				continue
			}
			lastDay++
			if now.Sub(o.startedAt) < time.Minute {
				lastMinute++
			}
			if !o.done {
				running++
			}
		}
		if running >= limit.concurrent || lastMinute >= limit.perMinute || lastDay >= limit.perDay {
			return true
		}
	}
	return false
}
