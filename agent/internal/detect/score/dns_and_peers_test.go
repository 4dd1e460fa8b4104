package score

import (
	"math"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// enforceIf enforces the verdict v if ok is true, and returns ok.
func (x *server) enforceIf(v Verdict, ok bool) bool {
	if ok {
		x.enforce(v)
	}
	return ok
}

// TestDNSBLListingCountsOnce checks that a listing counts once, however often it is found, and adds to other offences.
// A source with accepted mail is not blocked for a listing.
func TestDNSBLListingCountsOnce(t *testing.T) {
	for _, c := range []struct {
		name    string
		points  float64
		times   int
		run     func(x *server)
		blocked bool
	}{
		{"found every half hour", 60, 48, func(*server) {}, false},
		{"enough alone", 100, 1, func(*server) {}, true},
		{"and spam", 60, 1, func(x *server) { x.emit(maillog.SpamReject, 4, 0) }, true},
		{"good mail before", 140, 10, func(x *server) { x.deliver(src, 1); x.deliver(src, 2); x.deliver(src, 3) }, false},
		{"a DNSWL listing", -50, 1, func(*server) {}, false},
	} {
		x := newServer()
		x.addBackgroundMail(300)
		c.run(x)
		x.repeat(c.times, 30*time.Minute, func(int) {
			x.enforceIf(x.ObserveListing(src, c.points, "bl.example.net", x.now))
		})
		if len(x.blocks) > 0 != c.blocked {
			t.Errorf("%s: %s", c.name, x.explain())
		}
		for _, v := range x.blocks {
			if v.Scope != block.ScopeMX || v.Cause != block.DNSBL || !strings.Contains(v.Evidence.Describe(), "listed on bl.example.net") {
				t.Errorf("%s: %+v, %s", c.name, v, v.Evidence.Describe())
			}
		}
	}
}

func TestMissingPTRAloneDoesNotBlock(t *testing.T) {
	x := newServer()
	x.repeat(1000, time.Minute, func(int) { x.enforceIf(x.ObserveMissingPTR(src, 5, x.now)) })
	if a, _ := x.Lookup(src, x.now); len(x.blocks) > 0 || a.Evidence.Score > 5.1 {
		t.Errorf("%d blocks, %s", len(x.blocks), x.explain())
	}
}

// TestPeerScoresCombineWithLocalScore checks that an attack spread over a cluster is blocked, but only on nodes that
// saw a quarter of the points themselves. Mail accepted by one node gives credit on all nodes.
func TestPeerScoresCombineWithLocalScore(t *testing.T) {
	for _, c := range []struct {
		name      string
		here      int // unknown recipients tried on this node
		bad, good float64
		blocked   bool
	}{
		{"never here", 0, 500, 0, false},
		{"two here and much elsewhere", 2, 500, 0, false},
		{"three here and much elsewhere", 3, 500, 0, true},
		{"... and good mail", 3, 500, 20, false},
		{"twenty here, known elsewhere", 20, 0, 20, false},
		{"two hundred here, known elsewhere", 200, 0, 20, true},
	} {
		x := newServer()
		x.addBackgroundMail(300)
		for i := range c.here { // discard the verdicts, as the engine does until the peers have reported
			x.Observe(&maillog.Event{
				Kind:   maillog.UnknownRecipient,
				Source: src,
				User:   nameHash(x.nextName + 1 + i),
				Time:   x.now,
				Count:  1,
			}, x.now)
		}
		if _, blocked := x.SetPeerScore(src, c.bad, c.good, x.now); blocked != c.blocked {
			t.Errorf("%s: %s", c.name, x.explain())
		}
	}
	// Points from peers decay at the same rate as local points.
	x := newServer()
	x.emit(maillog.UnknownRecipient, 4, 0)
	x.SetPeerScore(src, 40, 0, x.now)
	if a, _ := x.Lookup(src, x.now.Add(90*time.Minute)); math.Round(a.Evidence.Score) != 40 {
		t.Errorf("after 90 minutes %v of 80 points are left", a.Evidence.Score)
	}
}

// TestPeerScoreTableIsBounded checks that a full table still accepts the score for another source, and that NaN and
// negative values count as zero.
func TestPeerScoreTableIsBounded(t *testing.T) {
	x := newServer()
	for i := range 2 * maxPeerScores {
		a := netip.AddrFrom4([4]byte{20, byte(i >> 16), byte(i >> 8), byte(i)})
		x.observe(maillog.Event{Kind: maillog.UnknownRecipient, Source: a, User: nameHash(1)})
		x.SetPeerScore(a, 20, 0, x.now)
	}
	x.emit(maillog.UnknownRecipient, 1, 0)
	x.SetPeerScore(src, 40, 0, x.now)
	if a, _ := x.Lookup(src, x.now); a.Evidence.Score != 50 || len(x.peers.bySource) > maxPeerScores {
		t.Errorf("%d sources, %s", len(x.peers.bySource), x.explain())
	}
	x.SetPeerScore(src, math.NaN(), math.Inf(-1), x.now)
	if a, _ := x.Lookup(src, x.now); a.Evidence.Score != 10 {
		t.Errorf("after NaN from peers: %s", x.explain())
	}
}

// TestLocalScoreExcludesPeersDNSBLsAndLogins checks that the score sent to peers omits their own points, DNSBL points
// (each node queries the lists itself) and failed logins.
func TestLocalScoreExcludesPeersDNSBLsAndLogins(t *testing.T) {
	x := newServer()
	if _, _, ok := x.LocalScore(src, x.now); ok {
		t.Error("LocalScore returned a score for an unknown source")
	}
	x.ObserveListing(src, 35, "bl.example.net", x.now)
	x.emit(maillog.UnknownRecipient, 3, 0)
	x.emit(maillog.AuthFailure, 5, 0)
	x.SetPeerScore(src, 20, 0, x.now)
	if bad, good, ok := x.LocalScore(src, x.now); !ok || bad != 30 || good != 0 {
		t.Errorf("%v %v %v", bad, good, ok)
	}
	x.Reset(netip.PrefixFrom(src, 32))
	for i := range 5 {
		x.deliver(src, i+1)
	}
	if bad, good, _ := x.LocalScore(src, x.now); bad != 0 || good != 5 {
		t.Errorf("%v %v", bad, good)
	}
}

// TestScanSendersVisitsEverySender checks that exactly the sources with accepted mail are visited, whatever the step
// size.
func TestScanSendersVisitsEverySender(t *testing.T) {
	x := newServer()
	var want []netip.Prefix
	for i := range 10_000 {
		a := netip.AddrFrom4([4]byte{198, 18, byte(i >> 8), byte(i)})
		if i%7 == 0 {
			a = netip.AddrFrom16([16]byte{0x20, 1, 0xd, 0xb8, byte(i >> 8), byte(i)})
		}
		if i%3 == 0 {
			x.deliver(a, i+1)
			p, _ := a.Prefix(min(a.BitLen(), 64))
			want = append(want, p)
		} else {
			x.observe(maillog.Event{Kind: maillog.UnknownRecipient, Source: a})
		}
	}
	slices.SortFunc(want, netip.Prefix.Compare)
	for _, n := range []int{1, 999, 1000, 1 << 20} {
		var got []netip.Prefix
		for from := 0; ; {
			from = x.ScanSenders(from, n, func(p netip.Prefix) { got = append(got, p) })
			if from == 0 {
				break
			}
		}
		slices.SortFunc(got, netip.Prefix.Compare)
		if !slices.Equal(got, want) || x.SenderCount() != len(want) {
			t.Errorf("step size %d: visited %d senders, want %d", n, len(got), len(want))
		}
	}
}
