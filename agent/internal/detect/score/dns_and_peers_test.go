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

// TestDNSBLListingCountsOnce checks that a listing counts once, however often it is found, and adds to other offences.
// A source with accepted mail is not blocked for a listing.
func TestDNSBLListingCountsOnce(t *testing.T) {
	for _, tt := range []struct {
		name    string
		points  float64
		times   int
		run     func(srv *server)
		blocked bool
	}{
		{"found every half hour", 60, 48, func(*server) {}, false},
		{"enough alone", 100, 1, func(*server) {}, true},
		{"and spam", 60, 1, func(srv *server) { srv.emit(maillog.SpamReject, 4, 0) }, true},
		{"good mail before", 140, 10, func(srv *server) {
			srv.repeat(3, 0, func(i int) { srv.deliver(src, i+1) })
		}, false},
		{"a DNSWL listing", -50, 1, func(*server) {}, false},
	} {
		srv := newServer()
		srv.addBackgroundMail(300)
		tt.run(srv)
		srv.repeat(tt.times, 30*time.Minute, func(int) {
			srv.enforceIf(srv.ObserveListing(src, tt.points, "bl.example.net", srv.now))
		})

		if blocked := len(srv.blocks) > 0; blocked != tt.blocked {
			t.Errorf("%s: blocked %t, want %t; evidence: %s", tt.name, blocked, tt.blocked, srv.explain())
		}
		for _, v := range srv.blocks {
			wantEqual(t, tt.name+": scope", v.Scope, block.ScopeMX)
			wantEqual(t, tt.name+": cause", v.Cause, block.DNSBL)
			if got, want := v.Evidence.Describe(), "listed on bl.example.net"; !strings.Contains(got, want) {
				t.Errorf("%s: the evidence is %q, want it to contain %q", tt.name, got, want)
			}
		}
	}
}

func TestMissingPTRAloneDoesNotBlock(t *testing.T) {
	srv := newServer()
	srv.repeat(1000, time.Minute, func(int) { srv.enforceIf(srv.ObserveMissingPTR(src, 5, srv.now)) })

	srv.wantBlocks(t, "after 1000 lookups", 0)
	if score := srv.status().Evidence.Score; score > 5.1 {
		t.Errorf("after 1000 lookups, the score is %v, want at most 5.1", score)
	}
}

// TestPeerScoresCombineWithLocalScore checks that an attack spread over a cluster is blocked, but only on nodes that
// saw a quarter of the points themselves. Mail accepted by one node gives credit on all nodes.
func TestPeerScoresCombineWithLocalScore(t *testing.T) {
	for _, tt := range []struct {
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
		srv := newServer()
		srv.addBackgroundMail(300)
		for i := range tt.here { // discard the verdicts, as the engine does until the peers have reported
			srv.Observe(&maillog.Event{
				Kind:   maillog.UnknownRecipient,
				Source: src,
				User:   nameHash(srv.nextName + 1 + i),
				Time:   srv.now,
				Count:  1,
			}, srv.now)
		}

		_, blocked := srv.SetPeerScore(src, tt.bad, tt.good, srv.now)
		if blocked != tt.blocked {
			t.Errorf("%s: blocked %t, want %t; evidence: %s", tt.name, blocked, tt.blocked, srv.explain())
		}
	}

	// Points from peers decay at the same rate as local points.
	srv := newServer()
	srv.emit(maillog.UnknownRecipient, 4, 0)
	srv.SetPeerScore(src, 40, 0, srv.now)
	srv.wait(90 * time.Minute)
	wantEqual(t, "rest of 80 points after 90 minutes", math.Round(srv.status().Evidence.Score), 40)
}

// TestPeerScoreTableIsBounded checks that a full table still accepts the score for another source, and that NaN and
// negative values count as zero.
func TestPeerScoreTableIsBounded(t *testing.T) {
	srv := newServer()
	for i := range 2 * maxPeerScores {
		a := netip.AddrFrom4([4]byte{20, byte(i >> 16), byte(i >> 8), byte(i)})
		srv.observe(maillog.Event{Kind: maillog.UnknownRecipient, Source: a, User: nameHash(1)})
		srv.SetPeerScore(a, 20, 0, srv.now)
	}

	srv.emit(maillog.UnknownRecipient, 1, 0)
	srv.SetPeerScore(src, 40, 0, srv.now)
	wantEqual(t, "score with 40 points from peers", srv.status().Evidence.Score, 50)
	if n := len(srv.peers.bySource); n > maxPeerScores {
		t.Errorf("the table has scores for %d sources, want at most %d", n, maxPeerScores)
	}

	srv.SetPeerScore(src, math.NaN(), math.Inf(-1), srv.now)
	wantEqual(t, "score with NaN from peers", srv.status().Evidence.Score, 10)
}

// TestLocalScoreExcludesPeersDNSBLsAndLogins checks that the score sent to peers omits their own points, DNSBL points
// (each node queries the lists itself) and failed logins.
func TestLocalScoreExcludesPeersDNSBLsAndLogins(t *testing.T) {
	srv := newServer()
	if _, _, ok := srv.LocalScore(src, srv.now); ok {
		t.Error("LocalScore found a score for an unknown source, want none")
	}

	srv.ObserveListing(src, 35, "bl.example.net", srv.now)
	srv.emit(maillog.UnknownRecipient, 3, 0)
	srv.emit(maillog.AuthFailure, 5, 0)
	srv.SetPeerScore(src, 20, 0, srv.now)
	if points, accepted, ok := srv.LocalScore(src, srv.now); !ok || points != 30 || accepted != 0 {
		t.Errorf("LocalScore of an offender = %v, %v, %t; want 30, 0, true", points, accepted, ok)
	}

	srv.Reset(netip.PrefixFrom(src, 32))
	for i := range 5 {
		srv.deliver(src, i+1)
	}
	if points, accepted, _ := srv.LocalScore(src, srv.now); points != 0 || accepted != 5 {
		t.Errorf("LocalScore of a sender = %v, %v; want 0, 5", points, accepted)
	}
}

// TestScanSendersVisitsEverySender checks that exactly the sources with accepted mail are visited, whatever the step
// size.
func TestScanSendersVisitsEverySender(t *testing.T) {
	srv := newServer()
	var want []netip.Prefix
	for i := range 10_000 {
		a := nthAddr(i)
		if i%7 == 0 {
			a = netip.AddrFrom16([16]byte{0x20, 1, 0xd, 0xb8, byte(i >> 8), byte(i)})
		}
		if i%3 == 0 {
			srv.deliver(a, i+1)
			p, _ := a.Prefix(min(a.BitLen(), 64))
			want = append(want, p)
		} else {
			srv.observe(maillog.Event{Kind: maillog.UnknownRecipient, Source: a})
		}
	}

	slices.SortFunc(want, netip.Prefix.Compare)
	wantEqual(t, "SenderCount()", srv.SenderCount(), len(want))

	for _, n := range []int{1, 999, 1000, 1 << 20} {
		var got []netip.Prefix
		for from := 0; ; {
			from = srv.ScanSenders(from, n, func(p netip.Prefix) { got = append(got, p) })
			if from == 0 {
				break
			}
		}

		slices.SortFunc(got, netip.Prefix.Compare)
		if !slices.Equal(got, want) {
			t.Errorf("step size %d: ScanSenders visited %d sources, want each of the %d senders once",
				n, len(got), len(want))
		}
	}
}
