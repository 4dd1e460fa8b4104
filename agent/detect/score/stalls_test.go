package score

import (
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

var (
	stallingClient = netip.MustParseAddr("198.18.0.1")
	stallTime      = time.Date(2026, 12, 21, 12, 0, 0, 0, time.UTC)
)

// stallUntilVerdict scores a stall every three minutes, and returns how many it took. It returns 0 after ten.
func stallUntilVerdict(s *Scorer, stall Stall) (n int, v Verdict) {
	for i := range 10 {
		v, ok := s.ObserveStall(stall, stallTime.Add(time.Duration(i)*3*time.Minute))
		if ok {
			return i + 1, v
		}
	}
	return 0, v
}

// A stall adds 40 points, or 60 if the client lacks the name of a mail server, and 100 points cause a block.
func TestRepeatedStallsBlockFloodedPorts(t *testing.T) {
	for _, tt := range []struct {
		stall        Stall
		wantStalls   int
		wantScope    block.Scope
		wantReason   string
		wantEvidence string
	}{
		{
			stall:        Stall{NoServerName: true},
			wantStalls:   2,
			wantScope:    block.ScopeMX,
			wantReason:   "stalled-no-name 2x",
			wantEvidence: "2 stalled sessions, 0 messages accepted, in 3 min",
		},
		{
			stall:        Stall{},
			wantStalls:   3,
			wantScope:    block.ScopeMX,
			wantReason:   "stalled 3x",
			wantEvidence: "3 stalled sessions, 0 messages accepted, in 6 min",
		},
		{
			stall:        Stall{Submission: true},
			wantStalls:   3,
			wantScope:    block.ScopeAll,
			wantReason:   "stalled-submission 3x",
			wantEvidence: "3 stalled sessions, 0 messages accepted, in 6 min",
		},
	} {
		t.Run(tt.wantReason, func(t *testing.T) {
			tt.stall.Source = stallingClient
			n, v := stallUntilVerdict(New(DefaultConfig()), tt.stall)

			wantEqual(t, "stalls until the verdict", n, tt.wantStalls)
			wantEqual(t, "cause", v.Cause, block.Flood)
			wantEqual(t, "scope", v.Scope, tt.wantScope)
			wantEqual(t, "duration", v.Until.Sub(v.Since), 72*time.Hour)
			wantEqual(t, "evidence", v.Evidence.Describe(), tt.wantEvidence)

			replicated := replicate(t, v.Evidence.Summary())
			wantEqual(t, "replicated reason", replicated.Reason(), tt.wantReason)
		})
	}
}

func TestStallsOfClientWithHistoryAddNoPoints(t *testing.T) {
	for _, kind := range []maillog.Kind{maillog.Delivered, maillog.AuthSuccess} {
		s := New(DefaultConfig())
		s.Observe(&maillog.Event{Kind: kind, Source: stallingClient, Count: 1, User: 1, Time: stallTime}, stallTime)

		n, _ := stallUntilVerdict(s, Stall{Source: stallingClient, NoServerName: true})
		if n != 0 {
			t.Errorf("after an event %s, the client is blocked for %d stalls, want no block", kind, n)
		}
	}
}

func TestOnlyStallsWithoutServerNameBlockNetwork(t *testing.T) {
	for stall, want := range map[Stall]bool{{NoServerName: true}: true, {}: false, {Submission: true}: false} {
		s := New(DefaultConfig())
		blocked := false
		for i := range 100 {
			stall.Source = nthAddr(i)
			v, ok := s.ObserveStall(stall, stallTime)
			if ok && v.Prefix.Bits() == 24 {
				blocked = true
			}
		}

		if blocked != want {
			t.Errorf("%+v from 100 addresses: network blocked is %v, want %v", stall, blocked, want)
		}
	}
}
