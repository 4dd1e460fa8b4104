package responder_test

import (
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/internal/ops/responder"
)

// newPageAgent returns an agent that has a page for blocked senders and no cluster.
func newPageAgent(t *testing.T) *agenttest.Agent {
	t.Helper()
	page := agenttest.Config(func(c *config.Config) { c.BlockedPage = "https://mx.example.org/blocked/" })
	return agenttest.New(t, page)
}

// Ten sources a day may unblock themselves, and each network once a month.
func TestSelfUnblockLimitsSurviveRestart(t *testing.T) {
	t.Parallel()
	agent := newPageAgent(t)
	now := time.Now()
	try := func(source string, at time.Time, want control.DelistDenial) {
		t.Helper()
		if got := agent.BlockedSenderPage.ReserveDelist(netip.MustParsePrefix(source), at); got != want {
			t.Errorf("ReserveDelist(%s, %s) = %q, want %q", source, at, got, want)
		}
	}

	for i := range responder.MaxDelistsPerDay {
		a := netip.AddrFrom4([4]byte{198, 18, byte(i), 1})
		try(a.String()+"/32", now.Add(time.Duration(i)*time.Minute), "")
	}
	try("198.18.99.1/32", now.Add(time.Hour), control.StaysToday)
	try("198.18.0.200/32", now.Add(time.Hour), control.StaysMonth)

	agent.Commit(t)
	agent = agent.Restart(t)
	try("2001:db8:1:2::/64", now.Add(responder.Day+time.Hour), "")
	try("2001:db8:1:3::/64", now.Add(responder.Day+time.Hour), control.StaysMonth)
	try("198.18.0.200/32", now.Add(responder.MinDelistInterval-time.Minute), control.StaysMonth)
	try("198.18.0.200/32", now.Add(responder.MinDelistInterval), "")
}

// checkCounter requests sender checks and counts those that run.
type checkCounter struct {
	t    *testing.T
	page *responder.Page
	runs int
}

// check reports whether there is a result for the address, which may be a cached one.
func (c *checkCounter) check(addr, domain string, forVisitor bool, at time.Time) bool {
	c.t.Helper()
	token := responder.Token{Source: block.SourceOf(netip.MustParseAddr(addr), 128), ForVisitor: forVisitor}
	result, err := c.page.CheckSender(token, domain, time.Time{}, at, func() control.SenderCheck {
		c.runs++
		return control.SenderCheck{Name: addr, Domain: domain}
	})
	if apiErr, ok := errors.AsType[*control.Error](err); ok && apiErr.Status == http.StatusTooManyRequests {
		return false
	}
	if err != nil {
		c.t.Fatalf("CheckSender(%s, %q): %v", addr, domain, err)
	}

	isForOtherDomain := result.Domain != "" && result.Domain != domain
	if result.Name != addr || isForOtherDomain {
		c.t.Fatalf("CheckSender(%s, %q) = %+v, want a result for that address and no other domain", addr, domain, result)
	}
	return true
}

func TestOneVisitorCannotUseUpSenderChecks(t *testing.T) {
	t.Parallel()
	numbered := func(format string) func(int) string {
		return func(i int) string { return fmt.Sprintf(format, i) }
	}

	for name, tt := range map[string]struct {
		addr       func(i int) string
		forVisitor bool
		wantRuns   int
		other      string
	}{
		"one address":  {func(int) string { return "198.18.0.1" }, false, 20, "198.18.0.2"},
		"a /24":        {func(i int) string { return fmt.Sprint("198.18.0.", i%256) }, false, 40, "198.18.1.1"},
		"a /64":        {numbered("2001:db8:1:2::%x"), false, 20, "2001:db8:1:3::1"},
		"a /48":        {numbered("2001:db8:1:%x::1"), false, 40, "2001:db8:2::1"},
		"a /32":        {numbered("2001:db8:%x::1"), false, 120, "198.18.0.1"},
		"forged links": {func(i int) string { return fmt.Sprintf("10.%d.%d.1", i%256, i/256) }, true, 300, "10.0.0.1"},
	} {
		c := checkCounter{t: t, page: newPageAgent(t).BlockedSenderPage}

		now := time.Now()
		for i := range 1000 {
			now = now.Add(time.Second)
			c.check(tt.addr(i), fmt.Sprintf("d%d.example", i), tt.forVisitor, now)
		}

		if c.runs != tt.wantRuns {
			t.Errorf("%s: %d checks, want %d", name, c.runs, tt.wantRuns)
		}
		if !c.check(tt.other, "", false, now) {
			t.Errorf("%s: no check for %s", name, tt.other)
		}
		if !c.check(tt.addr(0), "", tt.forVisitor, now.Add(responder.Day)) {
			t.Errorf("%s: no check on the next day", name)
		}
	}
}

func TestSlowSenderChecksDoNotHoldUpOthers(t *testing.T) {
	t.Parallel()
	c := checkCounter{t: t, page: newPageAgent(t).BlockedSenderPage}
	now := time.Now()
	token := responder.Token{Source: netip.MustParsePrefix("198.18.0.1/32")}

	running := 0
	var start func() control.SenderCheck
	next := func() error {
		_, err := c.page.CheckSender(token, "", time.Time{}, now, start)

		return err
	}
	start = func() control.SenderCheck { // starts the next check before this one ends
		running++
		if next() != nil && !c.check("198.18.0.2", "", false, now) {
			t.Error("no check for another sender")
		}
		return control.SenderCheck{}
	}

	if err := next(); err != nil {
		t.Errorf("CheckSender: %v", err)
	}
	if running != 2 {
		t.Errorf("%d checks ran concurrently, want 2", running)
	}
}

func TestSenderCheckCacheExpires(t *testing.T) {
	t.Parallel()
	now := time.Now()
	token := responder.Token{Source: netip.MustParsePrefix("198.18.0.1/32")}

	for name, tt := range map[string]struct {
		incomplete bool
		after      time.Duration
		blockedAt  time.Time
		wantRuns   int
	}{
		"recent":        {after: 9 * time.Minute, wantRuns: 1},
		"old":           {after: 10 * time.Minute, wantRuns: 2},
		"failed":        {incomplete: true, after: time.Minute, wantRuns: 2},
		"blocked again": {after: time.Minute, blockedAt: now.Add(time.Second), wantRuns: 2},
	} {
		page := newPageAgent(t).BlockedSenderPage
		runs := 0
		for _, at := range []time.Time{now, now.Add(tt.after)} {
			_, _ = page.CheckSender(token, "", tt.blockedAt, at, func() control.SenderCheck {
				runs++
				return control.SenderCheck{Incomplete: tt.incomplete}
			})
		}
		if runs != tt.wantRuns {
			t.Errorf("%s: %d checks, want %d", name, runs, tt.wantRuns)
		}
	}
}
