package score

import (
	"math/rand/v2"
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
	"github.com/mxshield/mxshield/scripts/seeds"
)

// tries counts how often src can try something before it is blocked.
func (x *server) tries(try func()) (n int) {
	for n = 1; n < 5000; n++ {
		if try(); len(x.blocks) > 0 {
			break
		}
		x.wait(time.Second)
	}
	return n
}

// TestWhatAnAccountBuys: who has an account or a mailbox of his own here, and uses it after each guess, gets fewer than ten more
// guesses for it.
func TestWhatAnAccountBuys(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped in short mode: slow")
	}
	t.Parallel()
	recipient := func(x *server) { x.do(maillog.UnknownRecipient, 1, 0) }
	ownMailbox := func(x *server) { x.mail(src, 1) }
	ownLogin := func(x *server) { x.login(1, true) }
	relay := func(x *server) { x.do(maillog.RelayDenied, 1, 0) }
	message := func(x *server, asked int, readers ...int) {
		x.next++
		x.see(maillog.Event{Kind: maillog.Delivered, User: name(x.next)}) // another sender each time
		for _, i := range readers {
			x.see(maillog.Event{Kind: maillog.Recipient, User: name(i), Asked: at(ownDomain, asked)})
		}
	}
	for _, c := range []struct {
		name       string
		guess, use func(x *server)
	}{
		{"recipients", recipient, ownMailbox},
		{"recipients, and five messages", recipient, func(x *server) { x.each(5, 0, func(int) { ownMailbox(x) }) }},
		{"recipients, and a message to two mailboxes in turns", recipient, func(x *server) { x.next++; x.mail(src, 1+x.next/2%2) }},
		{"recipients, and a message to another alias each time", recipient, func(x *server) { message(x, x.next, 1) }},
		{"recipients, and a message to a list", recipient, func(x *server) { message(x, 1, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20) }},
		{"recipients, and ten messages at once", recipient, func(x *server) {
			x.see(maillog.Event{Kind: maillog.Delivered, User: name(77), Count: 10})
			x.each(10, 0, func(int) { x.see(maillog.Event{Kind: maillog.Recipient, User: name(1), Asked: at(ownDomain, 1)}) })
		}},
		{"domains, and five messages", relay, func(x *server) { x.each(5, 0, func(int) { ownMailbox(x) }) }},
		{"login names", func(x *server) { x.do(maillog.AuthFailure, 1, 0) }, ownLogin},
		{"passwords of one name", func(x *server) { x.login(2, false) }, ownLogin},
		{"passwords, and the log does not say whose", func(x *server) { x.login(0, false) }, ownLogin},
	} {
		const runs = 100 // two names may share a bit, so some get a guess more
		without, with := 0, 0
		for i := range runs {
			a, b := newServer(), newServer()
			a.others(300)
			b.others(300)
			a.next, b.next = 1e6+10000*i, 1e6+10000*i
			without += a.tries(func() { c.guess(a) })
			with += b.tries(func() { c.guess(b); c.use(b) })
		}
		if t.Logf("%s: %d guesses, %d with an account", c.name, without/runs, with/runs); with-without >= 10*runs || with < without || without > 30*runs {
			t.Error("too many")
		}
	}
}

// TestNoSwitch: whatever thousands of other hosts did a short while ago, friends among them, a stranger who does the same gets no
// more tries than on a quiet day.
func TestNoSwitch(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped in short mode: slow")
	}
	t.Parallel()
	for _, kind := range []maillog.Kind{maillog.UnknownRecipient, maillog.RelayDenied, maillog.AuthFailure, maillog.SpamReject, maillog.Pregreet,
		maillog.ProtocolError, maillog.TooManyErrors, maillog.RateLimit, maillog.SenderReject, maillog.HeloReject, maillog.NoRDNS, maillog.Trap} {
		const runs = 20
		quiet, loud := 0, 0
		x := newServer()
		for i := range 1000 {
			a := netip.AddrFrom4([4]byte{198, 18, byte(i >> 8), byte(i)})
			if i%2 == 0 { // a friend, who has written to many
				for j := range 10 {
					x.mail(a, 10*i+j)
				}
			}
			for range 15 {
				x.next++
				x.see(maillog.Event{Kind: kind, Source: a, User: name(x.next), Submission: kind == maillog.AuthFailure})
			}
			x.Elsewhere(a, 50, 100, x.now)
		}
		for i := range runs {
			for _, c := range []struct {
				x *server
				n *int
			}{{newServer(), &quiet}, {x, &loud}} {
				c.x.blocks, c.x.next = nil, 1e7+1000*i
				c.x.Reset(netip.PrefixFrom(src, 32))
				*c.n += c.x.tries(func() { c.x.do(kind, 1, 0) })
			}
		}
		if t.Logf("%s: %.1f tries, %.1f on a loud day", kind, float64(quiet)/runs, float64(loud)/runs); loud > quiet+runs || quiet > 250*runs {
			t.Errorf("%s: %d tries of %d strangers, %d on a quiet day", kind, loud, runs, quiet)
		}
	}
}

