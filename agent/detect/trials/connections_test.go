package trials

import (
	"net/netip"
	"testing"
	"time"
)

func TestOfferIsRenewedOnlyWhenUsedUp(t *testing.T) {
	c := clientAfter(t, user, basePause)
	limit := c.sendSYN(imap).Count

	c.connect(imap)
	c.disconnect()
	check(t, "offered connections after one was taken", c.offered(), limit-1)

	for range limit - 1 {
		c.connect(imap)
	}
	check(t, "offered connections after all were taken and one has ended", c.offered(), 1)
}

func TestClientAtItsConnectionLimit(t *testing.T) {
	c := clientAfter(t, unknown, basePause)
	limit := c.sendSYN(smtp).Count
	for range limit {
		c.connect(smtp)
	}

	if o := c.sendSYN(smtp); o.Count != 0 || o.Duration >= offerTime {
		t.Errorf("another attempt got %+v, want no connection and a short wait", o)
	}

	c.admit(c.granted()[0], true)
	check(t, "granted connections after one was reported twice", len(c.granted()), limit)
}

func TestAddressKeepsGettingOffersAtAddressLimit(t *testing.T) {
	s := New(1)
	b := blockOf(netip.MustParsePrefix("2001:db8::/64"))
	first := b.Client.Addr()
	limit := s.sendSYN(b, first, firstTrial)

	from := first
	for range maxOfferedAddrs {
		from = from.Next()
		s.sendSYN(b, from, firstTrial)
	}
	for range limit {
		s.Release(b.Client, s.connect(b, firstTrial), firstTrial)
	}

	if s.sendSYN(b, first, firstTrial) == 0 {
		t.Error("the first address got no offer after its connections had ended, want one")
	}
}

// The filter reports no attempts during the wait, which must therefore not delay a daily trial.
func TestWaitAfterEarlyAttempt(t *testing.T) {
	c := inTrial(t, officeWithMail)
	c.offend(times(100, guess())...)
	usual := c.sendSYN(imap).Duration
	if usual <= time.Second || usual > basePause {
		t.Fatalf("the wait in a long pause is %v, want over a second and at most %v", usual, basePause)
	}

	c.waitUntil(t0.Add(firstDailyDelay - time.Second))
	check(t, "wait a second before the daily trial", c.sendSYN(smtp).Duration, time.Second)

	// In a replay, the port is unknown, and a wait applies to all ports.
	replayed := c.newConnection(imap)
	replayed.Port = 0

	c.wait(time.Second)
	check(t, "wait for IMAP when the daily trial is due", c.sendSYN(imap).Duration, usual)

	c.connect(smtp)
	if got := c.admit(replayed, false).Duration; got >= time.Second {
		t.Errorf("the wait for all ports in a daily trial is %v, want under a second", got)
	}
}

func TestDailyTrialsDoNotDelayUnknownClients(t *testing.T) {
	c := clientAfter(t, profile{block: Block{NeedsNoRetry: true}}, firstDailyDelay)
	c.schedule.SetProcessLimit(2 * maxDailyConnections)
	for range maxRecentTrials {
		c.addClient(sender).connect(smtp)
	}
	check(t, "the unknown client gets an offer", c.sendSYN(smtp).Count > 0, true)
}
