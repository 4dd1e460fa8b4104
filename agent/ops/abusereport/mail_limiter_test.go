package abusereport

import (
	"fmt"
	"net/netip"
	"testing"
	"time"
)

// The owner of many networks cannot flood a victim by listing it as their abuse contact.
func TestMailLimiterLimitsMailsPerContact(t *testing.T) {
	limiter := NewMailLimiter(nil)
	now := time.Date(2026, 3, 2, 12, 0, 0, 0, time.UTC)

	got := 0
	for i := range 100 {
		to := []string{"victim@example.net", "Victim@Example.net"}[i%2]
		source := netip.MustParseAddr(fmt.Sprintf("198.18.%d.1", i))
		err := limiter.Reserve(SentMail{Source: source, To: to, Time: now})
		if err == nil {
			got++
		}
	}
	if got != MaxMailsPerContact {
		t.Errorf("the contact got %d mails, want %d", got, MaxMailsPerContact)
	}

	err := limiter.Reserve(SentMail{Source: netip.MustParseAddr("198.19.0.1"), To: "desk@example.net", Time: now})
	if err != nil {
		t.Errorf("Reserve for another contact = %v, want nil", err)
	}
}

// Records made while the clock was years ahead expire after a day, not after years.
func TestFutureTimestampsExpireWithinADay(t *testing.T) {
	now := time.Date(2026, 3, 2, 12, 0, 0, 0, time.UTC)
	ahead := now.AddDate(5, 0, 0)
	source := netip.MustParseAddr("198.18.0.1")

	t.Run("sent mail", func(t *testing.T) {
		limiter := NewMailLimiter(nil)
		limiter.Reserve(SentMail{Source: source, To: "desk@example.net", Time: ahead})
		saved, _ := limiter.Save()
		limiter = NewMailLimiter(saved)

		if limiter.Check(SentMail{Source: source, Time: now}) == nil {
			t.Error("Check on the same day = nil, want the earlier mail")
		}
		if err := limiter.Check(SentMail{Source: source, Time: now.Add(networkMailInterval)}); err != nil {
			t.Errorf("Check after a day = %v, want nil", err)
		}
	})

	t.Run("outbox", func(t *testing.T) {
		sent := 0
		service := serviceFunc(func() error {
			sent++
			return nil
		})
		outbox := NewOutbox(service, policyWithoutUnblocks(allowAll), nil)

		// With the wrong clock, one report is sent, a rate limit begins, and a second report is queued.
		outbox.Add(&IPReport{Source: source, SendAfter: ahead}, ahead)
		outbox.ProcessNext(t.Context(), ahead)
		outbox.state.RateLimitedUntil = ahead
		outbox.Add(&IPReport{Source: netip.MustParseAddr("198.18.0.2"), SendAfter: ahead}, ahead)

		// With the right clock, the first source offends every hour for a little more than a day.
		for hour := range 26 {
			at := now.Add(time.Duration(hour) * time.Hour)
			outbox.Add(&IPReport{Source: source, SendAfter: at}, at)
			outbox.ProcessNext(t.Context(), at)
		}

		if sent != 3 {
			t.Errorf("%d reports were sent, want 3: two about the first source and one about the second", sent)
		}
	})

	t.Run("cached contact", func(t *testing.T) {
		finder, err := NewContactFinder(noTXTRecords, "mxshield", RDAPBootstrapURL, nil)
		if err != nil {
			t.Fatal(err)
		}

		finder.addToCache(Network(source), "desk@example.net", ahead)
		if cached, ok := finder.lookupCache(source, now); ok {
			t.Errorf("lookupCache = %q, want no contact from years ahead", cached)
		}
	})
}
