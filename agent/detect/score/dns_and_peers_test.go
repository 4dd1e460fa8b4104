package score

import (
	"math"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// The tests in this file use the default scoring: an unknown recipient or a spam rejection adds 10 points, an accepted
// message earns a credit of 20 to 24 points, and 100 points cause a block.

// findListing simulates a DNSBL lookup that finds src listed with the given points.
func (srv *server) findListing(points float64) {
	v, ok := srv.ObserveListing(src, points, "bl.example.net", srv.now)
	srv.enforceIf(v, ok)
}

// receivePeerPoints simulates a report that the peers have given points to src, and have accepted no mail from it.
func (srv *server) receivePeerPoints(points float64) {
	v, ok := srv.SetPeerScore(src, SharedScore{Points: points}, srv.now)
	srv.enforceIf(v, ok)
}

// TestDNSBLListingCountsOnce checks that a listing counts once, however often it is found, and adds to other offences.
// A source with accepted mail is not blocked for a listing.
func TestDNSBLListingCountsOnce(t *testing.T) {
	for _, tt := range []struct {
		name           string
		messages       int     // accepted before the first lookup
		spamRejections int     // likewise
		points         float64 // of the listing
		lookups        int     // half an hour apart
		blocked        bool
	}{
		{name: "found every half hour", points: 60, lookups: 48, blocked: false},
		{name: "enough alone", points: 100, lookups: 1, blocked: true},
		{name: "and spam", spamRejections: 4, points: 60, lookups: 1, blocked: true},
		{name: "good mail before", messages: 3, points: 140, lookups: 10, blocked: false},
		{name: "a DNSWL listing", points: -50, lookups: 1, blocked: false},
	} {
		srv := newServerWithOtherSenders()
		srv.repeat(tt.messages, noPause, func(i int) { srv.deliverToMailbox(src, i+1) })
		srv.emit(maillog.SpamReject, tt.spamRejections, noPause)

		srv.repeat(tt.lookups, 30*time.Minute, func(int) { srv.findListing(tt.points) })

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
	const points = 5
	srv := newServer()
	for range 1000 {
		v, ok := srv.ObserveMissingPTR(src, points, srv.now)
		srv.enforceIf(v, ok)
		srv.wait(time.Minute)
	}

	srv.wantBlocks(t, "after 1000 lookups", 0)
	if score := srv.status().Evidence.Score; score > points+0.1 {
		t.Errorf("after 1000 lookups, the score is %v, want at most the %d points of one", score, points)
	}
}

// TestPeerScoresCombineWithLocalScore checks that an attack spread over a cluster is blocked, but only on nodes that
// saw a quarter of the points themselves. Mail accepted by one node gives credit on all nodes.
func TestPeerScoresCombineWithLocalScore(t *testing.T) {
	for _, tt := range []struct {
		name         string
		recipients   int     // unknown recipients tried on this node
		peerPoints   float64 // at most 75 of them count
		peerMessages float64 // accepted by peers
		blocked      bool
	}{
		{name: "never here", recipients: 0, peerPoints: 500, blocked: false},
		{name: "two here and much elsewhere", recipients: 2, peerPoints: 500, blocked: false},
		{name: "three here and much elsewhere", recipients: 3, peerPoints: 500, blocked: true},
		{name: "... and good mail", recipients: 3, peerPoints: 500, peerMessages: 20, blocked: false},
		{name: "twenty here, known elsewhere", recipients: 20, peerMessages: 20, blocked: false},
		{name: "two hundred here, known elsewhere", recipients: 200, peerMessages: 20, blocked: true},
	} {
		srv := newServerWithOtherSenders()
		for range tt.recipients { // discard the verdicts, as the engine does until the peers have reported
			srv.Observe(&maillog.Event{
				Kind:   maillog.UnknownRecipient,
				Source: src,
				User:   srv.newName(),
				Time:   srv.now,
				Count:  1,
			}, srv.now)
		}

		_, blocked := srv.SetPeerScore(src, SharedScore{Points: tt.peerPoints, Accepted: tt.peerMessages}, srv.now)
		if blocked != tt.blocked {
			t.Errorf("%s: blocked %t, want %t; evidence: %s", tt.name, blocked, tt.blocked, srv.explain())
		}
	}
}

// A queue tries its deferred recipients on each MX host, and may do so before or after the peer's report arrives.
func TestRecipientCountsOnceAcrossNodes(t *testing.T) {
	srv := newServerWithOtherSenders()
	try := func(bits ...uint64) {
		for _, bit := range bits {
			e := maillog.Event{Kind: maillog.UnknownRecipient, Source: src, User: srv.newName()}
			e.PortableRecipient = bit << 58
			srv.observe(e)
		}
	}
	report := SharedScore{Points: 50, Names: 0b111110}

	try(1, 2)
	srv.SetPeerScore(src, report, srv.now)
	wantEqual(t, "score after two of the peer's five recipients", srv.status().Evidence.Score, 50)

	try(3, 4, 5, 6)
	wantEqual(t, "score after all five and a sixth", srv.status().Evidence.Score, 60)

	// Recipients whose points have decayed no longer hide those of a peer.
	srv.wait(20 * srv.cfg.HalfLife)
	try(7)
	srv.SetPeerScore(src, report, srv.now)
	wantEqual(t, "score on the next day", math.Round(srv.status().Evidence.Score), 60)
}

// TestUsersOfPeerExcuseOneFailedNameEach lets the users of an office fail, followed by unknown names. The block must
// come at the same name whether they have logged in on this node or on a peer, also after an earlier mistyped name.
func TestUsersOfPeerExcuseOneFailedNameEach(t *testing.T) {
	namesUntilBlock := func(srv *server) (names int) {
		for len(srv.blocks) == 0 && names < 100 {
			names++
			srv.wait(time.Minute)
			srv.failLoginAs(names)
		}
		return names
	}

	for users := 1; users < minSharedUsers; users++ {
		const mistypedName = 500
		host := newServer()
		host.failLoginAs(mistypedName)
		for user := 1; user <= users; user++ {
			host.logInAs(user)
		}

		node := newServer()
		node.failLoginAs(mistypedName)
		const isNew = true
		node.SetPeerUsers(src, uint8(users), isNew, node.now)

		got := namesUntilBlock(node)
		want := namesUntilBlock(host)
		if got != want || len(node.blocks) == 0 {
			t.Errorf("with %d users on a peer, %d names cause %d blocks, want a block after %d names as on one host",
				users, got, len(node.blocks), want)
		}
	}
}

func TestPeerPointsDecayLikeLocalPoints(t *testing.T) {
	srv := newServer()
	srv.emit(maillog.UnknownRecipient, 4, noPause)
	srv.receivePeerPoints(40)

	srv.wait(srv.cfg.HalfLife)

	wantEqual(t, "rest of 40 + 40 points after one half-life", math.Round(srv.status().Evidence.Score), 40)
}

// TestPeerScoreTableIsBounded checks that a full table still accepts the score for another source, and that NaN and
// negative values count as zero.
func TestPeerScoreTableIsBounded(t *testing.T) {
	srv := newServer()
	for i := range 2 * maxPeerScores {
		a := netip.AddrFrom4([4]byte{20, byte(i >> 16), byte(i >> 8), byte(i)})
		srv.observe(maillog.Event{Kind: maillog.UnknownRecipient, Source: a, User: nameHash(1)})
		srv.SetPeerScore(a, SharedScore{Points: 20}, srv.now)
	}

	srv.offend(maillog.UnknownRecipient, src)
	srv.receivePeerPoints(40)
	wantEqual(t, "score with 40 points from peers", srv.status().Evidence.Score, 10+40)
	if n := len(srv.peerScores); n > maxPeerScores {
		t.Errorf("the table has scores for %d sources, want at most %d", n, maxPeerScores)
	}

	srv.SetPeerScore(src, SharedScore{Points: math.NaN(), Accepted: math.Inf(-1)}, srv.now)
	wantEqual(t, "score with NaN from peers", srv.status().Evidence.Score, 10)
}

// TestLocalScoreExcludesPeersDNSBLsAndLogins checks that the score sent to peers omits their own points, DNSBL points
// (each node queries the lists itself) and failed logins.
func TestLocalScoreExcludesPeersDNSBLsAndLogins(t *testing.T) {
	srv := newServer()
	if _, ok := srv.LocalScore(src, srv.now); ok {
		t.Error("LocalScore found a score for an unknown source, want none")
	}

	srv.findListing(35)
	srv.emit(maillog.UnknownRecipient, 3, noPause)
	srv.emit(maillog.AuthFailure, 5, noPause)
	srv.receivePeerPoints(20)

	local, ok := srv.LocalScore(src, srv.now)
	wantEqual(t, "the offender has a local score", ok, true)
	wantEqual(t, "points of the offender", local.Points, 3*10)
	wantEqual(t, "accepted messages of the offender", local.Accepted, 0)

	// After a reset, the source delivers five messages.
	srv.Reset(netip.PrefixFrom(src, 32))
	for i := range 5 {
		srv.deliverToMailbox(src, i+1)
	}

	local, _ = srv.LocalScore(src, srv.now)
	wantEqual(t, "points of the sender", local.Points, 0)
	wantEqual(t, "accepted messages of the sender", local.Accepted, 5)
}

// TestScanSendersVisitsEverySender checks that exactly the sources with accepted mail are visited, whatever the step
// size.
func TestScanSendersVisitsEverySender(t *testing.T) {
	// Every seventh source is an IPv6 /64. Every third source delivers mail, and the others only offend.
	srv := newServer()
	var want []netip.Prefix
	for i := range 10_000 {
		source := netip.PrefixFrom(nthAddr(i), 32)
		if i%7 == 0 {
			source = netip.PrefixFrom(addrInNth48(i), 64)
		}

		if i%3 == 0 {
			srv.deliverToMailbox(source.Addr(), i+1)
			want = append(want, source)
		} else {
			srv.observe(maillog.Event{Kind: maillog.UnknownRecipient, Source: source.Addr()})
		}
	}

	slices.SortFunc(want, netip.Prefix.Compare)
	wantEqual(t, "SenderCount()", srv.SenderCount(), len(want))

	for _, step := range []int{1, 999, 1000, 1 << 20} {
		var got []netip.Prefix
		collect := func(p netip.Prefix) { got = append(got, p) }
		next := srv.ScanSenders(0, step, collect)
		for next != 0 {
			next = srv.ScanSenders(next, step, collect)
		}

		slices.SortFunc(got, netip.Prefix.Compare)
		if !slices.Equal(got, want) {
			t.Errorf("step size %d: ScanSenders visited %d sources, want each of the %d senders once",
				step, len(got), len(want))
		}
	}
}
