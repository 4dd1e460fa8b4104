package engine

import (
	"cmp"
	"math"
	"slices"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/detect/allowance"
	"github.com/mxshield/mxshield/agent/detect/trials"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// logForLedger logs events, by default single and current ones of the client, and answers their lookups.
func (f *fixture) logForLedger(events ...maillog.Event) {
	for _, event := range events {
		event.Source = cmp.Or(event.Source, addr(client))
		event.Time = cmp.Or(event.Time, f.now)
		event.Count = cmp.Or(event.Count, 1)
		f.answerLookups(f.step(Event{&event}))
	}
}

func (f *fixture) clientHasLedger() bool {
	_, ok := f.AllowanceOf(addr(client), f.now)
	return ok
}

func (f *fixture) clientLedger() allowance.Counts {
	f.t.Helper()
	counts, ok := f.AllowanceOf(addr(client), f.now)
	if !ok {
		f.t.Fatal("the client has no ledger, want one")
	}
	return counts
}

func (f *fixture) wantAllowanceUsed(want float64) {
	f.t.Helper()
	if got := f.clientLedger().Used; math.Abs(got-want) > 0.01 {
		f.t.Errorf("the client has used %g of its allowance, want %g", got, want)
	}
}

// nthMiss returns the rejection of the nth nonexistent recipient.
func nthMiss(n int) maillog.Event {
	return maillog.Event{Kind: maillog.UnknownRecipient, User: nthName(-n)}
}

// asMiss returns an event with the kind UnknownRecipient.
func asMiss(event maillog.Event) maillog.Event {
	event.Kind = maillog.UnknownRecipient
	return event
}

func TestWhoGetsALedger(t *testing.T) {
	type events = []maillog.Event
	miss := nthMiss(1)
	message := maillog.Event{Kind: maillog.Delivered, User: ownName}
	delivery := maillog.Event{Kind: maillog.Recipient, User: ownName}
	var batch events
	for i := range maxEstimatedMisses {
		batch = append(batch, nthMiss(2+i))
	}

	for name, tt := range map[string]struct {
		events events
		want   bool
	}{
		"one miss":                  {events{miss}, false},
		"many misses":               {slices.Concat(batch, events{miss}), true},
		"batch and its disconnect":  {slices.Concat(batch, events{{Kind: maillog.Disconnect}}), false},
		"one message":               {events{message, delivery}, false},
		"many messages":             {slices.Repeat(events{message}, 2*maxEstimatedHits), true},
		"miss after mail":           {events{message, miss}, true},
		"miss after a login":        {events{{Kind: maillog.AuthSuccess, User: ownName}, miss}, true},
		"typo of a user":            {events{message, asMiss(maillog.Event{Submission: true})}, false},
		"queued mail after miss":    {events{miss, message, {Kind: maillog.Recipient, Pending: 1}}, false},
		"delivered mail after miss": {events{miss, message, delivery}, true},
	} {
		f := newFixture(t)
		f.logForLedger(tt.events...)
		if got := f.clientHasLedger(); got != tt.want {
			t.Errorf("%s: the client has a ledger: %t, want %t", name, got, tt.want)
		}
	}
}

func TestClientThatCannotBeBlockedUsesNoAllowance(t *testing.T) {
	for name, exempt := range map[string]func(*fixture){
		"allowlisted domain": func(f *fixture) { f.allowRule = "domain:example.net" },
		"allow add":          func(f *fixture) { exemptions["allow add"](f, prefix(client+"/32")) },
		"grace period":       func(f *fixture) { f.unblock(prefix(client+"/32"), time.Hour) },
	} {
		f := newFixture(t)
		exempt(f)
		f.send(mailing{}, 10)
		f.receiveAllowanceReport(allowance.Update{Misses: 1})
		if f.clientHasLedger() {
			t.Errorf("%s: the client has a ledger, want none", name)
		}
	}

	f := newFixture(t)
	f.send(mailing{}, 1)
	f.allowRule = "domain:example.net"
	f.send(mailing{}, 10)
	f.wantAllowanceUsed(1)
}

func TestRecipientsCountAlikeBeforeAndAfterALedgerIsOpened(t *testing.T) {
	for _, isOpen := range []bool{false, true} {
		f := newFixture(t)
		if isOpen {
			f.receiveAllowanceReport(allowance.Update{})
		}
		for range 4 {
			existing := f.newName()
			f.logName(maillog.Recipient, "198.51.100.1", existing)
			f.logName(maillog.Greylisted, client, existing)
		}

		f.logForLedger(nthMiss(1), nthMiss(2), asMiss(maillog.Event{User: f.newName(), AutomatedSender: true}))
		f.logEvents(maillog.Delivered, 1)
		f.logEvents(maillog.Recipient, 1)

		l := f.clientLedger()
		got := [...]float64{l.Hits, l.Greylisted, l.Guesses, l.Bounces}
		if want := [...]float64{1, 3, 2, 1}; got != want {
			t.Errorf("opened first: %t: hits, greylisted, guesses and bounces are %v, want %v", isOpen, got, want)
		}
	}
}

func TestQueuedRecipientThatBouncesIsNoHit(t *testing.T) {
	f := newFixture(t)
	f.receiveAllowanceReport(allowance.Update{})
	f.logForLedger(maillog.Event{Kind: maillog.Delivered, Pending: 3}, asMiss(maillog.Event{Pending: -1}))
	if got := f.clientLedger().Hits; got != 2 {
		t.Errorf("three recipients of which one has bounced are %g hits, want 2", got)
	}
}

func TestAllowanceUsedByALogLine(t *testing.T) {
	const twoDays = 2 * 24 * 60 * 60
	unseen, rejectedHere, rejectedByPeer := nthMiss(1).User, nthMiss(2).User, nthMiss(3).User
	for name, tt := range map[string]struct {
		event maillog.Event
		want  float64
	}{
		"attempts for one recipient":   {maillog.Event{User: unseen, Count: 10}, 1},
		"recipients without names":     {maillog.Event{Count: 10}, 10},
		"repeats":                      {maillog.Event{User: rejectedHere, Count: 20}, 2},
		"repeats of a miss on a peer":  {maillog.Event{User: rejectedByPeer, Count: 20}, 2},
		"retry of a deferral":          {maillog.Event{User: rejectedHere, Temporary: true}, 0},
		"bounce after days in a queue": {maillog.Event{User: unseen, QueuedSeconds: twoDays}, 0},
		"portable hash, but no peers":  {maillog.Event{User: unseen, PortableRecipient: 1}, 1},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.logName(maillog.UnknownRecipient, client, rejectedHere)
			f.receiveAllowanceReport(allowance.Update{Recipient: uint32(rejectedByPeer >> 32), Misses: 1})
			before := f.clientLedger().Used

			f.logForLedger(asMiss(tt.event))
			f.wantAllowanceUsed(before + tt.want)
		})
	}
}

