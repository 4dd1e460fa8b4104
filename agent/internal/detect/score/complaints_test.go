package score

import (
	"math"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

var complaintTime = time.Date(2026, 12, 23, 8, 0, 0, 0, time.UTC)

// deliverMessages makes a source deliver n messages, each to a different recipient.
func deliverMessages(s *Scorer, a netip.Addr, n int, at time.Time) {
	for i := range n {
		s.Observe(&maillog.Event{Kind: maillog.Delivered, Source: a, Time: at, Count: 1}, at)

		recipient := uint64(i+1) << 32 * 0x9e3779b1
		s.Observe(&maillog.Event{Kind: maillog.Recipient, Source: a, Time: at, Count: 1, User: recipient}, at)
	}
}

// TestComplaintsBlockUnknownSource checks that twenty complaints in one day block an unknown source, even though it has
// credit for a thousand deliveries.
func TestComplaintsBlockUnknownSource(t *testing.T) {
	s := New(DefaultConfig())
	now := complaintTime
	deliverMessages(s, src, 1000, now)

	var v Verdict
	for n := 1; n <= 20; n++ {
		now = now.Add(45 * time.Minute)
		var ok bool
		v, ok = s.SetComplaints(src, n, float64(n), false, now)
		if want := n == 20; ok != want {
			t.Fatalf("%d complaints cause a verdict: %t, want %t; evidence: %s", n, ok, want, v.Evidence.Describe())
		}
	}

	wantEqual(t, "cause", v.Cause, block.Complaint)
	wantEqual(t, "scope", v.Scope, block.ScopeMX)
	wantEqual(t, "reason", v.Evidence.Reason(), "complaint 20x")
	if got, want := v.Evidence.Describe(), "20 complaints, "; !strings.HasPrefix(got, want) {
		t.Errorf("the evidence is %q, want the prefix %q", got, want)
	}
	checkBreakdowns(t, &v.Evidence)

	s.Reset(netip.PrefixFrom(src, 32))
	status, _ := s.Lookup(src, now)
	wantEqual(t, "score after an unblock", status.Evidence.Score, 0)
}

// checkBreakdowns checks that the items of each breakdown add up to its points.
func checkBreakdowns(t *testing.T, e *Evidence) {
	t.Helper()
	for _, sum := range e.Breakdowns() {
		points := sum.Initial + sum.Decayed
		for _, item := range sum.Rules {
			points += item.Points
		}
		if math.Abs(points-sum.Points) > 1 {
			t.Errorf("the items of %q add up to %v, want %v", sum.Describe(), points, sum.Points)
		}
	}
}

func TestComplaintsDoNotBlockLegitimateSenders(t *testing.T) {
	for name, tt := range map[string]struct {
		reporters int
		weight    float64
		known     bool
	}{
		"a newsletter that one user sorts into Junk":     {1, 1, false},
		"a new shop with some angry customers":           {10, 10, false},
		"a known newsletter about which all complain":    {500, 500, true},
		"sources of users who complain about everything": {100, 15, false},
	} {
		s := New(DefaultConfig())
		deliverMessages(s, src, 50, complaintTime)

		v, ok := s.SetComplaints(src, tt.reporters, tt.weight, tt.known, complaintTime)
		if ok {
			t.Errorf("%s: got a verdict, want none; evidence: %s", name, v.Evidence.Describe())
		}
	}
}

// TestLowComplaintRateDoesNotBlock checks that a new list server with 30 complaints about ten thousand messages is not
// blocked, while a spammer with as many complaints about fewer messages is.
func TestLowComplaintRateDoesNotBlock(t *testing.T) {
	now := complaintTime
	for messages, blocked := range map[int]bool{10_000: false, 3000: true} {
		s := New(DefaultConfig())
		s.Observe(&maillog.Event{Kind: maillog.Delivered, Source: src, Time: now, Count: messages}, now)

		_, ok := s.SetComplaints(src, 30, 30, false, now.Add(time.Hour))
		if ok != blocked {
			t.Errorf("30 complaints about %d messages cause a verdict: %t, want %t", messages, ok, blocked)
		}
	}
}

func TestKnownSenderCreditOffsetsComplaints(t *testing.T) {
	s := New(DefaultConfig())
	deliverMessages(s, src, 1, complaintTime)
	s.SetComplaints(src, 2, 2, true, complaintTime)

	status, _ := s.Lookup(src, complaintTime)
	wantEqual(t, "score", status.Evidence.Score, 0)
	wantEqual(t, "breakdown", status.Evidence.Breakdowns()[0].Describe(),
		"spam, -10 points: earlier credit -20, 2 complaints [complaint] +10")
}

func TestComplaintsAddToSpamRejections(t *testing.T) {
	s := New(DefaultConfig())
	now := complaintTime
	s.SetComplaints(src, 30, 30, true, now)

	for i := 1; ; i++ {
		v, ok := s.Observe(&maillog.Event{Kind: maillog.SpamReject, Source: src, Time: now, Count: 1}, now)
		if want := i == 5; ok != want {
			t.Fatalf("%d spam rejections cause a verdict: %t, want %t", i, ok, want)
		}
		if ok {
			checkBreakdowns(t, &v.Evidence)
			return
		}
	}
}

// TestComplaintsExpireAndAreBounded checks that complaints count for one day and that their table has a size limit.
func TestComplaintsExpireAndAreBounded(t *testing.T) {
	s := New(DefaultConfig())
	s.SetComplaints(src, 10, 10, false, complaintTime)

	status, _ := s.Lookup(src, complaintTime.Add(23*time.Hour))
	wantEqual(t, "score after 23 hours", status.Evidence.Score, 50)
	wantEqual(t, "cause after 23 hours", status.Cause, block.Complaint)

	status, _ = s.Lookup(src, complaintTime.Add(25*time.Hour))
	wantEqual(t, "score after 25 hours", status.Evidence.Score, 0)

	for i := range 2 * maxComplaintSources {
		s.SetComplaints(nthAddr(i), 1, 1, false, complaintTime)
	}
	if n := len(s.complaints.bySource); n > maxComplaintSources {
		t.Errorf("the table has complaints about %d sources, want at most %d", n, maxComplaintSources)
	}
}
