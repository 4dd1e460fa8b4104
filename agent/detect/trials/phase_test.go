package trials

import (
	"testing"
	"time"
)

func TestFirstOrdinaryTrial(t *testing.T) {
	knownOnly := Block{KnownOnly: true}
	for _, tt := range []struct {
		name   string
		client profile
		after  time.Duration
		want   Phase
	}{
		{"unknown client in time", unknown, basePause, Due},
		{"unknown client too late", unknown, 2 * maxRetryGap, NeedsRetry},
		{"user as late", user, 2 * maxRetryGap, Due},
		{"unknown client with KnownOnly", profile{block: knownOnly}, basePause, Denied},
		{"user with KnownOnly", profile{user.past, knownOnly}, basePause, Due},
	} {
		check(t, "phase of "+tt.name, clientAfter(t, tt.client, tt.after).status().Ordinary, tt.want)
	}
}

func TestUserWithWrongPasswordNeedsNoRetry(t *testing.T) {
	c := inTrial(t, guesser)
	c.offend(failedLogin(ofAccount))
	c.wait(2 * maxRetryGap)
	check(t, "phase", c.status().Ordinary, Due)
}

func TestFirewalledClientRetriesOnlyOnUsersPorts(t *testing.T) {
	for _, tt := range []struct {
		name string
		port uint16
		want Phase
	}{{"SMTP", smtp, NeedsRetry}, {"IMAP", imap, Due}} {
		c := clientAfter(t, profile{block: Block{AllPorts: true, IsFirewalled: true}}, minRetryGap)
		c.sendSYN(tt.port)
		c.wait(2 * maxRetryGap)
		check(t, "phase after a retry for "+tt.name, c.status().Ordinary, tt.want)
	}
}

func TestNextDailyPeriodIsOffered(t *testing.T) {
	c := inDailyTrial(t, sender)
	c.wait(dailyPeriod + lateLineTime - time.Second)
	check(t, "phase after the first period", c.status().Daily, Due)

	c.sendSYN(smtp)
	c.wait(offerTime / 2)
	check(t, "phase before the SYN is retransmitted", c.status().Daily, Offered)

	c.connect(smtp)
	check(t, "phase with a connection", c.status().Daily, Open)
}

func TestListingOrFirewallStopsDailyTrials(t *testing.T) {
	for _, tt := range []struct {
		name                            string
		isOpen, isListing, isFirewalled bool
		want                            Phase
	}{
		{name: "listed after the offer", isListing: true, want: Closing},
		{name: "listed in the trial", isOpen: true, isListing: true, want: Closing},
		{name: "firewalled in the trial", isOpen: true, isFirewalled: true, want: Firewalled},
	} {
		t.Run(tt.name, func(t *testing.T) {
			c := clientAfter(t, sender, firstDailyDelay)
			c.admit(c.newConnection(smtp), tt.isOpen)
			c.block.IsListing = tt.isListing
			c.block.IsFirewalled = tt.isFirewalled

			check(t, "phase", c.status().Daily, tt.want)
			check(t, "next daily trial", c.status().NextDaily, time.Time{})
		})
	}
}
