package engine

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

func (f *fixture) wantScoreResetIf(from string, want bool) {
	f.t.Helper()
	if got := f.standing(addr(from)).Evidence.Score == 0; got != want {
		f.t.Errorf("the score of %s is reset: %t, want %t", from, got, want)
	}
}

func TestUnblockResetsScoreOfWholeSource(t *testing.T) {
	const offender, other = "2001:db8::1", "2001:db8:1::1"
	for unblocked, want := range map[string]string{
		offender + "/128": "2001:db8::/64",
		"2001:db8::/48":   "2001:db8::/48",
	} {
		f := newFixture(t)
		f.attack(offender)
		f.attack(other)

		got := f.step(Unblocked{prefix(unblocked)}).Resets
		if !slices.Equal(got, []netip.Prefix{prefix(want)}) {
			t.Errorf("the unblock of %s reports the resets %v, want %s", unblocked, got, want)
		}
		f.wantScoreResetIf(offender, true)
		f.wantScoreResetIf(other, false)
	}
}

func TestWithdrawalOfBlocksResetsScoresOnlyOnTheirNode(t *testing.T) {
	for node, want := range map[string]bool{"mx1": true, "mx2": false} {
		for _, from := range []string{client, "2001:db8::1"} {
			f := newFixture(t)
			f.attack(from)

			f.step(OriginCleared(node))
			f.wantScoreResetIf(from, want)
		}
	}
}

func TestWhenUnblocksOnPeerResetScores(t *testing.T) {
	for name, tt := range map[string]struct {
		unblocked                 string
		times                     int
		wantAtOnce, wantAfterTick bool
	}{
		"client":                     {client + "/32", 1, true, true},
		"its network":                {"198.18.0.0/24", 1, false, true},
		"another network":            {"198.19.0.0/24", 1, false, false},
		"many other networks":        {"198.19.0.0/24", maxPendingResets + 1, false, false},
		"its network in a full list": {"198.18.0.0/24", maxPendingResets, true, true},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.logEvent(maillog.UnknownRecipient, client)

			f.step(slices.Repeat(PeerEntries{{Prefix: prefix(tt.unblocked), Kind: block.Clear}}, tt.times))
			f.wantScoreResetIf(client, tt.wantAtOnce)
			f.wait(time.Second)
			f.wantScoreResetIf(client, tt.wantAfterTick)
		})
	}
}

func TestDurationOfBlockAfterLift(t *testing.T) {
	usual := newFixture(t).opts.Scoring.Block.Duration
	for name, tt := range map[string]struct {
		lifted      []time.Duration // of the blocks of different peers
		isUnblocked bool            // an operator unblocks the client after the lift
		want        time.Duration   // of the next block, which begins after an hour
	}{
		"short block":           {lifted: []time.Duration{3 * time.Hour}, want: 2 * time.Hour},
		"long block":            {lifted: []time.Duration{2 * usual}, want: usual},
		"expired block":         {lifted: []time.Duration{time.Minute}, want: usual},
		"first block is longer": {lifted: []time.Duration{5 * time.Hour, 3 * time.Hour}, want: 4 * time.Hour},
		"last block is longer":  {lifted: []time.Duration{3 * time.Hour, 5 * time.Hour}, want: 4 * time.Hour},
		"unblocked":             {lifted: []time.Duration{3 * time.Hour}, isUnblocked: true, want: usual},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			for i, d := range tt.lifted {
				f.addBlockBy(fmt.Sprint("mx", 2+i), block.Entry{Cause: block.Dictionary, Until: f.now.Add(d)})
			}
			f.applyEntry(block.NewLift(prefix(client+"/32"), block.Dictionary, block.ScopeMX, ""))
			if tt.isUnblocked {
				f.unblock(prefix(client+"/32"), time.Minute)
			}

			f.wait(time.Hour)
			f.attack(client)
			f.wantBlockLeft(client, tt.want)
		})
	}
}

func TestLiftForMailOnPeerDoesNotEndTrialForBruteForce(t *testing.T) {
	f := newTrialFixture(t, noHistory, maillog.AuthFailure)
	f.beginTrial(client)

	lift := block.NewLift(prefix(client+"/32"), block.Dictionary, block.ScopeMX, "")
	f.applyEntry(lift)
	f.wantConnectionsRevoked(f.step(PeerEntries{lift}), 0)
}

func TestProxyLosesOnlyBlockForHealthChecks(t *testing.T) {
	for name, tt := range map[string]struct {
		node        string
		entry       block.Entry
		wantBlocked bool
	}{
		"health checks": {"mx1", block.Entry{Cause: block.ProtocolAbuse}, false},
		"another cause": {"mx1", block.Entry{Cause: block.Dictionary}, true},
		"network":       {"mx1", block.Entry{Cause: block.ProtocolAbuse, Prefix: prefix("198.18.0.0/24")}, true},
		"on a peer":     {"mx2", block.Entry{Cause: block.ProtocolAbuse}, true},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.addBlockBy(tt.node, tt.entry)

			f.step(Proxy(addr(client)))
			f.wantBlockedIf(client, tt.wantBlocked)
		})
	}
}
