package engine

import (
	"cmp"
	"fmt"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// eventWithDefaults returns the input for an event. Unless it specifies otherwise, the client has just caused it once.
func (f *fixture) eventWithDefaults(event maillog.Event) Event {
	event.Source = cmp.Or(event.Source, addr(client))
	event.Time = cmp.Or(event.Time, f.now)
	event.Count = cmp.Or(event.Count, 1)
	return Event{&event}
}

// logWithDefaults submits the result of eventWithDefaults.
func (f *fixture) logWithDefaults(event maillog.Event) Effects {
	return f.step(f.eventWithDefaults(event))
}

// parseAndLog submits the events of syslog lines, which lack the timestamp and the host name.
func (f *fixture) parseAndLog(parser *maillog.Parser, lines ...string) {
	for _, line := range lines {
		var event maillog.Event
		if parser.Parse([]byte(f.now.Format(time.RFC3339)+" mx1 "+line), f.now, &event) {
			f.step(Event{&event})
		}
	}
}

// currentEvidence returns the score and the counts of a client.
func (f *fixture) currentEvidence(a string) score.Evidence {
	return f.opts.History.Standing(addr(a), f.now).Evidence
}

func TestAttackLongBeforeFirstStartAddsPointsButNoBlock(t *testing.T) {
	for name, attack := range map[string]maillog.Event{
		"dictionary attack": {Kind: maillog.UnknownRecipient, Count: 20},
		"storm":             {Kind: maillog.Disconnect, Count: stormLimit},
	} {
		for age, want := range map[time.Duration]bool{ongoingAttackWindow / 2: true, 2 * ongoingAttackWindow: false} {
			t.Run(fmt.Sprint(name, ", ", age), func(t *testing.T) {
				f := newFixture(t)
				attack.Time = f.now.Add(-age)

				f.Step(&Clock{Now: f.now, FirstStart: f.now}, f.eventWithDefaults(attack), &Effects{})

				f.wantBlockedIf(client, want)
				if f.currentEvidence(client).Score == 0 {
					t.Error("the client has no points, want those of the attack")
				}
			})
		}
	}
}

func TestRotatedLineWithoutTimestampGetsTimeOfLog(t *testing.T) {
	f := newFixture(t)
	at := Clock{Now: f.now, Backfill: true}
	loggedAt := f.now.Add(-time.Hour)
	attack := maillog.Event{Kind: maillog.UnknownRecipient, Source: addr(client), Count: 20}

	f.Step(&at, f.eventWithDefaults(maillog.Event{Kind: maillog.Connect, Time: loggedAt}), &Effects{})
	f.Step(&at, Event{&attack}, &Effects{})

	if got := f.currentEvidence(client).Last; !got.Equal(loggedAt) {
		t.Errorf("the offence is dated %v, want %v", got, loggedAt)
	}
	f.wantNotBlocked(client)
}

func TestPreventedMessageEarnsCreditButPassesNoTrial(t *testing.T) {
	f := newTrialFixture(t, noHistory, maillog.UnknownRecipient)
	f.wantConnectionsAdmitted(client, 2)
	before := f.currentEvidence(client).Score

	f.step(PreventedEvent(f.eventWithDefaults(maillog.Event{Kind: maillog.Delivered})))

	f.wantBlocked(client)
	if got := f.currentEvidence(client).Score; got >= before {
		t.Errorf("the score is %v, want less than %v", got, before)
	}
}

func TestRejectedSpamDoesNotBlockRegularSender(t *testing.T) {
	rejected := maillog.Event{Kind: maillog.SpamReject, MTA: maillog.Postfix}
	discarded := maillog.Event{Kind: maillog.SpamReject, MTA: maillog.Postfix, RevokesDelivery: true}
	rejectedBySendmail := maillog.Event{Kind: maillog.SpamReject, MTA: maillog.Sendmail, RevokesDelivery: true}
	guess := maillog.Event{Kind: maillog.UnknownRecipient}

	for name, tt := range map[string]struct {
		mailDays  uint32
		offence   maillog.Event
		isBlocked bool
	}{
		"mail on two days":           {mailDays: 2, offence: rejected},
		"mail on one day":            {mailDays: 1, offence: rejected, isBlocked: true},
		"Sendmail, mail on two days": {mailDays: 2, offence: rejectedBySendmail},
		"Sendmail, mail on one day":  {mailDays: 1, offence: rejectedBySendmail, isBlocked: true},
		"discarded spam":             {mailDays: 2, offence: discarded, isBlocked: true},
		"another offence":            {mailDays: 2, offence: guess, isBlocked: true},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			for range tt.mailDays {
				f.logEvent(maillog.Delivered, client)
				f.logEvent(maillog.Recipient, client)
				f.wait(day)
			}
			f.receiveOtherMail(100) // so that the client is no major sender

			for range 30 {
				if tt.offence.RevokesDelivery {
					f.logEvent(maillog.Delivered, client)
				}
				f.logWithDefaults(tt.offence)
			}

			f.wantBlockedIf(client, tt.isBlocked)
			if got := f.currentEvidence(client).Accepted; got != tt.mailDays {
				t.Errorf("%d messages count as accepted, want only the %d legitimate ones", got, tt.mailDays)
			}
		})
	}
}

