package score

import (
	"math"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// TestSums: what `why` says of a block adds up to its score, and names what the source did, not what took back its credit.
func TestSums(t *testing.T) {
	for _, c := range []struct {
		name   string
		does   func(x *server)
		reason string
	}{
		{"guesses for an hour", func(x *server) { x.do(maillog.UnknownRecipient, 30, 4*time.Minute) }, "unknown-recipient 1"},
		{"answers that nobody asked for", func(x *server) {
			x.each(400, 7*time.Second, func(i int) {
				x.see(maillog.Event{Kind: maillog.UnknownRecipient, User: name(i + 1), Automatic: true})
			})
		}, "unknown-to-bounce 2"},
		{"a mailbox of its own", func(x *server) {
			x.each(30, time.Second, func(int) {
				x.do(maillog.UnknownRecipient, 1, 0)
				x.each(5, 0, func(int) { x.mail(src, 1) })
			})
		}, "unknown-recipient 1"},
		{"relays, and is known elsewhere", func(x *server) {
			x.do(maillog.RelayDenied, 4, time.Minute)
			x.asked(x.Elsewhere(src, 50, 0, x.now))
		}, "relay 4x, elsewhere"},
		{"listed, and one guess", func(x *server) {
			x.do(maillog.UnknownRecipient, 1, time.Minute)
			x.asked(x.Listed(src, 100, "bl.example.net", x.now))
		}, "listed"},
	} {
		x := newServer()
		x.others(300)
		if c.does(x); len(x.blocks) != 1 {
			t.Errorf("%s: %d blocks: %s", c.name, len(x.blocks), x.account())
			continue
		}
		e := &x.blocks[0].Evidence
		if got := e.Reason(); !strings.HasPrefix(got, c.reason) || strings.Contains(got, "reader") {
			t.Errorf("%s: reason %q", c.name, got)
		}
		sum := e.Charges()[0]
		left := sum.Points - sum.Before - sum.Faded
		for _, i := range sum.Rules {
			left -= i.Points
		}
		if math.Abs(sum.Points-e.Score) > 1 || math.Abs(left) > 1 {
			t.Errorf("%s: %v points, but %s", c.name, e.Score, sum.Words())
		}
	}
}

// TestWeightsOfCredit: good mail never speaks against its sender, whatever the config says that it is worth.
func TestWeightsOfCredit(t *testing.T) {
	for _, points := range []map[string]float64{{"accepted": 0}, {"accepted": 5, "accepted-unnamed": 0}, {"same-reader": 500, "regular-reader": 500}} {
		x := newServer()
		cfg := DefaultConfig()
		cfg.Points = points
		x.use(cfg)
		x.others(300)
		x.each(200, time.Minute, func(int) { x.mail(src, 1) })
		if a, _ := x.Lookup(src, x.now); a.Evidence.Score > 0 {
			t.Errorf("%v: %s", points, x.account())
		}
	}
}

// TestWeightsOfOthers: what other nodes and DNS lists say has the weight that the config gives it.
func TestWeightsOfOthers(t *testing.T) {
	x := newServer()
	cfg := DefaultConfig()
	cfg.Points = map[string]float64{"elsewhere": 0, "listed": 0.5}
	x.use(cfg)
	x.do(maillog.SpamReject, 1, 0)
	x.Elsewhere(src, 50, 0, x.now)
	x.Listed(src, 60, "bl.example.net", x.now)
	if a, _ := x.Lookup(src, x.now); a.Evidence.Score != 40 {
		t.Errorf("%v points, want 10 and half of 60", a.Evidence.Score)
	}
}
