package engine

import (
	"cmp"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/detect/history"
	"github.com/mxshield/mxshield/agent/detect/trials"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// hangUp logs sessions that end without a message or a login. A client with stormLimit of them is blocked.
func (f *fixture) hangUp(client string, times int) {
	for range times {
		f.step(Event{&maillog.Event{Kind: maillog.Disconnect, Source: addr(client), Time: f.now, Count: 1}})
	}
}

func TestStormOfExemptAddressDoesNotCountAgainstNeighbor(t *testing.T) {
	const monitor, neighbor = "2001:db8:1::1", "2001:db8:1::2"
	f := newFixture(t)
	exemptions["allow add"](f, singleAddress(addr(monitor)))

	f.hangUp(monitor, stormLimit-1)
	f.hangUp(neighbor, stormLimit-1)
	f.wantNotBlocked(neighbor)

	f.hangUp(neighbor, 1)
	f.wantBlocked(neighbor)
}

func TestStormBlockGetsTrialsWithoutServerName(t *testing.T) {
	const client = "198.51.100.7"
	f := newFixture(t)
	f.hangUp(client, stormLimit)

	if p, ok := f.ProbationOf(addr(client), f.now); !ok || p.NeedsServerName {
		t.Errorf("ProbationOf = %+v, %t; want trials that need no server name", p, ok)
	}
}

// A trial has only two connections, so the storm may be slower in it.
func TestSlowStormFailsATrialUnlessStormsAreOff(t *testing.T) {
	for _, isOn := range []bool{true, false} {
		f := newFixture(t)
		if !isOn {
			f.opts.Scoring.RulePoints = map[string]float64{"storm": 0}
			f.opts.History = history.New(Scoring(f.opts.Scoring, f.opts.Table, 0))
		}
		f.repeatUntilBlocked(maillog.UnknownRecipient, client)
		f.wait(firstPause)
		f.connect(client, 1)

		for range stormLimit {
			f.wait(3 * time.Second)
			f.hangUp(client, 1)
		}

		if hasFailed := f.probation().Last.Outcome == trials.Failed; hasFailed != isOn {
			t.Errorf("the trial has failed: %t, want %t", hasFailed, isOn)
		}
	}
}

func TestStormIsRecognizedAmongManyClients(t *testing.T) {
	const client = "198.51.100.7"
	f := newFixture(t)
	other := addr("198.18.0.0")

	// A hundred other clients hang up between any two sessions of the storm.
	for range stormLimit {
		f.hangUp(client, 1)
		for range 100 {
			other = other.Next()
			f.hangUp(other.String(), 1)
		}
	}

	f.wantBlocked(client)
	if n := f.storms.counts.Len(); n > maxStormCounters {
		t.Errorf("50,000 clients left %d counters, want at most %d", n, maxStormCounters)
	}
}

func TestStormBlockCountsItsSessionsAsEvents(t *testing.T) {
	const client = "198.51.100.7"
	f := newFixture(t)
	f.hangUp(client, stormLimit)

	if by := f.opts.Table.Decide(singleAddress(addr(client)), f.now).By; by == nil || by.Hits != stormLimit {
		t.Errorf("the block is %+v, want one with %d events", by, stormLimit)
	}
}

// A queue that hits a rate limit a few times a minute is no storm, unless it also holds all its connections.
func TestLimitHitsAreStormOnlyWithHeldConnections(t *testing.T) {
	for _, holdsConnections := range []bool{false, true} {
		f := newFixture(t)
		for range 70 {
			f.wait(time.Minute)
			f.step(Event{&maillog.Event{
				Kind:             maillog.RateLimit,
				Source:           addr(client),
				Time:             f.now,
				Count:            5,
				HoldsConnections: holdsConnections,
			}})
		}
		f.wantBlockedIf(client, holdsConnections)
	}
}

func TestWhichSessionsMakeStorm(t *testing.T) {
	type events = []maillog.Event
	var (
		closed          = maillog.Event{Kind: maillog.Disconnect}
		closedElsewhere = maillog.Event{Kind: maillog.Disconnect, Listener: 1}
		lost            = maillog.Event{Kind: maillog.LostConnection}
		callout         = maillog.Event{Kind: maillog.Disconnect, MayBeCallout: true}
		greylisted      = maillog.Event{Kind: maillog.Greylisted}
		limitHit        = maillog.Event{Kind: maillog.RateLimit}
		overLimit       = maillog.Event{Kind: maillog.RateLimit, HoldsConnections: true}

		rejected     = maillog.Event{Kind: maillog.DNSBLReject, OrigRecipient: ownName}
		byPostscreen = maillog.Event{Kind: maillog.DNSBLReject, FromPostscreen: true, DNSBLZone: []byte(mtaDNSBL)}
		bounce       = maillog.Event{Kind: maillog.DNSBLReject, OrigRecipient: ownName, AutomatedSender: true}

		deferredClient    = maillog.Event{Kind: maillog.NoRDNS, Temporary: true}
		deferredRecipient = maillog.Event{Kind: maillog.NoRDNS, Temporary: true, OrigRecipient: ownName}
		deferredRelay     = maillog.Event{Kind: maillog.RelayDenied, Temporary: true, User: ownName}
		deferredSender    = maillog.Event{Kind: maillog.SenderReject, Temporary: true}
	)

	for name, tt := range map[string]struct {
		events   events
		times    int // stormLimit by default
		interval time.Duration
		want     uint32 // storms
	}{
		"lost sessions":            {events: events{lost}, want: 1},
		"continuing storm":         {events: events{closed}, times: 2 * stormLimit, want: 1},
		"sessions with two lines":  {events: events{lost, closed}, times: stormLimit - 1},
		"monitor of two listeners": {events: events{closed, closedElsewhere}, times: stormLimit - 1},
		"check every second":       {events: events{closed}, times: 2 * stormLimit, interval: time.Second},
		"callouts":                 {events: events{callout}},
		"flood of callouts":        {events: events{callout}, times: calloutFactor * stormLimit, want: 1},
		"greylisted queue":         {events: events{greylisted, closed}},

		"rejected recipient":       {events: events{rejected}, want: 1},
		"rejections by postscreen": {events: events{byPostscreen}, want: 1},
		"bounces to one address":   {events: events{bounce, closed}},
		"deferred connections":     {events: events{deferredClient}, want: 1},
		"retries of a recipient":   {events: events{deferredRecipient, closed}},
		"retries of relaying":      {events: events{deferredRelay, closed}},
		"retries of a sender":      {events: events{deferredSender, closed}},

		"rate limit":                       {events: events{limitHit}, want: 1},
		"rate limit and greylisting":       {events: events{greylisted, closed, limitHit, closed}},
		"connection limit":                 {events: events{overLimit}, interval: 7 * time.Second, want: 1},
		"connection limit and greylisting": {events: events{greylisted, overLimit}, interval: 7 * time.Second},
	} {
		f := newFixture(t)
		for range cmp.Or(tt.times, stormLimit) {
			f.now = f.now.Add(tt.interval)
			for _, event := range tt.events {
				f.logWithDefaults(event)
			}
		}

		if got := f.currentEvidence(client).Storms; got != tt.want {
			t.Errorf("%s: %d storms are scored, want %d", name, got, tt.want)
		}
	}
}

func TestDeferralsMakeStormUnlessRecipientsAreValid(t *testing.T) {
	for _, areValid := range []bool{false, true} {
		f := newFixture(t)
		for range stormLimit {
			recipient := f.newName()
			if areValid {
				f.logName(maillog.Recipient, "198.51.100.7", recipient)
			}
			f.logWithDefaults(maillog.Event{Kind: maillog.NoRDNS, Temporary: true, OrigRecipient: recipient})
		}
		f.wantBlockedIf(client, !areValid)
	}
}

func TestGreylistedMailingWithOutdatedRecipientsIsNoStorm(t *testing.T) {
	f := newFixture(t)
	for range stormLimit {
		valid := f.newName()
		f.logName(maillog.Recipient, "198.51.100.7", valid)

		f.logName(maillog.Greylisted, client, valid)
		f.logEvent(maillog.UnknownRecipient, client)
	}
	f.wantNotBlocked(client)
}

// The client is already blocked, so its storm needs no further decision.
func TestCalloutsGetNoHigherLimitInTrial(t *testing.T) {
	f := newTrialFixture(t, noHistory, maillog.UnknownRecipient)
	f.connect(client, 1)

	out := f.logWithDefaults(maillog.Event{Kind: maillog.Disconnect, MayBeCallout: true, Count: stormLimit})

	if got := f.probation().Last.Outcome; got != trials.Failed {
		t.Errorf("the outcome is %v, want %v", got, trials.Failed)
	}
	if len(out.Decisions) > 0 {
		t.Errorf("the decisions are %+v, want none", out.Decisions)
	}
}

func TestLostSessionsWithAcceptedRecipientAreNoStorm(t *testing.T) {
	const smtpd, host = "postfix/smtpd[100]: ", "unknown[" + client + "]"
	for _, hasRecipient := range []bool{false, true} {
		f := newFixture(t)
		parser := maillog.New(maillog.Options{})
		for range stormLimit {
			f.parseAndLog(parser, smtpd+"connect from "+host)
			if hasRecipient {
				f.parseAndLog(parser, smtpd+"4A1B2C3D4E: client="+host)
			}
			f.parseAndLog(parser, smtpd+"lost connection after RCPT from "+host)
		}
		f.wantBlockedIf(client, !hasRecipient)
	}
}