func TestRotatedLogUsesNoAllowance(t *testing.T) {
	f := newFixture(t)
	f.logEvents(maillog.Delivered, 1)
	miss := asMiss(maillog.Event{Source: addr(client), Time: f.now, Count: 1})
	f.Step(&Clock{Now: f.now, Backfill: true}, Event{&miss}, &Effects{})
	f.wantAllowanceUsed(0)
}

func TestBadMailThatWaitedInABlockUsesNoAllowance(t *testing.T) {
	f := newDailyFixture(t, maillog.RelayDenied)
	f.logEvents(maillog.UnknownRecipient, allowance.PerDay/10)
	f.wantAllowanceUsed(0)
}

// The next daily trial begins less than a day after the miss that has ended the first.
func TestOnlyChargedMissesEndADailyTrial(t *testing.T) {
	const many = 5 * allowance.Large
	first, second := nthMiss(1).User, nthMiss(2).User
	deferrals := maillog.Event{Count: many, Temporary: true}
	for name, tt := range map[string]struct {
		event maillog.Event
		want  trials.Outcome
	}{
		"new deferrals":       {deferrals, trials.Failed},
		"repeated rejections": {maillog.Event{User: first, Count: many}, trials.Failed},
		"retry of a deferral": {maillog.Event{User: first, Temporary: true}, trials.Running},
		"late bounce":         {maillog.Event{User: second, QueuedSeconds: 2 * 24 * 60 * 60}, trials.Running},
	} {
		t.Run(name, func(t *testing.T) {
			f := newDailyFixture(t, maillog.RelayDenied)
			f.wait(time.Hour)
			f.logForLedger(asMiss(maillog.Event{User: first, HasVerifiedName: true}))
			f.logForLedger(asMiss(maillog.Event{Count: many - 1, HasVerifiedName: true}))
			f.wantDaily(trials.Failed)

			f.wait(day - time.Minute)
			f.connect(client, 1)
			f.logForLedger(asMiss(tt.event))
			f.wantDaily(tt.want)
		})
	}
}

func TestSenderDomainsAfterTheFirstMissCount(t *testing.T) {
	for name, tt := range map[string]struct {
		message maillog.Event
		want    bool
	}{
		"same domain":          {maillog.Event{Kind: maillog.Delivered, User: ownName}, false},
		"another domain":       {maillog.Event{Kind: maillog.Delivered, User: nthName(1)}, true},
		"domain is not logged": {maillog.Event{Kind: maillog.Delivered, MTA: maillog.OpenSMTPD}, true},
	} {
		f := newFixture(t)
		f.send(mailing{}, 1)
		f.logForLedger(tt.message)
		if got := f.clientLedger().Has(allowance.SeveralDomains); got != tt.want {
			t.Errorf("%s: the client has several domains: %t, want %t", name, got, tt.want)
		}
	}
}

// The gateway has neither a name nor several sender domains.
func TestClientThatWasExemptBeforeItsMissesIsAGateway(t *testing.T) {
	f := newFixture(t)
	for range 10 {
		f.logForLedger(maillog.Event{Kind: maillog.Delivered, User: ownName, Count: maxEstimatedHits})
		f.wait(time.Hour)
	}

	f.logForLedger(asMiss(maillog.Event{Count: 2 * allowance.Large}))
	f.wantState(client, free)
	_, hasWarning := f.GatewayWarning(addr(client), f.now)
	if isServer := f.clientLedger().IsMailServer(); !hasWarning || !isServer {
		t.Errorf("the client has a warning: %t, and is a mail server: %t, want both", hasWarning, isServer)
	}
}
