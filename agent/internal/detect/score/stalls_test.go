package score

import (
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

var (
	stallingClient = netip.MustParseAddr("198.18.0.1")
	stallTime      = time.Date(2026, 12, 21, 12, 0, 0, 0, time.UTC)
)

// stallUntilVerdict scores a stall every three minutes, and returns how many it took. It returns 0 after ten.
func stallUntilVerdict(s *Scorer, stall Stall) (n int, v Verdict) {
	for i := range 10 {
		if v, ok := s.ObserveStall(stall, stallTime.Add(time.Duration(i)*3*time.Minute)); ok {
			return i + 1, v
		}
	}
	return 0, v
}

func TestRepeatedStallsBlockFloodedPorts(t *testing.T) {
	for _, c := range []struct {
		stall        Stall
		wantStalls   int
		wantScope    block.Scope
		wantReason   string
		wantEvidence string
	}{
		{Stall{NoServerName: true}, 2, block.ScopeMX, "stalled-no-name 2x", "2 stalled sessions, 0 messages accepted, in 3 min"},
		{Stall{}, 3, block.ScopeMX, "stalled 3x", "3 stalled sessions, 0 messages accepted, in 6 min"},
		{Stall{Submission: true}, 3, block.ScopeAll, "stalled-submission 3x", "3 stalled sessions, 0 messages accepted, in 6 min"},
	} {
		c.stall.Source = stallingClient
		n, v := stallUntilVerdict(New(DefaultConfig()), c.stall)
		if n != c.wantStalls || v.Cause != block.Flood || v.Scope != c.wantScope || v.Until.Sub(v.Since) != 72*time.Hour {
			t.Errorf("%+v: after %d stalls: cause %s, scope %s, until %s; want %d stalls, flood, %s and three days",
				c.stall, n, v.Cause, v.Scope, v.Until, c.wantStalls, c.wantScope)
		}
		summary := v.Evidence.Summary()
		replicated, err := DecodeSummary(summary.Encode())
		if err != nil || replicated.Reason() != c.wantReason || v.Evidence.Describe() != c.wantEvidence {
			t.Errorf("%+v: reason %q (%v) and evidence %q, want %q and %q",
				c.stall, replicated.Reason(), err, v.Evidence.Describe(), c.wantReason, c.wantEvidence)
		}
	}
}

func TestStallsOfClientWithHistoryAddNoPoints(t *testing.T) {
	for _, kind := range []maillog.Kind{maillog.Delivered, maillog.AuthSuccess} {
		s := New(DefaultConfig())
		s.Observe(&maillog.Event{Kind: kind, Source: stallingClient, Count: 1, User: 1, Time: stallTime}, stallTime)
		if n, _ := stallUntilVerdict(s, Stall{Source: stallingClient, NoServerName: true}); n != 0 {
			t.Errorf("after an event %s, the client is blocked for %d stalls", kind, n)
		}
	}
}

func TestOnlyStallsWithoutServerNameBlockNetwork(t *testing.T) {
	for stall, want := range map[Stall]bool{{NoServerName: true}: true, {}: false, {Submission: true}: false} {
		s := New(DefaultConfig())
		blocked := false
		for i := range 100 {
			stall.Source = netip.AddrFrom4([4]byte{198, 18, 0, byte(i)})
			v, ok := s.ObserveStall(stall, stallTime)
			blocked = blocked || ok && v.Prefix.Bits() == 24
		}
		if blocked != want {
			t.Errorf("%+v from 100 addresses: network blocked is %v, want %v", stall, blocked, want)
		}
	}
}
