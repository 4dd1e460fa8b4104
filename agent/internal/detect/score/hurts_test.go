package score

import (
	"math/rand/v2"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// brings lets src bring mail of so many domains to so many readers, over so many hours.
func (x *server) brings(senders, readers, hours int) {
	n := max(senders, readers, hours)
	x.each(n, time.Duration(hours)*time.Hour/time.Duration(n), func(i int) {
		x.see(maillog.Event{Kind: maillog.Delivered, User: name(2000 + i%senders)})
		x.see(maillog.Event{Kind: maillog.Recipient, User: name(3000 + i%readers), Asked: at(ownDomain, 3000+i%readers)})
	})
}

// TestHurts: behind some addresses are many people, or much of the mail. They are not blocked for one who attacks from there, and that
// is said; it holds over a restart, and ends when the others are gone.
func TestHurts(t *testing.T) {
	for _, c := range []struct {
		name   string
		others int // messages from elsewhere
		is     func(x *server)
		does   maillog.Kind
		spared string // what is said of it
	}{
		{"a forwarding service", 2000, func(x *server) { x.brings(40, 40, 8) }, maillog.UnknownRecipient, "mail of 12 or more sender domains"},
		{"... from which somebody guesses passwords", 2000, func(x *server) { x.brings(40, 40, 8) }, maillog.AuthFailure, "mail of 12 or more sender domains"},
		{"a newsletter: many readers, one sender", 2000, func(x *server) { x.brings(1, 40, 8) }, maillog.UnknownRecipient, ""},
		{"one mailbox, with mail of many", 2000, func(x *server) { x.brings(40, 1, 8) }, maillog.UnknownRecipient, ""},
		{"ten people log in", 2000, func(x *server) { x.each(10, time.Minute, func(i int) { x.login(i+1, true) }) }, maillog.AuthFailure, "5 or more people logged in"},
		{"... and somebody there guesses recipients", 2000, func(x *server) { x.each(10, time.Minute, func(i int) { x.login(i+1, true) }) }, maillog.UnknownRecipient, ""},
		{"three people log in", 2000, func(x *server) { x.each(3, time.Minute, func(i int) { x.login(i+1, true) }) }, maillog.AuthFailure, ""},
		{"a load balancer, twenty messages after the start", 0, func(x *server) { x.brings(1, 1, 1); x.each(20, time.Second, func(int) { x.mail(src, 1) }) }, maillog.UnknownRecipient, "of the mail accepted"},
		{"an eighth of the mail, over the day", 700, func(x *server) { x.each(100, 10*time.Minute, func(i int) { x.mail(src, i%9+1) }) }, maillog.UnknownRecipient, "of the mail accepted"},
		{"... to a mailbox of its own", 700, func(x *server) { x.each(100, 10*time.Minute, func(int) { x.mail(src, 1) }) }, maillog.UnknownRecipient, ""},
		{"two thirds of the mail, to a mailbox of its own", 700, func(x *server) { x.each(1400, time.Minute, func(int) { x.mail(src, 1) }) }, maillog.UnknownRecipient, ""},
		{"mail of many to one list", 2000, func(x *server) {
			x.each(40, 12*time.Minute, func(i int) {
				x.see(maillog.Event{Kind: maillog.Delivered, User: name(2000 + i)})
				for reader := range 40 {
					x.see(maillog.Event{Kind: maillog.Recipient, User: name(3000 + reader), Asked: at(ownDomain, 1)})
				}
			})
		}, maillog.UnknownRecipient, ""},
		{"an eighth of the mail, in two minutes", 700, func(x *server) { x.each(100, time.Second, func(int) { x.mail(src, 1) }) }, maillog.UnknownRecipient, ""},
		{"an MX of our own domains", 2000, func(x *server) { x.SetOwnMX([]netip.Addr{{}, netip.MustParseAddr("::ffff:198.51.100.7")}) }, maillog.UnknownRecipient, "MX of our own domains"},
	} {
		t.Run(c.name, func(t *testing.T) {
			x := newServer()
			x.others(c.others)
			c.is(x)
			own := x.site.own
			x.restart(t)
			x.site.own = own // DNS says it again
			x.do(c.does, 3000, 100*time.Millisecond)
			if (len(x.blocks) == 0) != (c.spared != "") || (len(x.spared) == 0) != (c.spared == "") {
				t.Fatalf("%d blocks, %d spared: %s", len(x.blocks), len(x.spared), x.account())
			}
			notices, news := x.Notices(x.now), x.News()
			if c.spared == "" {
				if len(notices)+len(news) > 0 {
					t.Errorf("it is said that it is spared: %+v %+v", notices, news)
				}
				return
			}
			if len(notices) != 1 || len(news) != 1 || !strings.Contains(notices[0].Text, c.spared) || !strings.Contains(notices[0].Text, src.String()) {
				t.Errorf("notices %+v, news %+v", notices, news)
			}
			x.SetOwnMX(nil)
			x.wait(12 * 24 * time.Hour)
			x.others(1000)
			x.login(1, true)
			if x.do(c.does, 3000, 100*time.Millisecond); len(x.blocks) == 0 {
				t.Errorf("spared for ever: %s", x.account())
			}
		})
	}
}

// TestCrowdStays: a flood of senders with one message each does not push out whom a block would hurt, but time does.
func TestCrowdStays(t *testing.T) {
	for _, c := range []struct {
		later time.Duration
		stays bool
	}{{0, true}, {20 * 24 * time.Hour, false}} {
		x := newServer()
		x.brings(40, 40, 8)
		x.wait(c.later)
		for i := range 50_000 {
			x.see(maillog.Event{Kind: maillog.Delivered, Source: netip.AddrFrom4([4]byte{198, 18 + byte(i>>16), byte(i >> 8), byte(i)}), User: name(i % 100)})
		}
		if got := x.site.crowds.whyHurts(x.keys.of(src), block.ScopeMX, unix(x.now), false) != ""; got != c.stays || len(x.site.crowds.sets) != crowdSets {
			t.Errorf("after %v: still there %v, %d sets", c.later, got, len(x.site.crowds.sets))
		}
	}
}

// TestShareBound: a share is never counted too low, and at most a 64th of all mail too high.
func TestShareBound(t *testing.T) {
	var s share
	rnd := rand.New(rand.NewPCG(3, 3))
	real, base := map[key]uint32{}, unix(t0)
	const total = 60_000
	for i := range uint32(total) {
		k := key{hi: uint64(rnd.ExpFloat64()*100) + 1}
		s.add(k, 1, base+i, base+i)
		real[k]++
	}
	for k, n := range real {
		v := s.brought(k, base+total)
		if v.total != total || n > 3000 && v.mine < n || v.mine > n+total/sharePlaces {
			t.Errorf("%v brought %d of %d, counted %+v", k, n, total, v)
		}
	}
}

// TestShareDrop: a message that is taken back is missing from the count of its source, and from no other.
func TestShareDrop(t *testing.T) {
	const now = 1_000_000
	for gone := range 3 {
		var h share
		for i := range 3 {
			h.add(key{1, uint64(i)}, uint32(i+1), now, now)
		}
		for range gone + 2 { // once more than it has
			h.takeBack(key{1, uint64(gone)}, now, now)
		}
		h.takeBack(key{1, 9}, now, now)           // it never had one
		h.takeBack(key{1, 2}, now+7200, now+7200) // not in that hour
		for i := range 3 {
			want := uint32(i + 1)
			if i == gone {
				want = 0
			}
			if v := h.brought(key{1, uint64(i)}, now); v.mine != want || v.total != 6-uint32(gone+1) {
				t.Errorf("%d gone: %d has %+v", gone, i, v)
			}
		}
	}
}

// TestForgedSenders: a bot has its spam accepted in the name of fifteen domains, and looks like a forwarder. It is blocked when an hour has brought
// only guesses. After that no sender domains protect it, though they go on protecting a forwarder.
func TestForgedSenders(t *testing.T) {
	x := newServer()
	x.others(300)
	x.brings(20, 20, 6)
	x.do(maillog.UnknownRecipient, 100, time.Second)
	if len(x.blocks) > 0 || len(x.spared) == 0 {
		t.Fatalf("%d blocks, %d spared", len(x.blocks), len(x.spared))
	}
	x.do(maillog.UnknownRecipient, 1000, 5*time.Second)
	if len(x.blocks) != 1 {
		t.Fatalf("%d blocks", len(x.blocks))
	}
	x.now = x.blocks[0].Until.Add(time.Hour)
	x.others(300)
	x.brings(20, 20, 6)
	x.do(maillog.UnknownRecipient, 200, time.Second)
	if len(x.blocks) != 2 {
		t.Errorf("%d blocks", len(x.blocks))
	}
}

// TestOfficesStay: offices in which many log in are remembered beside thousands of mail servers with one domain each.
func TestOfficesStay(t *testing.T) {
	x := newServer()
	office := func(i int) netip.Addr { return netip.AddrFrom4([4]byte{192, 0, 2, byte(i)}) }
	for i := range 40 {
		for who := range 9 {
			x.see(maillog.Event{Kind: maillog.AuthSuccess, Source: office(i), User: name(100*i + who), Submission: true})
		}
	}
	for hour := range 8 {
		for i := range 4000 {
			x.see(maillog.Event{Kind: maillog.Delivered, Source: netip.AddrFrom4([4]byte{198, 18, byte(i >> 8), byte(i)}), User: name(1e6 + i)})
		}
		x.wait(time.Duration(hour/7+1) * time.Hour)
	}
	for i := range 40 {
		if x.Hurts(netip.PrefixFrom(office(i), 32), block.ScopeAll, x.now) == "" {
			t.Errorf("office %d has lost its protection", i)
		}
	}
}

// TestMailFromAhead: a forwarder keeps its protection if the clock of the host that writes the log is some minutes ahead.
func TestMailFromAhead(t *testing.T) {
	x := newServer()
	x.others(300)
	x.brings(20, 20, 6)
	e := maillog.Event{Kind: maillog.Recipient, Source: src, User: name(1), Asked: at(ownDomain, 1), Count: 1, Time: x.now.Add(200 * time.Second)}
	x.Observe(&e, x.now)
	x.do(maillog.UnknownRecipient, 300, 0)
	if len(x.blocks) > 0 || len(x.spared) == 0 {
		t.Errorf("%d blocks, %d spared", len(x.blocks), len(x.spared))
	}
}
