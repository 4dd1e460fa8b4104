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
	for _, c := range []struct {
		name   string
		run    func(x *server)
		reason string
	}{
		{"dictionary attack for an hour", func(x *server) { x.emit(maillog.UnknownRecipient, 30, 4*time.Minute) }, "unknown-recipient 1"},
		{"backscatter", func(x *server) {
			x.repeat(400, 7*time.Second, func(i int) {
				x.observe(maillog.Event{Kind: maillog.UnknownRecipient, User: nameHash(i + 1), AutomatedSender: true})
			})
		}, "unknown-to-bounce 2"},
		{"a mailbox of its own", func(x *server) {
			x.repeat(30, time.Second, func(int) {
				x.emit(maillog.UnknownRecipient, 1, 0)
				x.repeat(5, 0, func(int) { x.deliver(src, 1) })
			})
		}, "unknown-recipient 1"},
		{"relay attempts and points from peers", func(x *server) {
			x.emit(maillog.RelayDenied, 4, time.Minute)
			x.enforceIf(x.SetPeerScore(src, 50, 0, x.now))
		}, "relay 4x, elsewhere"},
		{"listed, and one unknown recipient", func(x *server) {
			x.emit(maillog.UnknownRecipient, 1, time.Minute)
			x.enforceIf(x.ObserveListing(src, 100, "bl.example.net", x.now))
		}, "listed"},
	} {
		x := newServer()
		x.addBackgroundMail(300)
		c.run(x)
		if len(x.blocks) != 1 {
			t.Errorf("%s: %d blocks: %s", c.name, len(x.blocks), x.explain())
			continue
		}
		e := &x.blocks[0].Evidence
		if got := e.Reason(); !strings.HasPrefix(got, c.reason) || strings.Contains(got, "reader") {
			t.Errorf("%s: reason %q", c.name, got)
		}
		sum := e.Breakdowns()[0]
		left := sum.Points - sum.Initial - sum.Decayed
		for _, i := range sum.Rules {
			left -= i.Points
		}
		if math.Abs(sum.Points-e.Score) > 1 || math.Abs(left) > 1 {
			t.Errorf("%s: %v points, but %s", c.name, e.Score, sum.Describe())
		}
	}
}

// TestAcceptedMailNeverRaisesScore checks that no configuration of the credit rules makes accepted mail count against
// its sender.
func TestAcceptedMailNeverRaisesScore(t *testing.T) {
	for _, points := range []map[string]float64{{"accepted": 0}, {"accepted": 5, "accepted-unnamed": 0}, {"same-reader": 500, "regular-reader": 500}} {
		x := newServer()
		cfg := DefaultConfig()
		cfg.Points = points
		x.configure(cfg)
		x.addBackgroundMail(300)
		x.repeat(200, time.Minute, func(int) { x.deliver(src, 1) })
		if a, _ := x.Lookup(src, x.now); a.Evidence.Score > 0 {
			t.Errorf("%v: %s", points, x.explain())
		}
	}
}

func TestPeerAndDNSBLPointsUseConfiguredWeights(t *testing.T) {
	x := newServer()
	cfg := DefaultConfig()
	cfg.Points = map[string]float64{"elsewhere": 0, "listed": 0.5}
	x.configure(cfg)
	x.emit(maillog.SpamReject, 1, 0)
	x.SetPeerScore(src, 50, 0, x.now)
	x.ObserveListing(src, 60, "bl.example.net", x.now)
	if a, _ := x.Lookup(src, x.now); a.Evidence.Score != 40 {
		t.Errorf("%v points, want 10 and half of 60", a.Evidence.Score)
	}
}

func TestEvidenceCoversWholePeriod(t *testing.T) {
	x := newServer()
	x.addBackgroundMail(300)
	x.repeat(12, day, func(int) { x.deliver(src, 1) })
	x.emit(maillog.UnknownRecipient, 2, 0) // these points are gone before the block
	for len(x.blocks) == 0 {
		x.emit(maillog.AuthFailure, 1, 30*time.Hour)
		x.restart(t)
	}
	e := &x.blocks[0].Evidence
	if got, want := e.Describe(), "2 unknown recipients, 8 failed logins (8 names), 12 messages accepted, in 8 days"; got != want {
		t.Errorf("got  %q\nwant %q", got, want)
	}
	if got, want := e.Breakdowns()[0].Describe(), "brute force, 102 points: 8 failed logins with new names [wrong-login] +120, decay -18"; got != want {
		t.Errorf("got  %q\nwant %q", got, want)
	}
}

func TestDecayedOffenceDoesNotDetermineCause(t *testing.T) {
	x := newServer()
	x.emit(maillog.AuthFailure, 3, 0)
	x.emit(maillog.Trap, 1, 4*day)
	x.emit(maillog.UnknownRecipient, 10, 0)
	if got := x.blocks[1].Evidence.Reason(); got != "unknown-recipient 10x" || x.blocks[1].Cause != block.Dictionary {
		t.Errorf("second block has cause %v and reason %q, want a dictionary attack", x.blocks[1].Cause, got)
	}
}
