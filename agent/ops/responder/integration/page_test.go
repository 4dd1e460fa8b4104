package integration_test

import (
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/ops/responder"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

// newPageAgent returns an agent that has a page for blocked senders and no cluster.
func newPageAgent(t *testing.T) *agenttest.Agent {
	t.Helper()
	page := agenttest.Config(func(c *config.Config) { c.BlockedPage = "https://mx.example.org/blocked/" })
	return agenttest.New(t, page)
}

// granted is the result of ReserveDelist if no limit applies.
const granted control.DelistDenial = ""

func wantReserveDelist(t *testing.T, agent *agenttest.Agent, source string, at time.Time, want control.DelistDenial) {
	t.Helper()
	if got := agent.BlockedSenderPage.ReserveDelist(netip.MustParsePrefix(source), at); got != want {
		t.Errorf("ReserveDelist(%s, %s) = %q, want %q", source, at, got, want)
	}
}

// Ten sources a day may unblock themselves, and each /24 or /48 once a month.
func TestSelfUnblockLimitsSurviveRestart(t *testing.T) {
	t.Parallel()
	agent := newPageAgent(t)
	now := time.Now()

	// Ten networks use up the daily limit.
	for i := range responder.MaxDelistsPerDay {
		source := fmt.Sprintf("198.18.%d.1/32", i)
		wantReserveDelist(t, agent, source, now.Add(time.Duration(i)*time.Minute), granted)
	}
	const neighborOfFirst = "198.18.0.200/32"
	wantReserveDelist(t, agent, "198.18.99.1/32", now.Add(time.Hour), control.StaysToday)
	wantReserveDelist(t, agent, neighborOfFirst, now.Add(time.Hour), control.StaysMonth)

	// On the next day, only the monthly limit applies.
	agent.Commit(t)
	agent = agent.Restart(t)
	tomorrow := now.Add(responder.Day + time.Hour)
	wantReserveDelist(t, agent, "2001:db8:1:2::/64", tomorrow, granted)
	wantReserveDelist(t, agent, "2001:db8:1:3::/64", tomorrow, control.StaysMonth)

	nextMonth := now.Add(responder.MinDelistInterval)
	wantReserveDelist(t, agent, neighborOfFirst, nextMonth.Add(-time.Minute), control.StaysMonth)
	wantReserveDelist(t, agent, neighborOfFirst, nextMonth, granted)
}

// rejectMessageLink is the value of forVisitor for a link in a reject message. Links for visitors have separate limits.
const rejectMessageLink = false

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
		c.t.Fatalf("CheckSender(%s, %q) = %+v, want a result for that address and no other domain",
			addr, domain, result)
	}
	return true
}

// One party requests 1,000 checks for different domains, from one address or many. It gets only the daily share of the
// narrowest prefix that contains all its addresses, and other senders still get a check.
func TestOneVisitorCannotUseUpSenderChecks(t *testing.T) {
	t.Parallel()

	// These are the daily limits for an address or /64, a /24 or /48, a /16 or /32, and all senders.
	const perSender, perNetwork, perProvider, total = 20, 40, 120, 300

	for name, tt := range map[string]struct {
		addr       func(i int) string // the address of request i
		forVisitor bool
		wantRuns   int
		other      string // a sender that is not affected
	}{
		"one address": {
			addr:     func(int) string { return "198.18.0.1" },
			wantRuns: perSender,
			other:    "198.18.0.2",
		},
		"a /24": {
			addr:     func(i int) string { return fmt.Sprintf("198.18.0.%d", i%256) },
			wantRuns: perNetwork,
			other:    "198.18.1.1",
		},
		"a /64": {
			addr:     func(i int) string { return fmt.Sprintf("2001:db8:1:2::%x", i) },
			wantRuns: perSender,
			other:    "2001:db8:1:3::1",
		},
		"a /48": {
			addr:     func(i int) string { return fmt.Sprintf("2001:db8:1:%x::1", i) },
			wantRuns: perNetwork,
			other:    "2001:db8:2::1",
		},
		"a /32": {
			addr:     func(i int) string { return fmt.Sprintf("2001:db8:%x::1", i) },
			wantRuns: perProvider,
			other:    "198.18.0.1",
		},
		"forged links": {
			addr:       func(i int) string { return fmt.Sprintf("10.%d.%d.1", i%256, i/256) },
			forVisitor: true,
			wantRuns:   total,
			other:      "10.0.0.1",
		},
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
		if !c.check(tt.other, "", rejectMessageLink, now) {
			t.Errorf("%s: no check for %s, want one", name, tt.other)
		}
		if !c.check(tt.addr(0), "", tt.forVisitor, now.Add(responder.Day)) {
			t.Errorf("%s: no check on the next day, want one", name)
		}
	}
}

