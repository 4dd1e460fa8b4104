package engine

import (
	"fmt"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/detect/trials"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// A blocked client that has delivered mail also gets port 25, for two hours at a time.

const (
	dailyPeriod      = 2 * time.Hour
	dailyConnections = 12 // without the mail server's process limit
)

// newDailyFixture returns a fixture whose client is blocked for an offence, and has just begun its first daily trial.
func newDailyFixture(t *testing.T, offence maillog.Kind) *fixture {
	f := newTrialFixture(t, maillog.Delivered, offence)
	f.wait(day - firstPause)
	f.wantConnectionsAdmitted(client, dailyConnections)
	return f
}

func (f *fixture) wantDaily(want trials.Outcome) {
	f.t.Helper()
	if got := f.probation().LastDaily; got.Outcome != want {
		f.t.Fatalf("the daily trial is %+v, want the outcome %d", got, want)
	}
}

func (f *fixture) logEvents(kind maillog.Kind, n int) {
	for range n {
		f.answerLookups(f.logEvent(kind, client))
	}
}

func (f *fixture) connectToIMAP() Effects {
	c := smtpConnection(client, f.nextPort())
	c.Port = 993
	c.Service = maillog.ServiceMailbox
	return f.step(Attempt{Connection: c, IsOpen: true})
}

func TestOnlyMailEarnsDailyTrials(t *testing.T) {
	for _, past := range []maillog.Kind{noHistory, maillog.AuthSuccess, maillog.Delivered} {
		p := newTrialFixture(t, past, maillog.UnknownRecipient).probation()

		var want time.Time
		if past == maillog.Delivered {
			want = p.Since.Add(time.Hour)
		}
		if !p.NextDaily.Equal(want) {
			t.Errorf("after an event of kind %s, the daily trial is due at %v, want %v", past, p.NextDaily, want)
		}
	}
}

func TestWhatEndsADailyTrial(t *testing.T) {
	for _, tt := range []struct {
		offence maillog.Kind
		count   int
		want    trials.Outcome
	}{
		{maillog.SpamReject, 2000, trials.Running},
		{maillog.RelayDenied, 2000, trials.Running},
		{maillog.UnknownRecipient, 1500, trials.Running},
		{maillog.UnknownRecipient, 1510, trials.Failed},
		{maillog.AuthFailure, 6, trials.Running}, // they may come from the users' ports
		{maillog.AuthFailure, 24, trials.Failed},
		{maillog.Trap, 1, trials.Running},
		{maillog.Trap, 2, trials.Failed},
	} {
		t.Run(fmt.Sprint(tt.count, " ", tt.offence), func(t *testing.T) {
			f := newDailyFixture(t, maillog.RelayDenied)
			f.logEvents(tt.offence, tt.count/2)
			f.restart()
			f.logEvents(tt.offence, tt.count-tt.count/2)

			f.wantDaily(tt.want)
			if isAdmitted := f.connect(client, 1) > 0; isAdmitted != (tt.want == trials.Running) {
				t.Errorf("the next connection is admitted: %t, want %t", isAdmitted, !isAdmitted)
			}
		})
	}
}

func TestDailyTrialsAllow500RecipientsADay(t *testing.T) {
	f := newDailyFixture(t, maillog.RelayDenied)
	f.logEvents(maillog.UnknownRecipient, 1400)
	f.wait(30 * time.Hour)
	f.wantConnectionsAdmitted(client, dailyConnections)

	const unused, restored = 100, 625
	f.logEvents(maillog.UnknownRecipient, unused+restored)
	f.wantDaily(trials.Running)
	f.logEvents(maillog.UnknownRecipient, 10)
	f.wantDaily(trials.Failed)
}

func TestBacklogBeforeFirstDeliveryCanDrain(t *testing.T) {
	f := newTrialFixture(t, noHistory, maillog.RelayDenied)
	f.connect(client, 1)
	f.wait(3 * day)
	f.logEvent(maillog.Delivered, client)
	f.repeatUntilBlocked(maillog.RelayDenied, client)

	f.wait(day)
	f.connect(client, 1)
	f.logEvents(maillog.UnknownRecipient, 5*500)
	f.wantDaily(trials.Running)
}

func TestDailyTrialLiftsBlockAtItsEnd(t *testing.T) {
	for name, tt := range map[string]struct {
		offence              maillog.Kind
		messages, recipients int
		wantLift             bool
	}{
		"within the budget": {maillog.RelayDenied, 1, 19, true},
		"no message":        {maillog.RelayDenied, 0, 0, false},
		"brute force":       {maillog.AuthFailure, 1, 0, false},
	} {
		t.Run(name, func(t *testing.T) {
			f := newDailyFixture(t, tt.offence)
			f.logEvents(maillog.Delivered, tt.messages)
			f.logEvents(maillog.UnknownRecipient, tt.recipients)
			f.restart()

			f.wait(dailyPeriod - time.Second)
			f.wantBlocked(client)
			f.wait(time.Second)
			f.wantBlockedIf(client, !tt.wantLift)
		})
	}
}

func TestBlockIsLiftedAnHourAfterItsBacklog(t *testing.T) {
	f := newDailyFixture(t, maillog.RelayDenied)
	f.logEvents(maillog.UnknownRecipient, 300)
	f.logEvents(maillog.Delivered, 1)
	f.wait(40 * time.Minute)
	f.logEvents(maillog.UnknownRecipient, 1)

	f.wait(time.Hour - time.Second)
	f.wantBlocked(client)
	f.wait(time.Second)
	f.wantNotBlocked(client)
}

func TestBusyClientIsLiftedAlthoughItBeginsNextPeriod(t *testing.T) {
	f := newDailyFixture(t, maillog.RelayDenied)
	f.logEvents(maillog.Delivered, 1)
	f.disconnect()

	f.now = f.now.Add(dailyPeriod)
	f.connect(client, 1)
	f.wait(time.Second)
	f.wantNotBlocked(client)
}

func TestDailyTrialIsRenewedUpTo500OtherOffences(t *testing.T) {
	f := newDailyFixture(t, maillog.RelayDenied)
	nextDay := f.now.Add(day)
	for range 5 {
		f.logEvents(maillog.RelayDenied, 100)
		f.restart()
		f.wait(dailyPeriod)
		f.wantConnectionsAdmitted(client, dailyConnections)
	}

	f.logEvents(maillog.RelayDenied, 1)
	f.wantDaily(trials.Failed)
	if got := f.probation().NextDaily; !got.Equal(nextDay) {
		t.Errorf("the next daily trial is due at %v, want %v", got, nextDay)
	}
}

func TestFailedLoginOnPort25EndsDailyTrial(t *testing.T) {
	f := newDailyFixture(t, maillog.AuthFailure)
	f.logEvents(maillog.AuthFailure, 1)
	f.wantDaily(trials.Failed)
}

func TestDailyTrialContinuesInNextBlock(t *testing.T) {
	f := newTrialFixture(t, maillog.Delivered, maillog.RelayDenied)
	f.wait(f.probation().Until.Sub(f.now) - time.Minute)
	f.wantConnectionsAdmitted(client, dailyConnections)
	wantNext := f.now.Add(dailyPeriod)

	f.wait(2 * time.Minute)
	f.wantBlockedIf(client, false)
	f.repeatUntilBlocked(maillog.RelayDenied, client)

	f.wantConnectionsAdmitted(client, dailyConnections)
	if got := f.probation().NextDaily; !got.Equal(wantNext) {
		t.Errorf("the next daily trial is due at %v, want %v", got, wantNext)
	}
}

// The events of this test name no port, like those of Exim.
func TestGuesserDoesNotDisturbDailyTrial(t *testing.T) {
	f := newDailyFixture(t, maillog.AuthFailure)
	f.connectToIMAP()
	f.logEvents(maillog.AuthFailure, 6)
	f.wantDaily(trials.Running)
	if got := len(f.OpenTrialConnections()); got != dailyConnections {
		t.Errorf("%d connections are open, want the %d of the queue", got, dailyConnections)
	}

	if offer := f.connectToIMAP().Trials.Offers[0]; offer.Count > 0 || offer.Port != 993 {
		t.Errorf("the guesser's next attempt gets %+v, want a wait for port 993 alone", offer)
	}

	f.logEvents(maillog.AuthFailure, 20) // its closed connection cannot explain so many
	f.wantDaily(trials.Failed)
}

func TestLoginLiftsBlockDuringDailyTrial(t *testing.T) {
	f := newDailyFixture(t, maillog.AuthFailure)
	if f.connectToIMAP().Trials.Grants[0].Duration == 0 {
		t.Fatal("the connection to IMAP is revoked, want an ordinary trial")
	}
	f.logEvent(maillog.AuthSuccess, client)
	f.wantBlockedIf(client, false)
}

func TestLoginInDailyTrialDoesNotLiftEachRelapse(t *testing.T) {
	f := newDailyFixture(t, maillog.AuthFailure)
	f.logName(maillog.AuthSuccess, client, ownName)
	f.wantBlockedIf(client, false)

	f.wait(time.Second)
	f.repeatUntilBlocked(maillog.AuthFailure, client)
	f.wantConnectionsAdmitted(client, dailyConnections)
	f.logName(maillog.AuthSuccess, client, ownName)
	f.wantBlocked(client)
}

func TestOldPasswordOnOpenPortDoesNotEndDailyTrial(t *testing.T) {
	f := newFixture(t)
	f.logEvent(maillog.Delivered, client)
	f.logName(maillog.AuthFailure, client, ownName)
	f.repeatUntilBlocked(maillog.RelayDenied, client)

	f.wait(day)
	f.connect(client, 1)
	f.logName(maillog.AuthFailure, client, ownName)
	f.wantDaily(trials.Running)
}

func TestDailyTrialSurvivesClockStepBack(t *testing.T) {
	f := newDailyFixture(t, maillog.RelayDenied)
	f.wait(day)
	f.connect(client, 1)

	f.wait(-6 * time.Hour)
	f.wantConnectionsAdmitted(client, dailyConnections)
	f.wantConnectionsRevoked(f.wait(time.Second), 0)
}

// One message makes no known sender, so the other nodes learn of it only from the block.
func TestPeerGivesDailyTrials(t *testing.T) {
	origin := newTrialFixture(t, maillog.Delivered, maillog.AuthFailure)
	entry := *origin.opts.Table.Decide(singleAddress(addr(client)), origin.now).By

	f := newFixture(t)
	f.opts.Node = "mx2"
	f.now = entry.Since
	f.applyEntry(block.Entry{
		Prefix:  entry.Prefix,
		Kind:    entry.Kind,
		Cause:   entry.Cause,
		Scope:   entry.Scope,
		Until:   entry.Until,
		Grounds: entry.Grounds,
	})

	f.wait(day)
	f.wantConnectionsAdmitted(client, dailyConnections)
}

func TestDailyTrialsGetHalfOfTheProcesses(t *testing.T) {
	for limit, want := range map[int]int{0: dailyConnections, 1: 1, 20: 10, 100: 50, 1000: 50} {
		f := newTrialFixture(t, maillog.Delivered, maillog.RelayDenied)
		f.wait(day)
		out := f.step(Attempt{Connection: smtpConnection(client, 1), ProcessLimit: limit})
		if got := out.Trials.Offers[0].Count; got != want {
			t.Errorf("with a process limit of %d, %d connections are offered, want %d", limit, got, want)
		}
	}
}

func TestBotsShareTheConnectionsOfDailyTrials(t *testing.T) {
	f := newTrialFixture(t, maillog.Delivered, maillog.RelayDenied)
	const unknown = "198.20.0.1"
	f.repeatUntilBlocked(maillog.RelayDenied, unknown)

	var bots []string
	for i := range 200 {
		bots = append(bots, fmt.Sprintf("198.19.%d.1", i))
		f.logEvent(maillog.Delivered, bots[i])
		f.repeatUntilBlocked(maillog.RelayDenied, bots[i])
	}
	f.waitWithRetry(unknown, day)

	// The bots hold their connections, and always come before the client.
	for minute := 0; ; minute++ {
		for _, bot := range bots {
			f.connect(bot, 3)
		}
		if got := len(f.OpenTrialConnections()); got != dailyConnections {
			t.Fatalf("after %d minutes, the bots have %d connections, want %d", minute, got, dailyConnections)
		}

		if out := f.step(Attempt{Connection: smtpConnection(unknown, 1)}); out.Trials.Offers[0].Count == 0 {
			t.Fatalf("after %d minutes, an unknown client gets no offer, want an ordinary trial", minute)
		}
		if f.connect(client, 1) > 0 {
			break
		}
		if minute == 90 {
			t.Fatal("the client is still waiting after 90 minutes, want its daily trial")
		}
		f.wait(time.Minute)
	}
	f.wantDaily(trials.Running)

	// A trial that has yielded its share continues when the others have left.
	f.disconnect()
	f.wait(time.Minute)
	f.wantConnectionsAdmitted(bots[0], dailyConnections)
}

func TestDiscardedMessagePassesNoDailyTrial(t *testing.T) {
	for accepted, wantBlock := range map[int]bool{1: true, 2: false} {
		f := newDailyFixture(t, maillog.RelayDenied)
		f.logEvents(maillog.Delivered, accepted)
		f.discardMessage()

		f.wait(2 * time.Hour)
		f.wantBlockedIf(client, wantBlock)
	}
}

// discardMessage logs that the client's last message has reached no mailbox.
func (f *fixture) discardMessage() {
	event := maillog.Event{Kind: maillog.Other, Source: addr(client), Time: f.now, Count: 1, RevokesDelivery: true}
	f.step(Event{&event})
}

func TestDiscardedMessageDoesNotEndDailyTrialForMailOnPeer(t *testing.T) {
	f := newNamedFixture(t, "mx2")
	f.wait(day)
	f.pull(newTrialFixture(t, maillog.Delivered, maillog.RelayDenied))
	f.wait(day)
	f.connect(client, 1)

	f.logEvent(maillog.Delivered, client)
	f.discardMessage()
	f.wantDaily(trials.Running)
}
