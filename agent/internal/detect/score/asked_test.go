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

// asked lets the answer of a question about src have its effect.
func (x *server) asked(v Verdict, ok bool) bool {
	if ok {
		x.judged(v)
	}
	return ok
}

// TestListed: a listing counts once, however often it is found, and together with what the source does. Who has sent good mail is not
// blocked for it.
func TestListed(t *testing.T) {
	for _, c := range []struct {
		name    string
		points  float64
		times   int
		does    func(x *server)
		blocked bool
	}{
		{"found every half hour", 60, 48, func(*server) {}, false},
		{"enough alone", 100, 1, func(*server) {}, true},
		{"and spam", 60, 1, func(x *server) { x.do(maillog.SpamReject, 4, 0) }, true},
		{"good mail before", 140, 10, func(x *server) { x.mail(src, 1); x.mail(src, 2); x.mail(src, 3) }, false},
		{"a welcome", -50, 1, func(*server) {}, false},
	} {
		x := newServer()
		x.others(300)
		c.does(x)
		x.each(c.times, 30*time.Minute, func(int) { x.asked(x.Listed(src, c.points, "bl.example.net", x.now)) })
		if len(x.blocks) > 0 != c.blocked {
			t.Errorf("%s: %s", c.name, x.account())
		}
		for _, v := range x.blocks {
			if v.Scope != block.ScopeMX || v.Cause != block.DNSBL || !strings.Contains(v.Evidence.Words(), "listed by bl.example.net") {
				t.Errorf("%s: %+v, %s", c.name, v, v.Evidence.Words())
			}
		}
	}
}

// TestNameless: nobody is blocked for his reverse name alone.
func TestNameless(t *testing.T) {
	x := newServer()
	x.each(1000, time.Minute, func(int) { x.asked(x.Nameless(src, 5, x.now)) })
	if a, _ := x.Lookup(src, x.now); len(x.blocks) > 0 || a.Evidence.Score > 5.1 {
		t.Errorf("%d blocks, %s", len(x.blocks), x.account())
	}
}

// TestElsewhere: who spreads his guesses over the nodes of a cluster is blocked, but only where he guesses too, and only with a quarter
// of the points from here; good mail at one node speaks for a source at all.
func TestElsewhere(t *testing.T) {
	for _, c := range []struct {
		name      string
		here      int // unknown recipients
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
		wait := true // until the others have said what they know
		x := newServer()
		cfg := x.cfg
		cfg.Wait = func(netip.Prefix, time.Time) bool { return wait }
		x.use(cfg)
		x.others(300)
		if x.do(maillog.UnknownRecipient, c.here, 0); len(x.blocks) > 0 {
			t.Errorf("%s: it did not wait", c.name)
		}
		x.asked(x.Elsewhere(src, c.bad, c.good, x.now))
		wait = false
		x.asked(x.Elsewhere(src, c.bad, c.good, x.now))
		if len(x.blocks) > 0 != c.blocked {
			t.Errorf("%s: %s", c.name, x.account())
		}
	}
	// It fades as what was seen here does.
	x := newServer()
	x.do(maillog.UnknownRecipient, 4, 0)
	x.Elsewhere(src, 40, 0, x.now)
	if a, _ := x.Lookup(src, x.now.Add(90*time.Minute)); math.Round(a.Evidence.Score) != 40 {
		t.Errorf("after 90 minutes %v of 80 points are left", a.Evidence.Score)
	}
}

// TestElsewhereFull: however many sources the others tell of, the next one is heard too. What is no number counts as nothing.
func TestElsewhereFull(t *testing.T) {
	x := newServer()
	for i := range 2 * maxPeerViews {
		a := netip.AddrFrom4([4]byte{20, byte(i >> 16), byte(i >> 8), byte(i)})
		x.see(maillog.Event{Kind: maillog.UnknownRecipient, Source: a, User: name(1)})
		x.Elsewhere(a, 20, 0, x.now)
	}
	x.do(maillog.UnknownRecipient, 1, 0)
	x.Elsewhere(src, 40, 0, x.now)
	if a, _ := x.Lookup(src, x.now); a.Evidence.Score != 50 || len(x.peers.views) > maxPeerViews {
		t.Errorf("%d sources, %s", len(x.peers.views), x.account())
	}
	x.Elsewhere(src, math.NaN(), math.Inf(-1), x.now)
	if a, _ := x.Lookup(src, x.now); a.Evidence.Score != 10 {
		t.Errorf("no number: %s", x.account())
	}
}

// TestOwn: what is told to the other nodes leaves out what they said, what lists say, whom each node asks, and logins, which are nothing
// to do with mail.
func TestOwn(t *testing.T) {
	x := newServer()
	if _, _, ok := x.Own(src, x.now); ok {
		t.Error("it knows a stranger")
	}
	x.Listed(src, 35, "bl.example.net", x.now)
	x.do(maillog.UnknownRecipient, 3, 0)
	x.do(maillog.AuthFailure, 5, 0)
	x.Elsewhere(src, 20, 0, x.now)
	if bad, good, ok := x.Own(src, x.now); !ok || bad != 30 || good != 0 {
		t.Errorf("%v %v %v", bad, good, ok)
	}
	x.Reset(netip.PrefixFrom(src, 32))
	for i := range 5 {
		x.mail(src, i+1)
	}
	if bad, good, _ := x.Own(src, x.now); bad != 0 || good != 5 {
		t.Errorf("%v %v", bad, good)
	}
}

// TestEachKnown: the known senders are those of whom Lookup says that mail was accepted, in whatever parts they are asked for.
func TestEachKnown(t *testing.T) {
	x := newServer()
	var want []netip.Prefix
	for i := range 10_000 {
		a := netip.AddrFrom4([4]byte{198, 18, byte(i >> 8), byte(i)})
		if i%7 == 0 {
			a = netip.AddrFrom16([16]byte{0x20, 1, 0xd, 0xb8, byte(i >> 8), byte(i)})
		}
		if i%3 == 0 {
			x.mail(a, i+1)
			p, _ := a.Prefix(min(a.BitLen(), 64))
			want = append(want, p)
		} else {
			x.see(maillog.Event{Kind: maillog.UnknownRecipient, Source: a})
		}
	}
	slices.SortFunc(want, netip.Prefix.Compare)
	for _, n := range []int{1, 999, 1000, 1 << 20} {
		var got []netip.Prefix
		for from := 0; ; {
			if from = x.EachKnown(from, n, x.now, func(p netip.Prefix) { got = append(got, p) }); from == 0 {
				break
			}
		}
		slices.SortFunc(got, netip.Prefix.Compare)
		if !slices.Equal(got, want) || x.Senders() != len(want) {
			t.Errorf("in parts of %d: %d known, want %d", n, len(got), len(want))
		}
	}
}
