package engine

import (
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/config/dnsbl"
	"github.com/mxshield/mxshield/agent/detect/trials"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

const (
	mtaDNSBL     = "bl.example"  // the DNSBL by which the mail server rejects clients
	listingPause = 3 * time.Hour // between the trials of a listed client
)

// confirmListing submits a confirmed rejection by the MTA's DNSBL.
func (f *fixture) confirmListing(from string) Effects {
	f.opts.Table.SetRejectingLists([]uint16{dnsbl.ListNumber(mtaDNSBL)}, f.now)
	return f.step(RejectedClient{Source: addr(from), List: mtaDNSBL})
}

// logRejection submits a DNSBL rejection of the client, with the other fields of event.
func (f *fixture) logRejection(event maillog.Event) Effects {
	event.Kind = maillog.DNSBLReject
	event.Source = addr(client)
	event.Time = f.now
	event.Count = 1

	return f.step(Event{&event})
}

var (
	smtpdRejection = maillog.Event{DNSBLZone: []byte(mtaDNSBL)}
	postscreenRank = maillog.Event{FromPostscreen: true}
)

// wantBlockLeft checks how much longer an address is blocked.
func (f *fixture) wantBlockLeft(a string, want time.Duration) {
	f.t.Helper()
	decision := f.opts.Table.Decide(singleAddress(addr(a)), f.now)
	if got := decision.Until.Sub(f.now); got != want {
		f.t.Errorf("%s is blocked for another %v, want %v", a, got, want)
	}
}

// newListedFixture returns a fixture whose client has a DNSBL block, and has one connection in its first trial.
func newListedFixture(t *testing.T) *fixture {
	f := newFixture(t)
	f.confirmListing(client)

	f.waitWithRetry(client, listingPause)
	if f.connect(client, 1) != 1 {
		t.Fatal("the listed client gets no trial after three hours, want one")
	}
	return f
}

// A DNSBL block lasts for the configured duration only if trials can end it early. Otherwise it lasts three hours.
func TestDNSBLBlockDuration(t *testing.T) {
	for name, tt := range map[string]struct {
		edit func(*config.Config)
		want time.Duration
	}{
		"default":         {func(*config.Config) {}, 3 * day},
		"block.for":       {func(c *config.Config) { c.Block.Duration = time.Hour }, time.Hour},
		"probation off":   {func(c *config.Config) { c.Block.Probation = config.ProbationOff }, 3 * time.Hour},
		"probation known": {func(c *config.Config) { c.Block.Probation = config.ProbationKnown }, 3 * time.Hour},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			cfg := config.Default()
			tt.edit(cfg)
			f.opts.Scoring = cfg.Scoring
			f.opts.GivesTrials = cfg.GivesTrials()

			for range 3 { // it never doubles
				f.confirmListing(client)
				f.wantBlockLeft(client, tt.want)
				f.wait(tt.want)
			}
		})
	}
}

// The fourth listed address gets its whole /64 blocked, but only for three hours.
func TestDNSBLBlockOfIPv6NetworkLastsThreeHours(t *testing.T) {
	f := newFixture(t)
	for _, a := range []string{"2001:db8::1", "2001:db8::2", "2001:db8::3", "2001:db8::4"} {
		f.confirmListing(a)
	}

	f.wantBlockLeft("2001:db8::1", 3*day)
	f.wantBlockLeft("2001:db8::25", 3*time.Hour)
}

// A client that stays listed fails each trial. Its pause never grows, and its block is renewed before it ends.
func TestListedClientGetsATrialEveryThreeHours(t *testing.T) {
	for name, rejection := range map[string]maillog.Event{"smtpd": smtpdRejection, "postscreen": postscreenRank} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.confirmListing(client)

			for trial := 1; trial <= 30; trial++ {
				f.wantPause(listingPause)
				f.waitWithRetry(client, listingPause-time.Second)
				f.wantConnectionsAdmitted(client, 0)
				f.wait(time.Second)
				f.wantConnectionsAdmitted(client, 2)

				// The mail server rejects the client again, which ends the trial.
				f.wantConnectionsRevoked(f.logRejection(rejection), 0) // the replies are still to be sent
				f.confirmListing(client)
				f.disconnect()
				f.wantConnectionsAdmitted(client, 0)
				if got := f.probation(); got.Last.Outcome != trials.Failed || got.Trials != trial {
					t.Fatalf("the status is %+v, want %d failed trials", got.Status, trial)
				}

				const renewingTrial = 23 // the last one before the block would end
				sinceRenewal := time.Duration(trial%renewingTrial) * listingPause
				f.wantBlockLeft(client, 3*day-sinceRenewal)
				f.restart()
			}
		})
	}
}

// A rejection ends the trial, but its connection stays open until further rejections have used up the trial's budget.
func TestListedClientLosesItsConnectionsWithItsBudget(t *testing.T) {
	f := newListedFixture(t)

	f.wantConnectionsRevoked(f.logRejection(postscreenRank), 0)
	f.wantConnectionsRevoked(f.logRejection(smtpdRejection), 0)
	f.wantConnectionsRevoked(f.logRejection(smtpdRejection), 0)
	f.wantConnectionsRevoked(f.logRejection(smtpdRejection), 1)

	f.wantPause(listingPause)
}

