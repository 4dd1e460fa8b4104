package score

import (
	"math"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// TestBreakdownAddsUpToScore checks that the breakdown of a block adds up to its score, and that the reason names
// offences rather than cancelled credit.
func TestBreakdownAddsUpToScore(t *testing.T) {
	for _, tt := range []struct {
		name             string
		run              func(srv *server)
		wantReasonPrefix string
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
				srv.offend(maillog.UnknownRecipient, src)
				srv.repeat(5, noPause, func(int) { srv.deliverToMailbox(src, 1) })
			})
		}, "unknown-recipient 1"},
		{"relay attempts and points from peers", func(srv *server) {
			srv.emit(maillog.RelayDenied, 4, time.Minute)
			srv.receivePeerPoints(50)
		}, "relay 4x, elsewhere"},
		{"listed, and one unknown recipient", func(srv *server) {
			srv.emit(maillog.UnknownRecipient, 1, time.Minute)
			srv.findListing(100)
		}, "listed"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			srv := newServerWithOtherSenders()
			tt.run(srv)
			srv.wantBlocks(t, "after the attack", 1)

			evidence := &srv.blocks[0].Evidence
			reason := evidence.Reason()
			if !strings.HasPrefix(reason, tt.wantReasonPrefix) {
				t.Errorf("Reason() = %q, want the prefix %q", reason, tt.wantReasonPrefix)
			}
			if strings.Contains(reason, "reader") { // as in same-reader and regular-reader
				t.Errorf("Reason() = %q, want no rule that cancels credit", reason)
			}

			highest := evidence.Breakdowns()[0]
			if math.Abs(highest.Points-evidence.Score) > 1 {
				t.Errorf("the first breakdown is %q, want %v points", highest.Describe(), evidence.Score)
			}
			wantBreakdownsToAddUp(t, evidence)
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

		srv.repeat(200, time.Minute, func(int) { srv.deliverToMailbox(src, 1) })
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

	srv.offend(maillog.SpamReject, src) // 10 points
	srv.receivePeerPoints(50)           // times 0
	srv.findListing(60)                 // times 0.5

	wantEqual(t, "score", srv.status().Evidence.Score, 10+0+30)
}

// A slow brute-force attack takes days. Its evidence covers all of them, despite a restart after each attempt.
func TestEvidenceCoversWholePeriod(t *testing.T) {
	srv := newServerWithOtherSenders()
	srv.repeat(12, day, func(int) { srv.deliverToMailbox(src, 1) })
	srv.emit(maillog.UnknownRecipient, 2, noPause) // these points decay before the block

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

// The failed logins of four days ago must not affect the cause of a block for a dictionary attack.
func TestDecayedOffenceDoesNotDetermineCause(t *testing.T) {
	srv := newServer()
	srv.emit(maillog.AuthFailure, 3, noPause)
	srv.offend(maillog.Trap, src) // causes the first block, which lasts three days
	srv.wait(4 * day)
	srv.emit(maillog.UnknownRecipient, 10, noPause)
	srv.wantBlocks(t, "after a spamtrap and a dictionary attack", 2)

	second := srv.blocks[1]
	wantEqual(t, "cause of the second block", second.Cause, block.Dictionary)
	wantEqual(t, "reason of the second block", second.Evidence.Reason(), "unknown-recipient 10x")
}
