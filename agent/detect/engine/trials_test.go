package engine

import (
	"cmp"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/detect/allowance"
	"github.com/mxshield/mxshield/agent/detect/dnslist"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// The tests in this file cover which events count in a trial, and which blocks a passed trial lifts.

// beginTrial retries like a mail queue until a connection is admitted.
func (f *fixture) beginTrial(from string) {
	f.t.Helper()
	for start := f.now; f.connect(from, 1) == 0; f.wait(firstPause) {
		if f.now.Sub(start) > day/2 {
			f.t.Fatalf("%s gets no trial within half a day, want one", from)
		}
	}
}

// completeEvent returns the input for an event of the client. Its time is now, unless it has one.
func (f *fixture) completeEvent(event maillog.Event) Event {
	event.Source = addr(client)
	event.Time = cmp.Or(event.Time, f.now)
	event.Count = 1
	return Event{&event}
}

func TestWhichEventsArePartOfATrial(t *testing.T) {
	message := maillog.Event{Kind: maillog.Delivered}
	outbound := maillog.Event{Kind: maillog.OutboundDelivery}
	login := maillog.Event{Kind: maillog.AuthSuccess, Submission: true}
	for name, tt := range map[string]struct {
		offence    maillog.Kind
		event      maillog.Event
		isBackfill bool
		want       bool
	}{
		"message":                  {offence: maillog.RelayDenied, event: message, want: true},
		"message in a rotated log": {offence: maillog.RelayDenied, event: message, isBackfill: true},
		"message to the client":    {offence: maillog.RelayDenied, event: outbound},
		"login on an open port":    {offence: maillog.RelayDenied, event: login},
		"login on a blocked port":  {offence: maillog.AuthFailure, event: login, want: true},
	} {
		t.Run(name, func(t *testing.T) {
			f := newTrialFixture(t, noHistory, tt.offence)
			f.beginTrial(client)

			var out Effects
			f.Step(&Clock{Now: f.now, Backfill: tt.isBackfill}, f.completeEvent(tt.event), &out)
			if out.InTrial != tt.want {
				t.Errorf("InTrial = %t, want %t", out.InTrial, tt.want)
			}
			f.wantBlockedIf(client, !tt.want)
		})
	}
}

func TestTrialOfOneAddressDoesNotLiftLaterBlockOfItsNetwork(t *testing.T) {
	const address = "2001:db8::1"
	f := newFixture(t)
	f.addBlock(block.Entry{Prefix: prefix(address + "/128"), Cause: block.Dictionary})
	f.beginTrial(address)
	f.addBlock(block.Entry{Prefix: prefix("2001:db8::/64"), Cause: block.Dictionary})

	f.logEvent(maillog.Delivered, address)
	f.wantBlocked(address)
}

// stillListed is a cache in which every client is on a DNSBL.
type stillListed struct{}

func (stillListed) CachedListing(netip.Addr) (dnslist.Finding, bool) {
	return dnslist.Finding{Listings: []dnslist.Listing{{Points: 140}}, TotalPoints: 140}, true
}

func TestWhichRejectionsCountAgainstATrial(t *testing.T) {
	var (
		listing    = blockForRejections
		points     = blockWithSummary(block.DNSBL, score.Summary{Points: 140, WasRejected: true})
		dictionary = block.Entry{Cause: block.Dictionary}

		explained    = maillog.Event{Kind: maillog.Other}
		unexplained  = maillog.Event{Kind: maillog.Other, Unexplained: true}
		mention      = maillog.Event{Kind: maillog.Other, Unexplained: true, MentionsDNSBL: true}
		foreign      = maillog.Event{Kind: maillog.Other, ForeignRecipient: true, OrigRecipient: ownName}
		rank         = maillog.Event{Kind: maillog.DNSBLReject, FromPostscreen: true}
		listedBounce = maillog.Event{Kind: maillog.DNSBLReject, AutomatedSender: true}
		missedBounce = maillog.Event{Kind: maillog.UnknownRecipient, AutomatedSender: true, User: ownName}
	)
	for name, tt := range map[string]struct {
		entry             block.Entry
		event             maillog.Event
		isListed, isKnown bool
		want              bool
	}{
		"listing, DNSBL mentioned":         {entry: listing, event: mention, want: true},
		"listing, no cause":                {entry: listing, event: unexplained},
		"listing, no cause, listed":        {entry: listing, event: unexplained, isListed: true, want: true},
		"listing, other cause, listed":     {entry: listing, event: explained, isListed: true},
		"listing, rank":                    {entry: listing, event: rank, want: true},
		"listing, bounce rejected by list": {entry: listing, event: listedBounce},
		"listing, bounce to unknown user":  {entry: listing, event: missedBounce, want: true},

		"points, DNSBL mentioned":         {entry: points, event: mention, want: true},
		"points, DNSBL mentioned, known":  {entry: points, event: mention, isKnown: true},
		"points, bounce rejected by list": {entry: points, event: listedBounce, want: true},

		"dictionary, DNSBL mentioned":   {entry: dictionary, event: mention},
		"dictionary, rank":              {entry: dictionary, event: rank},
		"dictionary, foreign recipient": {entry: dictionary, event: foreign, want: true},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			if tt.isListed {
				f.opts.Listings = stillListed{}
			}
			if tt.isKnown {
				f.logEvent(maillog.Delivered, client)
			}
			f.addBlockBy("mx1", tt.entry)
			f.beginTrial(client)

			in := f.completeEvent(tt.event)
			f.step(in)
			if got := f.probation().Last.Points > 0; got != tt.want {
				t.Errorf("the rejection counts against the trial: %t, want %t", got, tt.want)
			}
			if in.Kind != tt.event.Kind {
				t.Errorf("the driver's event now has the kind %v, want %v as before", in.Kind, tt.event.Kind)
			}
		})
	}
}

