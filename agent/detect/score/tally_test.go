package score

import (
	"math"
	"math/rand/v2"
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config/rules"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// For any mix of points, the score, the first breakdown, the summary and the cause describe the same category.
func TestExplanationHasCategoryAndTotalOfDecision(t *testing.T) {
	kinds := []maillog.Kind{
		maillog.UnknownRecipient, maillog.AuthFailure, maillog.SpamReject, maillog.ProtocolError, maillog.Delivered,
	}
	for seed := range uint64(200) {
		check := func(e Evidence, cause block.Cause) {
			if e.Score < 1 {
				return
			}

			summary := e.Summary()
			first := e.Breakdowns()[0]
			hasSameTotal := first.Points == math.Round(e.Score) && float64(summary.Points) == first.Points
			fitsCause := (cause == block.AuthBrute) == (summary.Category == rules.CategoryBruteForce)
			if !hasSameTotal || !fitsCause || first.Category != summary.Category.String() {
				t.Fatalf("seed %d: %v with %.1f points is explained as %q and %q, want the same category and total",
					seed, cause, e.Score, first.Describe(), summary.Describe())
			}
		}

		random := rand.New(rand.NewPCG(seed, 0))
		srv := newServer()
		for range 12 {
			n := 1 + random.IntN(9)
			switch random.IntN(8) {
			case 0:
				report := SharedScore{Points: float64(10 * n), Accepted: float64(random.IntN(3))}
				srv.enforceIf(srv.SetPeerScore(src, report, srv.now))
			case 1:
				srv.enforceIf(srv.SetComplaints(src, 3*n, float64(3*n), n%2 == 0, srv.now))
			case 2:
				srv.enforceIf(srv.ObserveListing(src, float64(10*n), "bl.example", srv.now))
			default:
				srv.emit(kinds[random.IntN(len(kinds))], n, time.Second)
			}
			check(srv.status().Evidence, srv.status().Cause)
		}
		for _, v := range srv.blocks {
			check(v.Evidence, v.Cause)
		}
	}
}

func TestFailedLoginsDoNotHidePointsOfPeers(t *testing.T) {
	srv := newServer()
	srv.emit(maillog.AuthFailure, 6, time.Second)
	srv.SetPeerScore(src, SharedScore{Points: 50}, srv.now)

	srv.emit(maillog.UnknownRecipient, 6, time.Second)
	srv.wantBlocks(t, "with 60 points here and 50 on peers", 1)
}

// The decision, the explanation and the list for the peers' blocks agree, and lapse with the logins.
func TestExemptionLapsesEverywhereAtOnce(t *testing.T) {
	srv := newServer()
	srv.logInUsers(10)
	for _, want := range []bool{true, false} {
		wantEqual(t, "exempt from blocks", srv.isExemptFromAllPorts(src), want)
		wantEqual(t, "exempt in the explanation", srv.status().ExemptReason != "", want)
		wantEqual(t, "in the list of exemptions", len(srv.Exemptions(srv.now)) > 0, want)
		srv.wait(6 * day)
	}
}

// A relay that was blocked before is not exempt, but its mail still protects its network.
func TestBlockedRelayProtectsOnlyItsNetwork(t *testing.T) {
	srv := newServer()
	srv.emit(maillog.UnknownRecipient, 10, time.Second)
	srv.wait(4 * day)
	srv.addBackgroundMail(1000)
	srv.repeat(30, 10*time.Minute, func(i int) {
		srv.observe(maillog.Event{Kind: maillog.Delivered, User: nameHash(i + 1)})
		srv.logRecipient(i+1, i+1)
	})
	wantEqual(t, "looks like a relay", srv.site.sharedAddrs.get(srv.keys.sourceKey(src)).isRelay(), true)
	for _, e := range srv.Exemptions(srv.now) {
		wantEqual(t, "exempt in a cluster", e.Prefix.Contains(src), false)
	}

	neighbor := src
	for range 40 {
		neighbor = neighbor.Next()
		srv.offendThreeTimesEach(maillog.UnknownRecipient, neighbor)
	}
	srv.wantBlocks(t, "after the offences of its neighbors", 1)
}

func TestRestoredComplaintsDoNotDecayScores(t *testing.T) {
	srv := newServer()
	srv.emit(maillog.UnknownRecipient, 9, time.Second)
	want := srv.status().Evidence.Score

	srv.SetComplaints(src, 1, 1, unknownSender, srv.now.Add(-12*time.Hour))
	wantEqual(t, "score", srv.status().Evidence.Score, want)
}

func TestCreditFromPeersDoesNotSelectCauseOfNetworkBlock(t *testing.T) {
	srv := newServer()
	for i := 1; i < 100 && len(srv.blocks) == 0; i++ {
		a := nthAddr(i)
		srv.ObserveListing(a, 1, "bl.example", srv.now) // creates the record for the peers' score
		srv.SetPeerScore(a, SharedScore{Accepted: 10}, srv.now)
		for range 3 {
			srv.offend(maillog.UnknownRecipient, a)
		}
	}

	srv.wantBlocks(t, "after offences from much of a network", 1)
	wantEqual(t, "cause", srv.blocks[0].Cause, block.Dictionary)
}

func TestExemptionNeedsNoScore(t *testing.T) {
	srv := newServer()
	srv.SetPeerUsers(src, minSharedUsers, false, srv.now)

	status, _ := srv.Lookup(src, srv.now)
	wantEqual(t, "exempt on the submission ports", status.ExemptReason != "" && status.SubmissionOnly, true)
}

// A webmail server may share its IPv6 network with an MX host, whose allowlist entry covers only one address.
func TestMXHostDoesNotHideExemptionOfItsNetwork(t *testing.T) {
	srv := newServer()
	webmail := netip.MustParseAddr("2001:db8::80")
	srv.SetPeerUsers(webmail, minSharedUsers, true, srv.now)
	srv.SetOwnMX([]netip.Addr{webmail.Next()})

	if got := srv.Exemptions(srv.now); len(got) != 1 || !got[0].Prefix.Contains(webmail) {
		t.Errorf("exemptions = %v, want one for the network of %v", got, webmail)
	}
}
