package responder

import (
	"net/http"
	"net/netip"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/control"
)

// checkLimiter caches and rate-limits the DNS checks that blocked senders request for themselves.
type checkLimiter struct {
	mu           sync.Mutex
	cache        map[netip.Prefix]cachedCheck
	startTimes   []time.Time // start times of the checks in the last 24 hours
	activeChecks int
}

type cachedCheck struct {
	checkedAt time.Time
	domain    string
	result    control.SenderCheck
}

const (
	checkCacheTTL       = 10 * time.Minute // how long the result of a sender's check is cached
	maxConcurrentChecks = 2
	maxChecksPerMinute  = 10
	maxChecksPerDay     = 300
)

// CheckSender returns the result of the DNS checks that a blocked sender requested for its own server. It uses a cached
// result if there is one, and otherwise calls check. It returns an error if a rate limit is reached.
func (p *Page) CheckSender(source netip.Prefix, domain string, now time.Time, check func() control.SenderCheck) (control.SenderCheck, error) {
	c := &p.checkLimiter
	if l, ok := c.tryStart(source, domain, now); ok {
		return l.result, nil
	} else if l.checkedAt.IsZero() {
		return l.result, &control.Error{Status: http.StatusTooManyRequests, Text: "too many sender checks in progress", Hint: "try again later"}
	}
	var result control.SenderCheck
	defer func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.activeChecks--
		c.cache[source] = cachedCheck{now, domain, result}
	}()
	result = check()
	return result, nil
}

// tryStart returns the cached check result for source and true, if there is one. Otherwise it returns false and, if the
// rate limits allow, counts a new check as started. If they do not, the returned checkedAt field is zero.
func (c *checkLimiter) tryStart(source netip.Prefix, domain string, now time.Time) (l cachedCheck, good bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for s, l := range c.cache {
		if now.Sub(l.checkedAt) >= checkCacheTTL {
			delete(c.cache, s)
		}
	}
	if l, ok := c.cache[source]; ok && (l.domain == domain || domain == "") {
		return l, true
	}
	for len(c.startTimes) > 0 && now.Sub(c.startTimes[0]) >= Day {
		c.startTimes = c.startTimes[1:]
	}
	n := len(c.startTimes)
	if c.activeChecks >= maxConcurrentChecks || n >= maxChecksPerDay || n >= maxChecksPerMinute && now.Sub(c.startTimes[n-maxChecksPerMinute]) < time.Minute {
		return l, false
	}
	if c.cache == nil {
		c.cache = map[netip.Prefix]cachedCheck{}
	}
	c.activeChecks++
	c.startTimes = append(c.startTimes, now)
	return cachedCheck{checkedAt: now}, false
}