func TestBounceCostsAsMuchAsRejectionInTrialForPeersBlock(t *testing.T) {
	for _, isAutomated := range []bool{false, true} {
		primary, backup := newFixture(t), newFixture(t)
		for _, f := range []*fixture{primary, backup} {
			f.addBlockBy("mx2", block.Entry{Cause: block.Dictionary})
			f.beginTrial(client)
		}

		for _, name := range []uint64{nthName(1), nthName(2), nthName(1)} {
			rejection := maillog.Event{Kind: maillog.UnknownRecipient, User: name, AutomatedSender: isAutomated}
			primary.step(primary.completeEvent(rejection))
			backup.step(Delivery{
				Client:          addr(client),
				State:           maillog.NoRecipient,
				Recipient:       name,
				AutomatedSender: isAutomated,
			})
		}

		if got, want := backup.probation().Last.Points, primary.probation().Last.Points; got != want {
			t.Errorf("automated sender: %t: the bounces cost %g points, want %g", isAutomated, got, want)
		}
	}
}

// The message may have waited in the queue since before the block.
func TestDeliveryDoesNotLiftOwnBlock(t *testing.T) {
	f := newTrialFixture(t, noHistory, maillog.RelayDenied)
	delivery := Delivery{Client: addr(client), State: maillog.Completed}
	f.step(delivery)
	f.wantBlocked(client)

	f.beginTrial(client)
	f.step(delivery)
	f.wantBlocked(client)
}

func TestPassedTrialEndsAndReportsItsLift(t *testing.T) {
	for name, tt := range map[string]struct {
		node       string
		entry      block.Entry
		event      maillog.Kind
		wantReason string
	}{
		"dictionary attack":     {"mx1", block.Entry{Cause: block.Dictionary}, maillog.Delivered, "mail was accepted"},
		"DNSBL rejections":      {"mx1", blockForRejections, maillog.Delivered, "mail was accepted"},
		"brute force":           {"mx1", block.Entry{Cause: block.AuthBrute}, maillog.AuthSuccess, "logged in"},
		"brute force on a peer": {"mx2", block.Entry{Cause: block.AuthBrute}, maillog.AuthSuccess, "logged in"},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.addBlockBy(tt.node, tt.entry)
			f.beginTrial(client)

			out := f.logEvent(tt.event, client)
			f.wantNotBlocked(client)
			if len(out.Lifts) != 1 {
				t.Fatalf("the lifts are %+v, want one", out.Lifts)
			}
			if got := out.Lifts[0].Entry; got.Origin != "mx1" || !strings.Contains(got.Reason, tt.wantReason) {
				t.Errorf("the lift is %+v, want one by mx1 with %q in its reason", got, tt.wantReason)
			}
			if f.IsInTrial(addr(client), maillog.ServiceMX, f.now) {
				t.Error("IsInTrial after the lift = true, want false")
			}
		})
	}
}

func TestLiftOfListingHalvesScore(t *testing.T) {
	f := newListedFixture(t)
	f.logEvents(maillog.UnknownRecipient, 4)
	want := f.standing(addr(client)).Evidence.Score / 2

	f.logEvent(maillog.Delivered, client)
	if got := f.standing(addr(client)).Evidence.Score; got != want {
		t.Errorf("the score after the lift is %g, want %g", got, want)
	}
}

