package engine

import (
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/detect/allowance"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/detect/trials"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// The tests in this file cover which mail earns daily trials, and which passes them.

func (f *fixture) wantDailyTrialsIf(want bool) {
	f.t.Helper()
	if got := f.probation().Daily != trials.Denied; got != want {
		f.t.Errorf("the client gets daily trials: %t, want %t", got, want)
	}
}

func TestMailOnOneOfTwoBlockingPeersEarnsDailyTrials(t *testing.T) {
	peers := []string{"mx2", "mx3"}
	for _, receiver := range peers {
		f := newFixture(t)
		for _, peer := range peers {
			summary := score.Summary{Points: 100, HasDelivered: peer == receiver}
			f.addBlockBy(peer, blockWithSummary(block.Dictionary, summary))
		}
		f.wantDailyTrialsIf(true)
	}
}

func TestUndeliveredMessageOnBackupMXEarnsNoDailyTrials(t *testing.T) {
	f := newFixture(t)
	f.logEvent(maillog.RelayDenied, client)
	f.addBlockBy("mx2", block.Entry{Cause: block.Dictionary})
	f.beginTrial(client)

	f.logEvent(maillog.Delivered, client)
	f.wantDailyTrialsIf(false)
}

func TestDiscardOfOnlyMessageEndsDailyTrials(t *testing.T) {
	for name, tt := range map[string]struct {
		beforeDiscard func(*fixture)
		wantDaily     bool
	}{
		"only message":          {func(*fixture) {}, false},
		"only message, restart": {(*fixture).restart, false},
		"mail on a peer":        {func(f *fixture) { f.countOnPeer(allowance.Update{Hits: 1}) }, true},
		"second message":        {func(f *fixture) { f.logEvent(maillog.Delivered, client) }, true},
		"second message, restart": {func(f *fixture) {
			f.logEvent(maillog.Delivered, client)
			f.restart()
		}, true},
	} {
		t.Run(name, func(t *testing.T) {
			f := newTrialFixture(t, noHistory, maillog.AuthFailure) // mail does not lift this block
			f.beginTrial(client)
			f.logEvent(maillog.Delivered, client)
			f.wantDailyTrialsIf(true)

			f.wait(time.Hour)
			tt.beforeDiscard(f)
			f.discardMessage()
			f.wantDailyTrialsIf(tt.wantDaily)
		})
	}
}

func TestDiscardDoesNotEndDailyTrialOfSenderThatPeerReportsLater(t *testing.T) {
	f := newTrialFixture(t, noHistory, maillog.RelayDenied)
	f.beginTrial(client)
	f.wait(day)
	f.opts.History.Senders.MergeFromPeer([]netip.Addr{addr(client)}, f.now)
	f.beginTrial(client)

	f.logEvent(maillog.Delivered, client)
	f.discardMessage()
	f.wantDaily(trials.Running)
}

func TestDailyTrialLiftsNothingAfterStricterBlock(t *testing.T) {
	for name, entry := range map[string]block.Entry{
		"feed":        {Cause: block.Feed, Prefix: prefix("198.18.0.0/24")},
		"brute force": {Cause: block.AuthBrute},
		"firewall":    blockWithFirewall,
	} {
		f := newDailyFixture(t, maillog.RelayDenied)
		f.logEvent(maillog.Delivered, client)
		f.addBlockBy("mx1", entry)

		if lifts := f.wait(dailyPeriod).Lifts; len(lifts) > 0 {
			t.Errorf("%s: the trial ends with the lifts %+v, want none", name, lifts)
		}
	}
}
