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
	mu         sync.Mutex
	last       map[netip.Prefix]cachedCheck
	startTimes []time.Time // start times of the checks in the last 24 hours
	active     int
}

type cachedCheck struct {
	at     time.Time
	domain string
	result control.SenderCheck
}

const (
	checkCacheTTL       = 10 * time.Minute // how long a source is served its cached result
	maxConcurrentChecks = 2
	maxChecksPerMinute  = 10
	maxChecksPerDay     = 300
)

// CheckSender returns the cached result for source, or else calls check. It fails if a rate limit is reached.
func (p *Page) CheckSender(source netip.Prefix, domain string, now time.Time, check func() control.SenderCheck) (control.SenderCheck, error) {
	c := &p.checks
	if l, ok := c.tryStart(source, domain, now); ok {
		return l.result, nil
	} else if l.at.IsZero() {
		return l.result, &control.Error{Status: http.StatusTooManyRequests, Text: "too many senders are checked at the moment", Hint: "try again later"}
	}
	var result control.SenderCheck
	defer func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.active--
		c.last[source] = cachedCheck{now, domain, result}
	}()
	result = check()
	return result, nil
}

// tryStart returns the cached result and true if there is one. Otherwise it registers a new check, or returns a result
// with a zero time if a rate limit is reached.
func (c *checkLimiter) tryStart(source netip.Prefix, domain string, now time.Time) (l cachedCheck, good bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for s, l := range c.last {
		if now.Sub(l.at) >= checkCacheTTL {
			delete(c.last, s)
		}
	}
	if l, ok := c.last[source]; ok && (l.domain == domain || domain == "") {
		return l, true
	}
	for len(c.startTimes) > 0 && now.Sub(c.startTimes[0]) >= Day {
		c.startTimes = c.startTimes[1:]
	}
	n := len(c.startTimes)
	if c.active >= maxConcurrentChecks || n >= maxChecksPerDay || n >= maxChecksPerMinute && now.Sub(c.startTimes[n-maxChecksPerMinute]) < time.Minute {
		return l, false
	}
	if c.last == nil {
		c.last = map[netip.Prefix]cachedCheck{}
	}
	c.active++
	c.startTimes = append(c.startTimes, now)
	return cachedCheck{at: now}, false
}