// TestOurFault: our user database is lost for an hour, or our list of domains, or somebody writes our own domain among the traps.
// Nobody is blocked for it, not even who has never been here, and it is said. If it is the passwords, or the spam filter, nobody is
// blocked who is known. A stranger who guesses meanwhile is blocked all the same.
func TestOurFault(t *testing.T) {
	sender := func(i int) netip.Addr { return netip.AddrFrom4([4]byte{198, 18, byte(i >> 8), byte(i)}) }
	for _, c := range []struct {
		name string
		kind maillog.Kind // of what becomes of the mail
		said bool
	}{
		{"users", maillog.UnknownRecipient, true},
		{"domains", maillog.RelayDenied, true},
		{"traps", maillog.Trap, true},
		{"passwords", maillog.AuthFailure, false},
		{"spam filter", maillog.SpamReject, false}, // it refuses everything
	} {
		t.Run(c.name, func(t *testing.T) {
			x, rnd := newServer(), rand.New(rand.NewPCG(seeds.Of(t), 1))
			x.each(3*3600, time.Second, func(int) {
				i := rnd.IntN(500)
				x.mail(sender(i), rnd.IntN(300)+1)
				x.see(maillog.Event{Kind: maillog.AuthSuccess, Source: sender(i), User: name(2000 + i), Submission: true})
			})
			if n := x.Notices(x.now); len(n) > 0 {
				t.Errorf("before: %+v", n)
			}
			x.each(3600, time.Second, func(int) {
				i, whom := rnd.IntN(600), rnd.IntN(300)+1 // a hundred have never been here
				e := maillog.Event{Kind: c.kind, Source: sender(i), User: at(ownDomain, whom)}
				if !c.said { // nothing is known of those who have never been here
					i %= 500
					e.Source = sender(i)
				}
				if c.kind == maillog.AuthFailure {
					e.User, e.Submission = name(2000+i), true
				}
				x.see(e)
			})
			if len(x.blocks)+len(x.spared) > 0 {
				t.Errorf("%d blocked, the first: %+v", len(x.blocks)+len(x.spared), append(x.blocks, x.spared...)[0])
			}
			if n, news := x.Notices(x.now), x.News(); (len(n) == 1 && len(news) == 1) != c.said {
				t.Errorf("notices %+v, news %+v", n, news)
			}
			x.blocks = nil
			if n := x.tries(func() { x.do(maillog.UnknownRecipient, 1, 0) }); n > 15 {
				t.Errorf("a stranger had %d tries", n)
			}
			x.wait(2 * time.Hour)
			if n := x.Notices(x.now); len(n) > 0 {
				t.Errorf("it does not end: %+v", n)
			}
		})
	}
}

// TestGuessesAreNoFault: among the names that a botnet makes up some seem to have got mail here. That is no reason to warn anybody.
func TestGuessesAreNoFault(t *testing.T) {
	x := newServer()
	for i := range 100_000 {
		x.mail(netip.AddrFrom4([4]byte{203, 0, 113, byte(i % 50)}), i+1)
	}
	x.each(50_000, 100*time.Millisecond, func(i int) {
		x.next++
		x.see(maillog.Event{Kind: maillog.UnknownRecipient, Source: netip.AddrFrom4([4]byte{198, 18, byte(i / 5 >> 8), byte(i / 5)}), User: name(x.next)})
	})
	if n := x.Notices(x.now); len(n) > 0 {
		t.Errorf("%+v", n)
	}
}

// TestClockAhead: a clock that is wrong for a minute takes nothing away for long. Who got mail here is still known, and what was
// said then is not said for years.
func TestClockAhead(t *testing.T) {
	for _, wrong := range []time.Duration{3 * 24 * time.Hour, 15 * 24 * time.Hour, 4 * 365 * 24 * time.Hour, -50 * 365 * 24 * time.Hour} {
		x := newServer()
		x.each(20*24, time.Hour, func(i int) { x.mail(friendAddr, i%50+1) })
		right := x.now
		x.now = x.now.Add(wrong)
		x.mail(src, 7)
		for i := range 30 { // our user database is lost as well
			x.see(maillog.Event{Kind: maillog.UnknownRecipient, Source: friendAddr, User: at(ownDomain, i%50+1)})
		}
		x.now = right.Add(time.Minute)
		x.mail(src, 7)
		for i := range 50 {
			if !x.site.readers.has(uint32(name(i+1) >> 32)) {
				t.Fatalf("%v: reader %d is forgotten", wrong, i+1)
			}
		}
		if n := x.Notices(x.now); len(n) > 0 {
			t.Errorf("%v: %+v", wrong, n)
		}
		x.wait(60 * 24 * time.Hour)
		if x.mail(src, 7); x.site.readers.has(uint32(name(9) >> 32)) {
			t.Errorf("%v: nobody is forgotten any more", wrong)
		}
	}
}
