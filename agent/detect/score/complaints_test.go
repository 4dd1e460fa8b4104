package score

import (
	"math"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// A complaint adds 5 points to the spam score, and 100 points cause a block.
const (
	pointsPerComplaint = 5
	complaintsForBlock = 20
)

// These are the values of the isKnownSender argument of SetComplaints.
const (
	unknownSender = false
	knownSender   = true
)

var complaintTime = time.Date(2026, 12, 23, 8, 0, 0, 0, time.UTC)

// deliverMessages makes a source deliver n messages, each to a different recipient.
func deliverMessages(s *Scorer, a netip.Addr, n int, at time.Time) {
	for i := range n {
		s.Observe(&maillog.Event{Kind: maillog.Delivered, Source: a, Time: at, Count: 1}, at)

		recipient := nameHash(i + 1)
		s.Observe(&maillog.Event{Kind: maillog.Recipient, Source: a, Time: at, Count: 1, User: recipient}, at)
	}
}

// TestComplaintsBlockUnknownSource checks that twenty complaints in one day block an unknown source, even though it has
// credit for a thousand deliveries.
func TestComplaintsBlockUnknownSource(t *testing.T) {
	s := New(DefaultConfig())
	now := complaintTime
	deliverMessages(s, src, 1000, now)

	for n := 1; n < complaintsForBlock; n++ {
		now = now.Add(45 * time.Minute)
		v, blocked := s.SetComplaints(src, n, float64(n), unknownSender, now)
		if blocked {
			t.Fatalf("%d complaints cause a verdict, want none; evidence: %s", n, v.Evidence.Describe())
		}
	}

	now = now.Add(45 * time.Minute)
	v, blocked := s.SetComplaints(src, complaintsForBlock, complaintsForBlock, unknownSender, now)
	if !blocked {
		t.Fatalf("%d complaints cause no verdict, want one", complaintsForBlock)
	}

	wantEqual(t, "cause", v.Cause, block.Complaint)
	wantEqual(t, "scope", v.Scope, block.ScopeMX)
	wantEqual(t, "reason", v.Evidence.Reason(), "complaint 20x")
	if got, want := v.Evidence.Describe(), "20 complaints, "; !strings.HasPrefix(got, want) {
		t.Errorf("the evidence is %q, want the prefix %q", got, want)
	}
	wantBreakdownsToAddUp(t, &v.Evidence)

	s.Reset(netip.PrefixFrom(src, 32))
	status, _ := s.Lookup(src, now)
	wantEqual(t, "score after an unblock", status.Evidence.Score, 0)
}

// wantBreakdownsToAddUp checks that the items of each breakdown add up to its points.
func wantBreakdownsToAddUp(t *testing.T, e *Evidence) {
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
		weight    float64 // effective number of complaints
		isKnown   bool
	}{
		"a newsletter that one user sorts into Junk":     {reporters: 1, weight: 1},
		"a new shop with some angry customers":           {reporters: 10, weight: 10},
		"a known newsletter about which all complain":    {reporters: 500, weight: 500, isKnown: true},
		"sources of users who complain about everything": {reporters: 100, weight: 15},
	} {
		s := New(DefaultConfig())
		deliverMessages(s, src, 50, complaintTime)

		v, ok := s.SetComplaints(src, tt.reporters, tt.weight, tt.isKnown, complaintTime)
		if ok {
			t.Errorf("%s: got a verdict, want none; evidence: %s", name, v.Evidence.Describe())
		}
	}
}

// TestLowComplaintRateDoesNotBlock checks that a new list server with 30 complaints about ten thousand messages is not
// blocked, while a spammer with as many complaints about fewer messages is. The limit is one in 300 messages.
func TestLowComplaintRateDoesNotBlock(t *testing.T) {
	const complaints = 30
	now := complaintTime
	for messages, wantBlocked := range map[int]bool{10_000: false, 3000: true} {
		s := New(DefaultConfig())
		s.Observe(&maillog.Event{Kind: maillog.Delivered, Source: src, Time: now, Count: messages}, now)

		_, blocked := s.SetComplaints(src, complaints, complaints, unknownSender, now.Add(time.Hour))
		if blocked != wantBlocked {
			t.Errorf("%d complaints about %d messages: blocked %t, want %t", complaints, messages, blocked, wantBlocked)
		}
	}
}

func TestKnownSenderCreditOffsetsComplaints(t *testing.T) {
	const complaints = 2
	s := New(DefaultConfig())
	deliverMessages(s, src, 1, complaintTime)
	s.SetComplaints(src, complaints, complaints, knownSender, complaintTime)

	status, _ := s.Lookup(src, complaintTime)
	wantEqual(t, "score", status.Evidence.Score, 0)
	wantEqual(t, "breakdown", status.Evidence.Breakdowns()[0].Describe(),
		"spam, -10 points: earlier credit -20, 2 complaints [complaint] +10")
}

// Complaints about a known sender add at most 50 points. Five spam rejections of 10 points each add the rest.
func TestComplaintsAddToSpamRejections(t *testing.T) {
	const complaints = 30
	s := New(DefaultConfig())
	now := complaintTime
	s.SetComplaints(src, complaints, complaints, knownSender, now)

	rejection := maillog.Event{Kind: maillog.SpamReject, Source: src, Time: now, Count: 1}
	for n := 1; n <= 4; n++ {
		_, blocked := s.Observe(&rejection, now)
		if blocked {
			t.Fatalf("%d spam rejections cause a verdict, want none", n)
		}
	}

	v, blocked := s.Observe(&rejection, now)
	if !blocked {
		t.Fatal("5 spam rejections cause no verdict, want one")
	}
	wantBreakdownsToAddUp(t, &v.Evidence)
}

// TestComplaintsExpireAndAreBounded checks that complaints count for one day and that their table has a size limit.
func TestComplaintsExpireAndAreBounded(t *testing.T) {
	const complaints = 10
	s := New(DefaultConfig())
	s.SetComplaints(src, complaints, complaints, unknownSender, complaintTime)

	status, _ := s.Lookup(src, complaintTime.Add(23*time.Hour))
	wantEqual(t, "score after 23 hours", status.Evidence.Score, complaints*pointsPerComplaint)
	wantEqual(t, "cause after 23 hours", status.Cause, block.Complaint)

	status, _ = s.Lookup(src, complaintTime.Add(25*time.Hour))
	wantEqual(t, "score after 25 hours", status.Evidence.Score, 0)

	for i := range 2 * maxComplaintSources {
		s.SetComplaints(nthAddr(i), 1, 1, unknownSender, complaintTime)
	}
	if n := len(s.complaints); n > maxComplaintSources {
		t.Errorf("the table has complaints about %d sources, want at most %d", n, maxComplaintSources)
	}
}
