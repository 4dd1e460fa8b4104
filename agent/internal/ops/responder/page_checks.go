package responder

import (
	"net/http"
	"net/netip"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/control"
)

// checks bounds how often blocked senders may have the DNS asked about themselves.
type checks struct {
	mu     sync.Mutex
	last   map[netip.Prefix]lastCheck
	begun  []time.Time // of the last day
	active int
}

type lastCheck struct {
	at     time.Time
	domain string
	says   control.SenderCheck
}

const (
	checkAgain      = 10 * time.Minute // until then a source reads the last result
	checksAtOnce    = 2
	checksPerMinute = 10
	checksPerDay    = 300
)

// Check calls check, unless the last result is still good or too many have been made.
func (p *Page) Check(source netip.Prefix, domain string, now time.Time, check func() control.SenderCheck) (control.SenderCheck, error) {
	c := &p.checks
	if l, ok := c.begin(source, domain, now); ok {
		return l.says, nil
	} else if l.at.IsZero() {
		return l.says, &control.Error{Status: http.StatusTooManyRequests, Text: "too many senders are checked at the moment", Hint: "try again later"}
	}
	var says control.SenderCheck
	defer func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.active--
		c.last[source] = lastCheck{now, domain, says}
	}()
	says = check()
	return says, nil
}

// begin returns the last result if it is good. Else it notes that a check begins, or returns a zero time if none may.
func (c *checks) begin(source netip.Prefix, domain string, now time.Time) (l lastCheck, good bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for s, l := range c.last {
		if now.Sub(l.at) >= checkAgain {
			delete(c.last, s)
		}
	}
	if l, ok := c.last[source]; ok && (l.domain == domain || domain == "") {
		return l, true
	}
	for len(c.begun) > 0 && now.Sub(c.begun[0]) >= Day {
		c.begun = c.begun[1:]
	}
	n := len(c.begun)
	if c.active >= checksAtOnce || n >= checksPerDay || n >= checksPerMinute && now.Sub(c.begun[n-checksPerMinute]) < time.Minute {
		return l, false
	}
	if c.last == nil {
		c.last = map[netip.Prefix]lastCheck{}
	}
	c.active++
	c.begun = append(c.begun, now)
	return lastCheck{at: now}, false
}
