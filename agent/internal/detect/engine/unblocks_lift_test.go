package engine

import (
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

func TestBlockThatOutlastsALiftPreventsTrials(t *testing.T) {
	f := newTrialFixture(t, maillog.None, maillog.UnknownRecipient)
	f.apply(block.Entry{Prefix: prefix("198.18.0.0/24"), Cause: block.Feed})
	f.applyEntry(block.Entry{Prefix: prefix(client + "/32"), Kind: block.Clear, Cause: block.AuthBrute})

	f.wantAdmitted(client, 0)
}

func TestLiftThatEndsNothingIsNotRecorded(t *testing.T) {
	f := newTrialFixture(t, maillog.None, maillog.AuthFailure)
	if f.lift(prefix(client+"/32"), block.Dictionary, "") {
		t.Error("lift for a dictionary attack = true, want false for a client that is blocked for brute force")
	}

	f.step(Delisted(prefix(client + "/32")))
	if f.opts.Trials.WasLiftedByLogin(prefix(client+"/32"), f.now) {
		t.Error("the schedule has recorded a lift, want none")
	}
}

func TestBruteForceAfterALiftOfPort25IsANewBlock(t *testing.T) {
	f := newTrialFixture(t, maillog.None, maillog.UnknownRecipient)
	f.connect(client, 1)
	f.log(maillog.Delivered, client)
	f.wait(2 * day)

	f.repeatUntilBlocked(maillog.AuthFailure, client)
	if got := f.probation().Until.Sub(f.now); got != 6*day {
		t.Errorf("the block lasts %s, want six days, as without the lift", got)
	}
}

// Release 0.5.0 changes the cause of a brute-force block when it extends the block.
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

	f.log(maillog.Delivered, client)
	f.wantBlocked(client, true)

	f.log(maillog.AuthSuccess, client)
	f.wantBlocked(client, false)
}
