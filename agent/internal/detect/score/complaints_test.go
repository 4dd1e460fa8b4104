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

// deliverMessages makes a source deliver n messages, each to a different recipient.
func deliverMessages(s *Scorer, a netip.Addr, n int, at time.Time) {
	for i := range n {
		s.Observe(&maillog.Event{Kind: maillog.Delivered, Source: a, Time: at, Count: 1}, at)
		s.Observe(&maillog.Event{Kind: maillog.Recipient, Source: a, Time: at, Count: 1, User: uint64(i+1) << 32 * 0x9e3779b1}, at)
	}
}

// TestComplaintsBlockUnknownSource checks that twenty complaints in one day block an unknown source, even though it has
// credit for a thousand deliveries.
func TestComplaintsBlockUnknownSource(t *testing.T) {
	s := New(DefaultConfig())
	a := netip.MustParseAddr("198.51.100.7")
	now := time.Date(2026, 12, 23, 8, 0, 0, 0, time.UTC)
	deliverMessages(s, a, 1000, now)
	for n := 1; n <= 20; n++ {
		now = now.Add(45 * time.Minute)
		v, ok := s.SetComplaints(a, n, float64(n), false, now)
		if ok != (n == 20) {
			t.Fatalf("after %d complaints: %v, %s", n, ok, v.Evidence.Describe())
		}
		if !ok {
			continue
		}
		if v.Cause != block.Complaint || v.Scope != block.ScopeMX || !strings.HasPrefix(v.Evidence.Describe(), "20 complaints, ") || v.Evidence.Reason() != "complaint 20x" {
			t.Errorf("%+v: %s (%s)", v, v.Evidence.Describe(), v.Evidence.Reason())
		}
		checkBreakdowns(t, &v.Evidence)
	}
	s.Reset(netip.PrefixFrom(a, 32))
	if acc, _ := s.Lookup(a, now); acc.Evidence.Score != 0 {
		t.Errorf("after an unblock: %s", acc.Evidence.Describe())
	}
}

// checkBreakdowns checks that the items of each breakdown add up to its points.
func checkBreakdowns(t *testing.T, e *Evidence) {
	t.Helper()
	for _, sum := range e.Breakdowns() {
		points := sum.Initial + sum.Decayed
		for _, i := range sum.Rules {
			points += i.Points
		}
		if math.Abs(points-sum.Points) > 1 {
			t.Errorf("%s", sum.Describe())
		}
	}
}

func TestComplaintsDoNotBlockLegitimateSenders(t *testing.T) {
	a := netip.MustParseAddr("198.51.100.7")
	now := time.Date(2026, 12, 23, 8, 0, 0, 0, time.UTC)
	for name, c := range map[string]struct {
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
		deliverMessages(s, a, 50, now)
		if v, ok := s.SetComplaints(a, c.reporters, c.weight, c.known, now); ok {
			t.Errorf("%s: %s", name, v.Evidence.Describe())
		}
	}
}

// TestLowComplaintRateDoesNotBlock checks that a new list server with 30 complaints about ten thousand messages is not
// blocked, while a spammer with as many complaints about fewer messages is.
func TestLowComplaintRateDoesNotBlock(t *testing.T) {
	a := netip.MustParseAddr("198.51.100.7")
	now := time.Date(2026, 12, 23, 8, 0, 0, 0, time.UTC)
	for messages, blocked := range map[int]bool{10_000: false, 3000: true} {
		s := New(DefaultConfig())
		s.Observe(&maillog.Event{Kind: maillog.Delivered, Source: a, Time: now, Count: messages}, now)
		if v, ok := s.SetComplaints(a, 30, 30, false, now.Add(time.Hour)); ok != blocked {
			t.Errorf("%d messages: %v, %s", messages, ok, v.Evidence.Describe())
		}
	}
}

func TestKnownSenderCreditOffsetsComplaints(t *testing.T) {
	s := New(DefaultConfig())
	a := netip.MustParseAddr("198.51.100.7")
	now := time.Date(2026, 12, 23, 8, 0, 0, 0, time.UTC)
	deliverMessages(s, a, 1, now)
	s.SetComplaints(a, 2, 2, true, now)
	acc, _ := s.Lookup(a, now)
	if got, want := acc.Evidence.Breakdowns()[0].Describe(), "spam, -10 points: earlier credit -20, 2 complaints [complaint] +10"; got != want || acc.Evidence.Score != 0 {
		t.Errorf("got  %s\nwant %s", got, want)
	}
}

func TestComplaintsAddToSpamRejections(t *testing.T) {
	s := New(DefaultConfig())
	a := netip.MustParseAddr("198.51.100.7")
	now := time.Date(2026, 12, 23, 8, 0, 0, 0, time.UTC)
	s.SetComplaints(a, 30, 30, true, now)
	for i := 1; ; i++ {
		v, ok := s.Observe(&maillog.Event{Kind: maillog.SpamReject, Source: a, Time: now, Count: 1}, now)
		if ok != (i == 5) {
			t.Fatalf("after %d spam rejections: blocked %v", i, ok)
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
	a := netip.MustParseAddr("198.51.100.7")
	now := time.Date(2026, 12, 23, 8, 0, 0, 0, time.UTC)
	s.SetComplaints(a, 10, 10, false, now)
	if acc, _ := s.Lookup(a, now.Add(23*time.Hour)); acc.Evidence.Score != 50 || acc.Cause != block.Complaint {
		t.Errorf("after 23 hours: %+v", acc)
	}
	if acc, _ := s.Lookup(a, now.Add(25*time.Hour)); acc.Evidence.Score != 0 {
		t.Errorf("after 25 hours: %+v", acc)
	}
	for i := range 2 * maxComplaintSources {
		s.SetComplaints(netip.AddrFrom4([4]byte{198, 18, byte(i >> 8), byte(i)}), 1, 1, false, now)
	}
	if n := len(s.complaints.bySource); n > maxComplaintSources {
		t.Errorf("%d sources", n)
	}
}
