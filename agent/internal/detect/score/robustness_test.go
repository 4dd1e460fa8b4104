package score

import (
	"math/rand/v2"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
	"github.com/mxshield/mxshield/scripts/seeds"
)

// attemptsUntilBlocked calls try once per simulated second, and returns the number of calls until a block is made.
func (x *server) attemptsUntilBlocked(try func()) (n int) {
	for n = 1; n < 5000; n++ {
		try()
		if len(x.blocks) > 0 {
			break
		}
		x.wait(time.Second)
	}
	return n
}

// TestAttackerWithValidAccountGainsFewExtraPasswordGuesses checks that an attacker that uses its own account or mailbox
// after each guess gains fewer than ten extra names, and fewer than fifty extra passwords for one name.
func TestAttackerWithValidAccountGainsFewExtraPasswordGuesses(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped in short mode: slow")
	}
	t.Parallel()
	recipient := func(x *server) { x.emit(maillog.UnknownRecipient, 1, 0) }
	ownMailbox := func(x *server) { x.deliver(src, 1) }
	ownLogin := func(x *server) { x.login(1, true) }
	relay := func(x *server) { x.emit(maillog.RelayDenied, 1, 0) }
	message := func(x *server, asked int, recipients ...int) {
		x.nextName++
		x.observe(maillog.Event{Kind: maillog.Delivered, User: nameHash(x.nextName)}) // use a different sender domain each time
		for _, i := range recipients {
			x.observe(maillog.Event{Kind: maillog.Recipient, User: nameHash(i), OrigRecipient: addressAt(ownDomain, asked)})
		}
	}
	for _, c := range []struct {
		name       string
		guess, use func(x *server)
	}{
		{"recipients", recipient, ownMailbox},
		{"recipients, and five messages", recipient, func(x *server) { x.repeat(5, 0, func(int) { ownMailbox(x) }) }},
		{"recipients, and a message to two mailboxes in turns", recipient, func(x *server) { x.nextName++; x.deliver(src, 1+x.nextName/2%2) }},
		{"recipients, and a message to another alias each time", recipient, func(x *server) { message(x, x.nextName, 1) }},
		{"recipients, and a message to a list", recipient, func(x *server) { message(x, 1, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20) }},
		{"recipients, and ten messages at once", recipient, func(x *server) {
			x.observe(maillog.Event{Kind: maillog.Delivered, User: nameHash(77), Count: 10})
			x.repeat(10, 0, func(int) {
				x.observe(maillog.Event{Kind: maillog.Recipient, User: nameHash(1), OrigRecipient: addressAt(ownDomain, 1)})
			})
		}},
		{"domains, and five messages", relay, func(x *server) { x.repeat(5, 0, func(int) { ownMailbox(x) }) }},
		{"login names", func(x *server) { x.emit(maillog.AuthFailure, 1, 0) }, ownLogin},
		{"passwords of one name", func(x *server) { x.login(2, false) }, ownLogin},
		{"passwords, with no username in the log", func(x *server) { x.login(0, false) }, ownLogin},
	} {
		const runs = 10 // average over several runs, because hash collisions can give extra credit
		limit := 10
		if strings.HasPrefix(c.name, "passwords") {
			limit += maxRunLen
		}
		without, with := 0, 0
		for i := range runs {
			a, b := newServer(), newServer()
			a.addBackgroundMail(300)
			b.addBackgroundMail(300)
			a.nextName = 1e6 + 10000*i
			b.nextName = 1e6 + 10000*i
			without += a.attemptsUntilBlocked(func() { c.guess(a) })
			with += b.attemptsUntilBlocked(func() {
				c.guess(b)
				c.use(b)
			})
		}
		t.Logf("%s: %d guesses, %d with an account", c.name, without/runs, with/runs)
		if with-without >= limit*runs || with < without || without > 30*runs {
			t.Error("the number of guesses is outside the expected range")
		}
	}
}

// TestOtherSourcesCannotWeakenDetection checks that an unknown client gets no more attempts after thousands of other
// hosts, including trusted ones, have committed the same offence.
func TestOtherSourcesCannotWeakenDetection(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped in short mode: slow")
	}
	t.Parallel()
	for _, kind := range kindsWithRule() {
		const runs = 20
		quiet, busy := 0, 0
		x := newServer()
		for i := range 1000 {
			a := netip.AddrFrom4([4]byte{198, 18, byte(i >> 8), byte(i)})
			if i%2 == 0 { // make this source a trusted sender with many recipients
				for j := range 10 {
					x.deliver(a, 10*i+j)
				}
			}
			for range 15 {
				x.nextName++
				x.observe(maillog.Event{Kind: kind, Source: a, User: nameHash(x.nextName), Submission: kind == maillog.AuthFailure})
			}
			x.SetPeerScore(a, 50, 100, x.now)
		}
		for i := range runs {
			for _, c := range []struct {
				x *server
				n *int
			}{{newServer(), &quiet}, {x, &busy}} {
				c.x.blocks, c.x.nextName = nil, 1e7+1000*i
				c.x.Reset(netip.PrefixFrom(src, 32))
				*c.n += c.x.attemptsUntilBlocked(func() { c.x.emit(kind, 1, 0) })
			}
		}
		t.Logf("%s: %.1f attempts on a quiet day, %.1f on a busy day", kind, float64(quiet)/runs, float64(busy)/runs)
		if busy > quiet+runs || quiet > 250*runs {
			t.Errorf("%s: %d attempts in %d runs on a busy day, %d on a quiet day", kind, busy, runs, quiet)
		}
	}
}