// The customers of a shared server all get the page for its address. None may learn the domain of another, not even by
// guessing it.
func TestSenderCheckRevealsNoDomainOfOtherVisitor(t *testing.T) {
	t.Parallel()
	page := newPageAgent(t).BlockedSenderPage
	token := responder.Token{Source: netip.MustParsePrefix("198.18.0.1/32")}
	now := time.Now()

	withoutDomain := control.SenderCheck{Name: "shared.example"}
	withDomain := control.SenderCheck{Name: "shared.example", Domain: "clinic.example", SPF: "pass"}
	visit := func(domain string, want control.SenderCheck) {
		t.Helper()
		got, err := page.CheckSender(token, domain, time.Time{}, now, func() control.SenderCheck { return withDomain })
		if err != nil {
			t.Fatalf("CheckSender(%q): %v", domain, err)
		}
		if diff := cmp.Diff(want, got, cmpopts.EquateComparable(netip.Addr{})); diff != "" {
			t.Errorf("CheckSender(%q) mismatch (-want +got):\n%s", domain, diff)
		}
	}

	const checksPerMinute = 4
	for range checksPerMinute {
		visit("clinic.example", withDomain)
		visit("", withoutDomain)
	}

	// Only cached results remain, which are the same for a right and a wrong guess.
	visit("clinic.example", withoutDomain)
	visit("florist.example", withoutDomain)
}

// startSlowCheck starts a check for a sender that does not end before the test does. It reports whether the check runs.
func startSlowCheck(t *testing.T, page *responder.Page, source string, now time.Time) bool {
	token := responder.Token{Source: netip.MustParsePrefix(source)}
	runs := make(chan bool, 1)
	slowCheck := func() control.SenderCheck {
		runs <- true
		<-t.Context().Done()
		return control.SenderCheck{}
	}

	go func() {
		_, _ = page.CheckSender(token, "", time.Time{}, now, slowCheck)
		runs <- false // is received only if slowCheck was not called
	}()
	return <-runs
}

// A sender can run only two checks at a time, which leaves room for others in its network.
func TestSlowSenderChecksDoNotHoldUpOthers(t *testing.T) {
	t.Parallel()
	page := newPageAgent(t).BlockedSenderPage
	now := time.Now()

	for i, want := range []bool{true, true, false} {
		if got := startSlowCheck(t, page, "198.18.0.1/32", now); got != want {
			t.Errorf("concurrent check %d of one sender runs: %t, want %t", i+1, got, want)
		}
	}

	c := checkCounter{t: t, page: page}
	if !c.check("198.18.0.2", "", rejectMessageLink, now) {
		t.Error("no check for another sender, want one")
	}
}

// A sender requests two checks. A result is cached for ten minutes, or for one if it is incomplete.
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
		check := func() control.SenderCheck {
			runs++
			return control.SenderCheck{Incomplete: tt.incomplete}
		}

		_, _ = page.CheckSender(token, "", tt.blockedAt, now, check)
		_, _ = page.CheckSender(token, "", tt.blockedAt, now.Add(tt.after), check)

		if runs != tt.wantRuns {
			t.Errorf("%s: %d checks, want %d", name, runs, tt.wantRuns)
		}
	}
}
