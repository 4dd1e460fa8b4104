package responder_test

import (
	"errors"
	"net/http"
	"net/netip"
	"testing"
	"time"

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
			t.Errorf("%s: %q, want %q", source, got, want)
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

// A client cannot cause unlimited DNSBL queries by reloading the page or by using many addresses.
func TestSenderChecksAreRateLimited(t *testing.T) {
	t.Parallel()
	page, now := newPageAgent(t).BlockedSenderPage, time.Now()
	checks := 0
	check := func(i int, at time.Time) error {
		_, err := page.CheckSender(netip.PrefixFrom(netip.AddrFrom4([4]byte{198, 18, byte(i >> 8), byte(i)}), 32), "", at, func() control.SenderCheck { checks++; return control.SenderCheck{Asked: true} })
		return err
	}
	for i := range 100 {
		err := check(i, now)
		var no *control.Error
		if i < 10 != (err == nil) || err != nil && (!errors.As(err, &no) || no.Status != http.StatusTooManyRequests) {
			t.Fatalf("check %d: %v", i, err)
		}
	}
	if err := check(1, now.Add(9*time.Minute)); err != nil || checks != 10 {
		t.Errorf("the cached result is not used: %v, %d checks", err, checks)
	}
	for i := range 2000 {
		_ = check(i, now.Add(time.Duration(i)*30*time.Second))
	}
	if checks != 300 {
		t.Errorf("%d checks in a day", checks)
	}
	if err := check(1, now.Add(24*time.Hour+time.Minute)); err != nil || checks != 301 {
		t.Errorf("the next day: %v", err)
	}
}
