package score

import (
	"math"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// TestBreakdownAddsUpToScore checks that the breakdown of a block adds up to its score, and that the reason names
// offences rather than cancelled credit.
func TestBreakdownAddsUpToScore(t *testing.T) {
	for _, tt := range []struct {
		name   string
		run    func(srv *server)
		reason string
	}{
		{"dictionary attack for an hour", func(srv *server) {
			srv.emit(maillog.UnknownRecipient, 30, 4*time.Minute)
		}, "unknown-recipient 1"},
		{"backscatter", func(srv *server) {
			srv.repeat(400, 7*time.Second, func(i int) {
				srv.observe(maillog.Event{Kind: maillog.UnknownRecipient, User: nameHash(i + 1), AutomatedSender: true})
			})
		}, "unknown-to-bounce 2"},
		{"a mailbox of its own", func(srv *server) {
			srv.repeat(30, time.Second, func(int) {
				srv.emit(maillog.UnknownRecipient, 1, 0)
				srv.repeat(5, 0, func(int) { srv.deliver(src, 1) })
			})
		}, "unknown-recipient 1"},
		{"relay attempts and points from peers", func(srv *server) {
			srv.emit(maillog.RelayDenied, 4, time.Minute)
			srv.enforceIf(srv.SetPeerScore(src, 50, 0, srv.now))
		}, "relay 4x, elsewhere"},
		{"listed, and one unknown recipient", func(srv *server) {
			srv.emit(maillog.UnknownRecipient, 1, time.Minute)
			srv.enforceIf(srv.ObserveListing(src, 100, "bl.example.net", srv.now))
		}, "listed"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			srv := newServer()
			srv.addBackgroundMail(300)
			tt.run(srv)
			srv.wantBlocks(t, "after the attack", 1)

			e := &srv.blocks[0].Evidence
			if got := e.Reason(); !strings.HasPrefix(got, tt.reason) || strings.Contains(got, "reader") {
				t.Errorf("Reason() = %q, want the prefix %q and no rule that cancels credit", got, tt.reason)
			}
			if highest := e.Breakdowns()[0]; math.Abs(highest.Points-e.Score) > 1 {
				t.Errorf("the first breakdown is %q, want %v points", highest.Describe(), e.Score)
			}
			checkBreakdowns(t, e)
		})
	}
}

// TestAcceptedMailNeverRaisesScore checks that no configuration of the credit rules makes accepted mail count against
// its sender.
func TestAcceptedMailNeverRaisesScore(t *testing.T) {
	for _, points := range []map[string]float64{
		{"accepted": 0},
		{"accepted": 5, "accepted-unnamed": 0},
		{"same-reader": 500, "regular-reader": 500},
	} {
		srv := newServer()
		cfg := DefaultConfig()
		cfg.Points = points
		srv.configure(cfg)
		srv.addBackgroundMail(300)

		srv.repeat(200, time.Minute, func(int) { srv.deliver(src, 1) })
		if score := srv.status().Evidence.Score; score > 0 {
			t.Errorf("weights %v: accepted mail leads to %v points, want 0; evidence: %s", points, score, srv.explain())
		}
	}
}

func TestPeerAndDNSBLPointsUseConfiguredWeights(t *testing.T) {
	srv := newServer()
	cfg := DefaultConfig()
	cfg.Points = map[string]float64{"elsewhere": 0, "listed": 0.5}
	srv.configure(cfg)

	srv.emit(maillog.SpamReject, 1, 0)
	srv.SetPeerScore(src, 50, 0, srv.now)
	srv.ObserveListing(src, 60, "bl.example.net", srv.now)

	wantEqual(t, "score for one spam rejection and half of a listing", srv.status().Evidence.Score, 10+30)
}

func TestEvidenceCoversWholePeriod(t *testing.T) {
	srv := newServer()
	srv.addBackgroundMail(300)
	srv.repeat(12, day, func(int) { srv.deliver(src, 1) })
	srv.emit(maillog.UnknownRecipient, 2, 0) // these points are gone before the block
	for len(srv.blocks) == 0 {
		srv.emit(maillog.AuthFailure, 1, 30*time.Hour)
		srv.restart(t)
	}

	e := &srv.blocks[0].Evidence
	wantEqual(t, "evidence", e.Describe(),
		"2 unknown recipients, 8 failed logins (8 names), 12 messages accepted, in 8 days")
	wantEqual(t, "breakdown", e.Breakdowns()[0].Describe(),
		"brute force, 102 points: 8 failed logins with new names [wrong-login] +120, decay -18")
}

func TestDecayedOffenceDoesNotDetermineCause(t *testing.T) {
	srv := newServer()
	srv.emit(maillog.AuthFailure, 3, 0)
	srv.emit(maillog.Trap, 1, 4*day)
	srv.emit(maillog.UnknownRecipient, 10, 0)

	second := srv.blocks[1]
	wantEqual(t, "cause of the second block", second.Cause, block.Dictionary)
	wantEqual(t, "reason of the second block", second.Evidence.Reason(), "unknown-recipient 10x")
}