// A block for a storm on the users' ports closes all ports, but is not for brute force.
func TestMessageLiftsBlockOfAllPortsForFlood(t *testing.T) {
	f := newFixture(t)
	f.logEvent(maillog.Delivered, client)
	f.applyEntry(block.Entry{
		Prefix: prefix(client + "/32"),
		Kind:   block.Block,
		Cause:  block.Flood,
		Scope:  block.ScopeAll,
		Until:  f.now.Add(day),
	})
	f.beginTrial(client)

	f.logEvent(maillog.Delivered, client)
	f.wantNotBlocked(client)
}

// Any accepted message passes the trial for a listing, whereas the peer's block needs a delivery.
func TestTrialForListingLeavesShorterBlockOfPeer(t *testing.T) {
	f := newListedFixture(t)
	f.addBlockBy("mx2", block.Entry{Cause: block.Dictionary, Until: f.now.Add(time.Hour)})

	f.logEvent(maillog.Delivered, client)
	f.wantBlockLeft(client, time.Hour)
}

func TestTrialOfIPv6NetworkAlsoLiftsListing(t *testing.T) {
	const address, neighbor, network = "2001:db8::1", "2001:db8::2", "2001:db8::/64"
	for _, listed := range []string{address + "/128", network} {
		t.Run(listed, func(t *testing.T) {
			f := newFixture(t)
			f.repeatUntilBlocked(maillog.RelayDenied, address)
			listing := blockForRejections
			listing.Prefix = prefix(listed)
			f.addBlockBy("mx1", listing)

			f.beginTrial(address)
			f.logEvent(maillog.Delivered, address)
			f.wantNotBlocked(address)
			f.wantNotBlocked(neighbor)
		})
	}
}

func TestRepeatsAmongManyNamesCountAfterOffenceInTrial(t *testing.T) {
	const names = 8 // too few for a block if each counts once
	for _, offendsInTrial := range []bool{false, true} {
		f := newTrialFixture(t, noHistory, maillog.UnknownRecipient)
		f.beginTrial(client)
		if offendsInTrial {
			f.logEvent(maillog.UnknownRecipient, client)
		}
		f.wait(f.opts.Scoring.Block.Duration)

		for i := range 4 * names {
			f.wait(time.Minute)
			f.logName(maillog.UnknownRecipient, client, nthName(1+i%names))
		}
		f.wantBlockedIf(client, offendsInTrial)
	}
}

// The guesses come from connections that were opened between the lift and the relapse.
func TestEachGuessAfterRelapsePostponesTrial(t *testing.T) {
	f := newTrialFixture(t, maillog.AuthSuccess, maillog.AuthFailure)
	f.beginTrial(client)
	f.logName(maillog.AuthSuccess, client, ownName)
	f.wait(time.Second)
	f.repeatUntilBlocked(maillog.AuthFailure, client)
	f.sendSYN(client)
	before := f.probation().Next

	f.logEvent(maillog.AuthFailure, client)
	if got := f.probation().Next; !got.After(before) {
		t.Errorf("after another guess, the trial is due at %v, want it later than %v", got, before)
	}
}

func TestGuessInBlockedIPv6NetworkDoesNotPostponeTrialOfLaterBlock(t *testing.T) {
	const address = "2001:db8::1"
	f := newFixture(t)
	f.addBlock(block.Entry{Prefix: prefix(address + "/128"), Cause: block.AuthBrute})
	f.beginTrial(address)
	f.logName(maillog.AuthSuccess, address, ownName)

	// The block of the network is no relapse of the address, so it must not extend the record of the lifted block.
	f.wait(day / 2)
	f.addBlock(block.Entry{Prefix: prefix("2001:db8::/64"), Cause: block.AuthBrute})
	f.logEvent(maillog.AuthFailure, address)

	f.wait(day - time.Hour)
	f.addBlock(block.Entry{Prefix: prefix(address + "/128"), Cause: block.AuthBrute})
	p, _ := f.ProbationOf(addr(address), f.now)
	if got := p.Next.Sub(f.now); got != firstPause {
		t.Errorf("the first trial is due in %v, want %v", got, firstPause)
	}
}

// A ledger with a few misses of a peer is not worth saving until the agent stops.
func TestForceSaveKeepsSmallLedger(t *testing.T) {
	for _, isForced := range []bool{false, true} {
		f := newFixture(t)
		f.step(AllowanceReports{{Addr: addr(client).As16(), Update: allowance.Update{Misses: 10}}})
		f.SaveTrials(func(string, []byte) {})

		if isForced {
			f.ForceSave()
		}
		f.restart()
		f.restart()

		got, _ := f.AllowanceOf(addr(client), f.now)
		if isKept := got.Used == 10; isKept != isForced {
			t.Errorf("with ForceSave = %t, the misses are kept: %t, want %t", isForced, isKept, isForced)
		}
	}
}