// TestLocalMisconfigurationBlocksNoSenders simulates a one-hour outage on the server's side. If the user database or
// the domain list is lost, or a local domain is made a spamtrap, no sender is blocked and a notice is raised. If
// passwords or the spam filter fail, no known source is blocked. A dictionary attack is still blocked in each case.
func TestLocalMisconfigurationBlocksNoSenders(t *testing.T) {
	sender := func(i int) netip.Addr { return netip.AddrFrom4([4]byte{198, 18, byte(i >> 8), byte(i)}) }
	for _, c := range []struct {
		name       string
		kind       maillog.Kind // event that legitimate traffic causes during the outage
		wantNotice bool
	}{
		{"users", maillog.UnknownRecipient, true},
		{"domains", maillog.RelayDenied, true},
		{"spamtraps", maillog.Trap, true},
		{"passwords", maillog.AuthFailure, false},
		{"spam filter", maillog.SpamReject, false}, // the filter rejects every message
	} {
		t.Run(c.name, func(t *testing.T) {
			x := newServer()
			rnd := rand.New(rand.NewPCG(seeds.ForTest(t), 1))
			x.repeat(3*3600, time.Second, func(int) {
				i := rnd.IntN(500)
				x.deliver(sender(i), rnd.IntN(300)+1)
				x.observe(maillog.Event{Kind: maillog.AuthSuccess, Source: sender(i), User: nameHash(2000 + i), Submission: true})
			})
			if n := x.Notices(x.now); len(n) > 0 {
				t.Errorf("notices before the outage: %+v", n)
			}
			x.repeat(3600, time.Second, func(int) {
				i, recipient := rnd.IntN(600), rnd.IntN(300)+1 // 100 of these senders are new
				e := maillog.Event{Kind: c.kind, Source: sender(i), User: addressAt(ownDomain, recipient)}
				if !c.wantNotice { // in these outages, new senders look like attackers
					i %= 500
					e.Source = sender(i)
				}
				if c.kind == maillog.AuthFailure {
					e.User = nameHash(2000 + i)
					e.Submission = true
				}
				x.observe(e)
			})
			if len(x.blocks)+len(x.exempted) > 0 {
				t.Errorf("%d blocked, the first: %+v", len(x.blocks)+len(x.exempted), append(x.blocks, x.exempted...)[0])
			}
			if n, isNew := x.Notices(x.now), x.DrainNotices(); (len(n) == 1 && len(isNew) == 1) != c.wantNotice {
				t.Errorf("active notices %+v, new notices %+v", n, isNew)
			}
			x.blocks = nil
			if n := x.attemptsUntilBlocked(func() { x.emit(maillog.UnknownRecipient, 1, 0) }); n > 15 {
				t.Errorf("an unknown client was blocked only after %d attempts", n)
			}
			x.wait(2 * time.Hour)
			if n := x.Notices(x.now); len(n) > 0 {
				t.Errorf("notices remain after the outage: %+v", n)
			}
		})
	}
}

// TestDictionaryAttackRaisesNoMisconfigurationNotice checks that a botnet attack on a site with many recipients
// does not trigger the notice about lost recipients.
func TestDictionaryAttackRaisesNoMisconfigurationNotice(t *testing.T) {
	x := newServer()
	for i := range 100_000 {
		x.deliver(netip.AddrFrom4([4]byte{203, 0, 113, byte(i % 50)}), i+1)
	}
	x.repeat(50_000, 100*time.Millisecond, func(i int) {
		x.nextName++
		x.observe(maillog.Event{Kind: maillog.UnknownRecipient, Source: netip.AddrFrom4([4]byte{198, 18, byte(i / 5 >> 8), byte(i / 5)}), User: nameHash(x.nextName)})
	})
	if n := x.Notices(x.now); len(n) > 0 {
		t.Errorf("%+v", n)
	}
}

// TestClockJumpHasNoLastingEffect checks that local recipients are still known after the clock was briefly wrong, and
// that notices from that time do not persist.
func TestClockJumpHasNoLastingEffect(t *testing.T) {
	for _, wrong := range []time.Duration{3 * 24 * time.Hour, 15 * 24 * time.Hour, 4 * 365 * 24 * time.Hour, -50 * 365 * 24 * time.Hour} {
		x := newServer()
		x.repeat(20*24, time.Hour, func(i int) { x.deliver(trustedAddr, i%50+1) })
		right := x.now
		x.now = x.now.Add(wrong)
		x.deliver(src, 7)
		for i := range 30 { // simulate a lost user database at the same time
			x.observe(maillog.Event{Kind: maillog.UnknownRecipient, Source: trustedAddr, User: addressAt(ownDomain, i%50+1)})
		}
		x.now = right.Add(time.Minute)
		x.deliver(src, 7)
		for i := range 50 {
			if !x.site.recipients.has(nameKey(nameHash(i+1)), unixSeconds(x.now)) {
				t.Fatalf("%v: recipient %d is no longer known", wrong, i+1)
			}
		}
		if n := x.Notices(x.now); len(n) > 0 {
			t.Errorf("%v: %+v", wrong, n)
		}
		x.wait(60 * 24 * time.Hour)
		x.deliver(src, 7)
		if x.site.recipients.has(nameKey(nameHash(9)), unixSeconds(x.now)) {
			t.Errorf("%v: recipients no longer expire", wrong)
		}
	}
}
