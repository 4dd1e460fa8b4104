package engine

import (
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

func TestBlockThatOutlastsALiftPreventsTrials(t *testing.T) {
	x := newTrialFixture(t, maillog.None, maillog.UnknownRecipient)
	x.apply(block.Entry{Prefix: prefix("198.18.0.0/24"), Cause: block.Feed})
	_, err := x.opts.Table.Apply(block.Entry{Prefix: prefix(client + "/32"), Kind: block.Clear, Cause: block.AuthBrute}, x.now)
	x.must(err)

	x.wantAdmitted(client, 0)
}

func TestLiftThatEndsNothingIsNotRecorded(t *testing.T) {
	x := newTrialFixture(t, maillog.None, maillog.AuthFailure)
	if x.lift(prefix(client+"/32"), block.Dictionary, "") {
		t.Error("lift for a dictionary attack = true, want false for a client that is blocked for brute force")
	}

	x.step(Delisted(prefix(client + "/32")))
	if x.opts.Trials.WasLiftedByLogin(prefix(client+"/32"), x.now) {
		t.Error("the schedule has recorded a lift, want none")
	}
}

func TestBruteForceAfterALiftOfPort25IsANewBlock(t *testing.T) {
	x := newTrialFixture(t, maillog.None, maillog.UnknownRecipient)
	x.connect(client, 1)
	x.log(maillog.Delivered, client)
	x.wait(2 * day)

	x.repeatUntilBlocked(maillog.AuthFailure, client)
	if got := x.probation().Until.Sub(x.now); got != 6*day {
		t.Errorf("the block lasts %s, want six days, as without the lift", got)
	}
}

// Release 0.5.0 changes the cause of a brute-force block when it extends the block.
func TestLoginLiftsBruteForceBlockWithAnotherCause(t *testing.T) {
	x := newFixture(t)
	entry := block.Entry{
		Prefix: prefix(client + "/32"),
		Kind:   block.Block,
		Cause:  block.Dictionary,
		Scope:  block.ScopeAll,
	}
	entry.Until = x.now.Add(day)
	_, err := x.opts.Table.Apply(entry, x.now)
	x.must(err)
	x.wait(time.Hour)
	x.connect(client, 1)

	x.log(maillog.Delivered, client)
	x.wantBlocked(client, true)
	x.log(maillog.AuthSuccess, client)
	x.wantBlocked(client, false)
}