func TestSpamOfUserIsOnRecordWithoutPoints(t *testing.T) {
	f := newFixture(t)
	for range 2 { // the client is also a regular sender
		f.logEvent(maillog.Delivered, client)
		f.wait(day)
	}

	f.logWithDefaults(maillog.Event{Kind: maillog.SpamReject, Submission: true, Count: 30})

	f.wantNotBlocked(client)
	if got := f.currentEvidence(client).Counts[maillog.SpamReject]; got != 30 {
		t.Errorf("the evidence has %d spam rejections, want 30", got)
	}
}

func TestForeignRecipientsOfUnknownClientAreRelayAttempts(t *testing.T) {
	for name, tt := range map[string]struct {
		domains            int
		isKnown, isBlocked bool
	}{
		"many domains": {domains: 20, isBlocked: true},
		"one domain":   {domains: 1},
		"known client": {domains: 20, isKnown: true},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			if tt.isKnown {
				f.logName(maillog.Delivered, client, ownName)
			}

			for i := range 20 {
				recipient := nthName(1 + i%tt.domains)
				f.logWithDefaults(maillog.Event{Kind: maillog.Other, ForeignRecipient: true, OrigRecipient: recipient})
			}
			f.wantBlockedIf(client, tt.isBlocked)
		})
	}
}

// A recipient that has counted in a trial adds no more points, but a message to it is still no good mail.
func TestBounceForRecipientFromTrialIsRepeatedMiss(t *testing.T) {
	f := newTrialFixture(t, noHistory, maillog.UnknownRecipient)
	recipient := f.newName()
	f.connect(client, 1)
	f.logName(maillog.UnknownRecipient, client, recipient)
	f.logEvent(maillog.Delivered, client)
	f.wantNotBlocked(client)

	f.logEvent(maillog.Delivered, client)
	f.logWithDefaults(maillog.Event{Kind: maillog.UnknownRecipient, User: recipient, RevokesDelivery: true})

	if got := f.currentEvidence(client).Accepted; got != 1 {
		t.Errorf("%d messages count as accepted, want only the one that has not bounced", got)
	}
	if got, _ := f.AllowanceOf(addr(client), f.now); got.Repeats != 1 {
		t.Errorf("the allowance counts %v repeats, want 1", got.Repeats)
	}
}

func TestBounceOfSubmittedMessageDoesNotAffectDailyTrial(t *testing.T) {
	for name, isSubmitted := range map[string]bool{"message of a user": true, "message of the trial": false} {
		t.Run(name, func(t *testing.T) {
			f := newDailyFixture(t, maillog.UnknownRecipient)
			f.connect(client, 1)
			f.logEvent(maillog.Delivered, client)

			f.logWithDefaults(maillog.Event{Kind: maillog.Other, RevokesDelivery: true, Submission: isSubmitted})
			for range 3 {
				f.wait(time.Hour)
			}
			f.wantBlockedIf(client, !isSubmitted)
		})
	}
}

func TestOnlyNewComplaintCausesBlock(t *testing.T) {
	for name, tt := range map[string]struct {
		Complaints
		wantDecisions int
	}{
		"many":           {Complaints{Reporters: 50, Weight: 50, IsNew: true}, 1},
		"one":            {Complaints{Reporters: 1, Weight: 1, IsNew: true}, 0},
		"restored":       {Complaints{Reporters: 50, Weight: 50}, 0},
		"trusted client": {Complaints{Reporters: 50, Weight: 50, IsNew: true, IsTrusted: true}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			tt.Client = addr(client)
			tt.Time = f.now

			if got := len(f.step(tt.Complaints).Decisions); got != tt.wantDecisions {
				t.Errorf("the complaints lead to %d decisions, want %d", got, tt.wantDecisions)
			}
			f.wantBlockedIf(client, tt.wantDecisions > 0)
		})
	}
}