// A message that is accepted in a trial lifts the block, whatever happened before in that trial.
func TestAcceptedMessageLiftsDNSBLBlock(t *testing.T) {
	for name, before := range map[string]func(*fixture){
		"delisted":             func(*fixture) {},
		"another recipient":    func(f *fixture) { f.logRejection(smtpdRejection) },
		"postscreen only logs": func(f *fixture) { f.logRejection(postscreenRank) },
		"after a restart":      (*fixture).restart,
		"with a block from scoring": func(f *fixture) {
			f.disconnect()
			f.blockForDictionary(4 * day)
			f.wait(firstPause)
			f.wantConnectionsAdmitted(client, 2)
		},
		"after greylisting": func(f *fixture) {
			f.logEvent(maillog.Greylisted, client)
			f.disconnect()
			f.wait(time.Hour)
			f.wantConnectionsAdmitted(client, 2)
		},
		"after rejected bounces": func(f *fixture) {
			for range 5 {
				f.logRejection(maillog.Event{DNSBLZone: []byte("backscatter.example"), AutomatedSender: true})
			}
			f.disconnect()
			f.wantConnectionsAdmitted(client, 2)
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newListedFixture(t)
			before(f)

			f.wantBlocked(client)

			f.logEvent(maillog.Delivered, client)
			f.wantNotBlocked(client)
		})
	}
}

func (f *fixture) blockForDictionary(d time.Duration) {
	f.t.Helper()
	f.applyEntry(block.Entry{
		Prefix: prefix(client + "/32"),
		Kind:   block.Block,
		Cause:  block.Dictionary,
		Scope:  block.ScopeMX,
		Until:  f.now.Add(d),
	})
}

func TestListingDoesNotCountInALaterBlock(t *testing.T) {
	// The listing ends with accepted mail, after some failed trials.
	f := newListedFixture(t)
	for range 3 {
		f.logRejection(smtpdRejection)
	}

	f.waitWithRetry(client, listingPause)
	f.connect(client, 1)
	f.logEvent(maillog.Delivered, client)
	f.logEvent(maillog.Delivered, client)
	f.wait(day)

	// A later block starts with the shortest pause.
	f.repeatUntilBlocked(maillog.UnknownRecipient, client)
	f.wantBlockLeft(client, 3*day)
	f.wantPause(firstPause)
	if !f.probation().IsKnown {
		t.Error("the client is unknown, want it known for its mail since the listing")
	}
}

// A peer's spamtrap block would prevent trials. It does not if this node ignores it, because it is for a whole network
// or because the peer is suspended.
func TestIgnoredBlocksOfPeersDoNotPreventTrials(t *testing.T) {
	for name, tt := range map[string]struct {
		blocked     string
		isSuspended bool
	}{
		"network":        {blocked: "198.18.0.0/24"},
		"suspended peer": {blocked: client + "/32", isSuspended: true},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			trap := block.Entry{
				Origin: "mx2",
				Epoch:  1,
				Seq:    1,
				Stamp:  block.StampAt(f.now),
				Prefix: prefix(tt.blocked),
				Kind:   block.Block,
				Cause:  block.Trap,
				Scope:  block.ScopeMX,
				Until:  f.now.Add(day),
			}
			_, err := f.opts.Table.Merge(trap, f.now)
			f.must(err)
			f.opts.Table.Suspend("mx2", tt.isSuspended, f.now)

			f.confirmListing(client)
			f.waitWithRetry(client, listingPause)
			f.wantConnectionsAdmitted(client, 2)
		})
	}
}

func TestListingIsNoRelapse(t *testing.T) {
	f := newTrialFixture(t, noHistory, maillog.UnknownRecipient)
	f.connect(client, 1)
	f.logEvent(maillog.Delivered, client)
	f.wantNotBlocked(client)

	// The lifted block would have ended within a day. That does not shorten the block for a listing.
	f.wait(2 * day)
	fresh := newFixture(t)
	fresh.confirmListing(client)
	want := fresh.opts.Table.Decide(singleAddress(addr(client)), fresh.now).Until.Sub(fresh.now)

	f.confirmListing(client)
	f.wantBlockLeft(client, want)
}

func TestOldLinesCauseNoQueries(t *testing.T) {
	f := newFixture(t)
	for _, tt := range []struct {
		loggedAt time.Time
		want     bool
	}{
		{f.now, true},
		{time.Time{}, true}, // a line without a timestamp
		{f.now.Add(-30 * day), false},
	} {
		out := f.step(Event{&maillog.Event{Kind: maillog.UnknownRecipient, Source: addr(client), Time: tt.loggedAt, Count: 1}})
		if out.QueryLists != tt.want {
			t.Errorf("QueryLists for a line of %v = %t, want %t", tt.loggedAt, out.QueryLists, tt.want)
		}
	}
}

func TestRankLineIsNoRejectionInStorm(t *testing.T) {
	f := newFixture(t)
	for range stormLimit - 1 {
		f.logRejection(postscreenRank)
		f.logRejection(smtpdRejection)
	}
	f.wantNotBlocked(client)

	f.logRejection(smtpdRejection)
	f.wantBlocked(client)
}
