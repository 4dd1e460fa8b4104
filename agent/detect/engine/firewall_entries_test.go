package engine

import (
	"slices"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config/rules"
	"github.com/mxshield/mxshield/agent/detect/allowance"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// wantFirewallGrounds checks the cause of the client's own block, and whether unknown recipients explain it.
func (f *fixture) wantFirewallGrounds(wantCause block.Cause, wantMisses bool) {
	f.t.Helper()
	blocks := f.opts.Table.CoveringBlocks(singleAddress(addr(client)), f.now)
	narrowest := blocks[len(blocks)-1]
	summary, _ := score.DecodeSummary(narrowest.Grounds)
	hasMisses := slices.ContainsFunc(summary.Rules, func(r score.SummaryRule) bool {
		return r.Rule == rules.UnknownRecipient
	})

	if narrowest.Cause != wantCause || hasMisses != wantMisses {
		f.t.Errorf("the block has the cause %v, and lists unknown recipients: %t, want %v and %t",
			narrowest.Cause, hasMisses, wantCause, wantMisses)
	}
}

func TestFirewallReplacesTheGroundsOfAnyBlockButBruteForce(t *testing.T) {
	network := block.Entry{Prefix: prefix("198.18.0.0/24"), Cause: block.AuthBrute}
	for name, tt := range map[string]struct {
		before func(*fixture)
		want   block.Cause
	}{
		"relaying":    {func(f *fixture) { f.repeatUntilBlocked(maillog.RelayDenied, client) }, block.Dictionary},
		"brute force": {func(f *fixture) { f.repeatUntilBlocked(maillog.AuthFailure, client) }, block.AuthBrute},

		"brute force from its network": {func(f *fixture) { f.addBlock(network) }, block.Dictionary},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			tt.before(f)
			f.guess(60)
			f.wantState(client, firewalled)
			f.wantFirewallGrounds(tt.want, tt.want == block.Dictionary)
		})
	}
}

func TestListedClientStaysBlockedAfterItsFirewall(t *testing.T) {
	f := newFixture(t)
	f.guess(60)
	f.now = f.firewalledUntil().Add(-time.Minute)

	f.confirmListing(client)
	f.wait(time.Hour)
	f.wantState(client, blocked)
}

func TestFirewallWithinABlockDoesNotLengthenTheNext(t *testing.T) {
	f := newFixture(t)
	wantOneBlock := func(state, after string) {
		t.Helper()
		f.wantState(client, state)
		if got := f.standing(addr(client)).PriorBlocks; got != 1 {
			t.Fatalf("after %s, %d blocks are on record, want 1", after, got)
		}
	}

	f.guess(60)
	wantOneBlock(firewalled, "the firewall")

	f.wait(day)
	f.applyEntry(block.NewLift(prefix(client+"/32"), block.Dictionary, block.ScopeMX, ""))
	f.step(Lifted(prefix(client + "/32")))
	f.guess(1)
	wantOneBlock(firewalled, "a lift and a miss")

	f.logForLedger(asMiss(maillog.Event{HasVerifiedName: true}))
	f.settle()
	wantOneBlock(blocked, "the end of the firewall")
}

func TestNameInTheLogEndsFirewall(t *testing.T) {
	f := newFixture(t)
	f.guess(60)
	f.logForLedger(asMiss(maillog.Event{HasVerifiedName: true}))
	f.settle()

	f.wantState(client, blocked)
	f.wantFirewallGrounds(block.Dictionary, true)
	if got := f.TakeAllowanceReports(); len(got) > 0 {
		t.Errorf("a single host has the reports %+v, want none", got)
	}
}

func TestProbationNamesTheExceededAllowance(t *testing.T) {
	for name, tt := range map[string]struct {
		exceeds    bool
		size, want int
	}{
		"block for the score":     {false, 0, 0},
		"firewall":                {true, allowance.Small, allowance.Small},
		"firewall without a size": {true, 0, allowance.Medium},
	} {
		summary := score.Summary{AllowanceResult: score.AllowanceResult{
			ExceedsAllowance: tt.exceeds,
			IsFirewalled:     tt.exceeds,
			AllowanceSize:    tt.size,
		}}
		f := newFixture(t)
		f.addBlock(block.Entry{Prefix: prefix(client + "/32"), Cause: block.Dictionary, Grounds: summary.Encode()})
		if got := f.probation().AllowanceSize; got != tt.want {
			t.Errorf("%s: AllowanceSize = %d, want %d", name, got, tt.want)
		}
	}
}

func TestFailedLoginsReplaceTheGroundsOfBlockForOneGuess(t *testing.T) {
	f := newFixture(t)
	f.needsPTR = true
	for range 20 {
		f.logEvent(maillog.AuthFailure, client)
	}
	f.wantSavedVerdicts(1)
	f.addBlockBy("mx1", blockWithSummary(block.AuthBrute, score.Summary{BruteForceSources: 100}))

	f.step(PTRResult{PTRQuery: PTRQuery{Prefix: prefix(client + "/32"), Client: addr(client)}})
	if got := f.blockSummary(); got.BruteForceSources > 0 || got.Points == 0 {
		t.Errorf("the summary of the extended block is %+v, want the points of the failed logins", got)
	}
}
