package engine

import (
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// A lift is an entry of kind Clear with a cause. It does not end a feed's block of the network, which allows no trials.
func TestBlockThatOutlastsALiftPreventsTrials(t *testing.T) {
	f := newTrialFixture(t, noHistory, maillog.UnknownRecipient)
	f.addBlock(block.Entry{Prefix: prefix("198.18.0.0/24"), Cause: block.Feed})
	f.applyEntry(block.Entry{Prefix: prefix(client + "/32"), Kind: block.Clear, Cause: block.AuthBrute})

	f.wantConnectionsAdmitted(client, 0)
}

func TestLiftThatEndsNothingIsNotRecorded(t *testing.T) {
	f := newTrialFixture(t, noHistory, maillog.AuthFailure)
	ownPrefix := prefix(client + "/32")

	lifted := f.lift(ownPrefix, block.Dictionary, "")
	if lifted {
		t.Error("lift for a dictionary attack = true, want false for a client that is blocked for brute force")
	}

	f.step(Lifted(ownPrefix))
	if f.opts.Trials.WasLiftedByLogin(ownPrefix, f.now) {
		t.Error("the schedule has recorded a lift, want none")
	}
}

// A brute-force attack does not resume the lifted block. It causes a second one, which lasts twice the three days.
func TestBruteForceAfterALiftOfPort25IsANewBlock(t *testing.T) {
	f := newTrialFixture(t, noHistory, maillog.UnknownRecipient)
	f.connect(client, 1)
	f.logEvent(maillog.Delivered, client) // lifts the block
	f.wait(2 * day)

	f.repeatUntilBlocked(maillog.AuthFailure, client)
	if got := f.probation().Until.Sub(f.now); got != 6*day {
		t.Errorf("the block lasts %s, want six days, as without the lift", got)
	}
}

// A stored brute-force block may have got another cause when it was extended.
func TestLoginLiftsBruteForceBlockWithAnotherCause(t *testing.T) {
	f := newFixture(t)
	f.applyEntry(block.Entry{
		Prefix: prefix(client + "/32"),
		Kind:   block.Block,
		Cause:  block.Dictionary,
		Scope:  block.ScopeAll,
		Until:  f.now.Add(day),
	})
	f.wait(time.Hour)
	f.connect(client, 1)

	f.logEvent(maillog.Delivered, client)
	f.wantBlocked(client)

	f.logEvent(maillog.AuthSuccess, client)
	f.wantNotBlocked(client)
}

// The table rejects a lift under a manual block, and the agent would log each failure.
func TestWithdrawalWaitsForEndOfManualBlock(t *testing.T) {
	f := newFixture(t)
	source := prefix(client + "/32")
	f.addBlock(block.Entry{Prefix: source, Cause: block.Complaint})
	f.applyEntry(block.Entry{
		Prefix: prefix("198.18.0.0/24"),
		Kind:   block.Block,
		Cause:  block.Manual,
		Scope:  block.ScopeAll,
		Until:  f.now.Add(time.Minute),
	})

	if lifts := f.step(Withdrawn(source)).Lifts; len(lifts) != 0 {
		t.Errorf("got the lifts %+v under a manual block, want none", lifts)
	}

	f.wait(2 * time.Minute)
	if lifts := f.step(Withdrawn(source)).Lifts; len(lifts) != 1 || lifts[0].Err != nil {
		t.Errorf("got the lifts %+v after the manual block, want one", lifts)
	}
}
