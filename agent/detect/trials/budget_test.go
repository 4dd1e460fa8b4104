package trials

import (
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

func TestCostOfOffence(t *testing.T) {
	const points = 7
	wrongPassword := func(options ...func(*Offence)) Offence { return offence(maillog.AuthFailure, points, options...) }

	for _, tt := range []struct {
		name    string
		client  profile
		offence Offence
		want    float64
	}{
		{"account from an unknown address", guesser, wrongPassword(ofAccount), 1},
		{"account without brute force", unknown, wrongPassword(ofAccount), points},
		{"another account from an office", office, wrongPassword(ofAccount, newName), 1},
		{"the same account from an office", office, wrongPassword(ofAccount), points},
		{"no name from an unknown address", guesser, wrongPassword(noName), Budget},
		{"no name from an office", office, wrongPassword(noName), points},
		{"repeated recipient", unknown, offence(maillog.UnknownRecipient, points, repeated), recipientFactor},
		{"repeated relay attempt", unknown, offence(maillog.RelayDenied, points, repeated), points},
	} {
		c := inTrial(t, tt.client)
		c.offend(tt.offence)
		check(t, "points for "+tt.name, c.status().Last.Points, tt.want)
	}
}

func TestPauseAfterFailedTrial(t *testing.T) {
	spamtrap := offence(maillog.Trap, Budget)
	manySpamtraps := offence(maillog.Trap, 100*Budget)

	for _, tt := range []struct {
		name     string
		client   profile
		offences []Offence
		want     time.Duration
	}{
		{"guesser", guesser, []Offence{spamtrap}, 2 * basePause},
		{"user without brute force", user, []Offence{spamtrap}, 2 * basePause},
		{"office without new names", office, []Offence{spamtrap}, basePause},
		{"guess after the end", guesser, []Offence{guess(), failedLogin(newName)}, 4 * basePause},
		{"account, below its limit", guesser, times(Budget, failedLogin(ofAccount)), 2 * basePause},
		{"account, then other offences", guesser, []Offence{failedLogin(ofAccount), manySpamtraps}, maxAccountPause},
		{"account, with the users' ports open", unknown, []Offence{failedLogin(ofAccount), manySpamtraps}, maxPause},
	} {
		c := inTrial(t, tt.client)
		c.offend(tt.offences...)
		check(t, "pause of "+tt.name, c.pause(), tt.want)
	}
}

func TestTrialsOfAccountGetShorterInsteadOfRarer(t *testing.T) {
	c := inTrial(t, guesser)
	c.offend(times(100, guess())...)
	c.offend(failedLogin(ofAccount))

	c.wait(maxAccountPause)
	c.connect(imap)
	c.offend(failedLogin(ofAccount))
	check(t, "points for one password", c.status().Last.Points, float64(maxPause)/float64(maxAccountPause))
}

func TestDNSBLRejectionEndsOnlyTrialOfListing(t *testing.T) {
	rejection := offence(maillog.DNSBLReject, 1)

	c := inTrial(t, unknown)
	c.offend(rejection)
	check(t, "outcome in another kind of block", c.status().Last.Outcome, Running)

	c = inTrial(t, listed)
	c.offend(offence(maillog.RelayDenied, 1))
	check(t, "outcome after another offence", c.status().Last.Outcome, Running)

	failedAt := c.now
	c.offend(rejection)
	check(t, "offered connections", c.offered(), 0)
	check(t, "granted connections", len(c.granted()), 1)

	c.wait(time.Second)
	c.offend(rejection)
	check(t, "trial after a second rejection", c.status().Last, Trial{Failed, failedAt, 3, maillog.DNSBLReject})
}

func TestOnlyGuessesOfUnknownClientsPauseNetwork(t *testing.T) {
	network := netip.MustParsePrefix("100.0.0.0/24")
	for _, tt := range []struct {
		name    string
		client  profile
		offence Offence
		want    Phase
	}{
		{"names that are not logged", guesser, failedLogin(noName), Paused},
		{"the same name", guesser, failedLogin(repeated), Due},
		{"new names from an office", office, failedLogin(newName), Due},
	} {
		t.Run(tt.name, func(t *testing.T) {
			c := inTrial(t, tt.client)
			c.block.Prefix = network
			c.block.Until = t0.Add(maxPause / 2)
			c.offend(times(networkLoginNames, tt.offence)...)

			neighbor := c.addClient(guesser)
			neighbor.block.Prefix = network
			check(t, "phase of a neighbor", neighbor.status().Ordinary, tt.want)

			c.waitUntil(c.block.Until)
			neighbor.blockAgain()
			check(t, "its pause in the next block of the network", neighbor.pause(), basePause)
		})
	}
}

func TestEventsThatPassTrial(t *testing.T) {
	loginWithMessage := maillog.Event{Kind: maillog.AuthSuccess, WithMessage: true}
	submission := maillog.Event{Kind: maillog.AuthSuccess, WithMessage: true, Submission: true}

	for _, tt := range []struct {
		name                    string
		client                  profile
		event                   maillog.Event
		hasFailed, isFirewalled bool
		wantPass, wantDaily     bool
	}{
		{name: "message", client: unknown, event: message, wantPass: true, wantDaily: true},
		{name: "message when firewalled", client: unknown, event: message, isFirewalled: true},
		{name: "message after brute force", client: guesser, event: message, wantDaily: true},
		{name: "message after the failure", client: user, event: message, hasFailed: true, wantDaily: true},
		{name: "login after the failure", client: user, event: login, hasFailed: true, wantPass: true},
		{name: "login with the users' ports open", client: unknown, event: login},
		{name: "login with a message", client: unknown, event: loginWithMessage, wantPass: true, wantDaily: true},
		{name: "submitted message", client: guesser, event: submission, wantPass: true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			c := inTrial(t, tt.client)
			c.block.IsFirewalled = tt.isFirewalled
			if tt.hasFailed {
				c.offend(guess())
			}

			check(t, "passes", c.pass(tt.event), tt.wantPass)
			check(t, "gets daily trials", c.schedule.HasDelivered(c.block.Client), tt.wantDaily)
			if tt.wantPass {
				check(t, "outcome", c.status().Last.Outcome, Passed)
				check(t, "end of the trial", c.status().Last.End, c.now)
			}
		})
	}
}

func TestFirstMessageReplacesOfferForAllPorts(t *testing.T) {
	c := inTrial(t, guesser)
	c.pass(message)
	check(t, "has an offer after the first message", c.offered() > 0, false)
	check(t, "port of the next offer", c.sendSYN(imap).Port, imap)

	c.pass(message)
	check(t, "has an offer after the second message", c.offered() > 0, true)
}

func TestExtensionForBruteForceChangesWhoIsKnown(t *testing.T) {
	c := inTrial(t, sender)
	c.block.AllPorts = true
	c.block.NeedsLogin = true
	check(t, "a sender without logins is known", c.status().IsKnown, false)
}
