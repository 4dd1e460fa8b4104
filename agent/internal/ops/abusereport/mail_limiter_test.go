package abusereport

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"testing"
	"time"
)

// The owner of many networks cannot flood a victim by listing it as their abuse contact.
func TestMailLimiterLimitsMailsPerContact(t *testing.T) {
	d := NewMailLimiter(nil)
	now := time.Date(2026, 3, 2, 12, 0, 0, 0, time.UTC)
	got := 0
	for i := range 100 {
		to := []string{"victim@example.net", "Victim@Example.net"}[i%2]
		if d.Reserve(SentMail{Source: netip.MustParseAddr(fmt.Sprintf("198.18.%d.1", i)), To: to, Time: now}) == nil {
			got++
		}
	}
	if got != MaxMailsPerContact {
		t.Errorf("the contact got %d mails", got)
	}
	if f := d.Reserve(SentMail{Source: netip.MustParseAddr("198.19.0.1"), To: "desk@example.net", Time: now}); f != nil {
		t.Errorf("a mail to another contact was denied: %+v", f)
	}
}

// Records made while the clock was years ahead expire after a day, not after years.
func TestFutureTimestampsExpireWithinADay(t *testing.T) {
	now := time.Date(2026, 3, 2, 12, 0, 0, 0, time.UTC)
	ahead := now.AddDate(5, 0, 0)
	source := netip.MustParseAddr("198.18.0.1")
	d := NewMailLimiter(nil)
	d.Reserve(SentMail{Source: source, To: "desk@example.net", Time: ahead})
	saved, _ := d.Save()
	d = NewMailLimiter(saved)
	if d.Check(SentMail{Source: source, Time: now}) == nil {
		t.Error("a second mail about the network was allowed")
	}
	if f := d.Check(SentMail{Source: source, Time: now.Add(networkMailInterval)}); f != nil {
		t.Errorf("the limit still applies after a day: %+v", f)
	}

	sent := 0
	o := NewOutbox(serviceFunc(func() error {
		sent++
		return nil
	}), policyWithoutUnblocks(allowAll), nil)
	o.Add(&IPReport{Source: source, SendAfter: ahead}, ahead)
	o.ProcessNext(t.Context(), ahead)
	o.state.RateLimitedUntil = ahead
	o.Add(&IPReport{Source: netip.MustParseAddr("198.18.0.2"), SendAfter: ahead}, ahead)
	for h := range 26 {
		at := now.Add(time.Duration(h) * time.Hour)
		o.Add(&IPReport{Source: source, SendAfter: at}, at)
		o.ProcessNext(t.Context(), at)
	}
	if sent != 3 {
		t.Errorf("%d reports were sent, want 3", sent)
	}

	c, err := NewContactFinder(func(context.Context, string) ([]string, error) { return nil, errors.New("no answer") }, "mxshield", RDAPBootstrapURL, nil)
	if err != nil {
		t.Fatal(err)
	}
	c.addToCache(Network(source), cachedContact{"desk@example.net", ahead}, ahead)
	if k, ok := c.lookupCache(source, now); ok {
		t.Errorf("a contact is cached for years: %+v", k)
	}
}
