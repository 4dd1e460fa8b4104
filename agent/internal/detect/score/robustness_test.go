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

// TestAttackerWithValidAccountGainsFewExtraPasswordGuesses checks that an attacker that uses its own account or mailbox
// after each guess gains fewer than ten extra names, and fewer than fifty extra passwords for one name.
func TestAttackerWithValidAccountGainsFewExtraPasswordGuesses(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped in short mode: slow")
	}
	t.Parallel()

	recipient := func(srv *server) { srv.emit(maillog.UnknownRecipient, 1, 0) }
	ownMailbox := func(srv *server) { srv.deliver(src, 1) }
	ownLogin := func(srv *server) { srv.login(1, true) }
	relay := func(srv *server) { srv.emit(maillog.RelayDenied, 1, 0) }
	message := func(srv *server, alias int, mailboxes ...int) {
		srv.observe(maillog.Event{Kind: maillog.Delivered, User: srv.newName()}) // from a new sender domain
		for _, mailbox := range mailboxes {
			srv.logRecipient(mailbox, alias)
		}
	}

	for _, tt := range []struct {
		name       string
		guess, use func(srv *server)
	}{
		{"recipients", recipient, ownMailbox},
		{"recipients, and five messages", recipient, func(srv *server) {
			srv.repeat(5, 0, func(int) { ownMailbox(srv) })
		}},
		{"recipients, and a message to two mailboxes in turns", recipient, func(srv *server) {
			srv.nextName++
			srv.deliver(src, 1+srv.nextName/2%2)
		}},
		{"recipients, and a message to another alias each time", recipient, func(srv *server) {
			message(srv, srv.nextName, 1)
		}},
		{"recipients, and a message to a list", recipient, func(srv *server) {
			message(srv, 1, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20)
		}},
		{"recipients, and ten messages at once", recipient, func(srv *server) {
			srv.observe(maillog.Event{Kind: maillog.Delivered, User: nameHash(77), Count: 10})
			srv.repeat(10, 0, func(int) { srv.logRecipient(1, 1) })
		}},
		{"domains, and five messages", relay, func(srv *server) { srv.repeat(5, 0, func(int) { ownMailbox(srv) }) }},
		{"login names", func(srv *server) { srv.emit(maillog.AuthFailure, 1, 0) }, ownLogin},
		{"passwords of one name", func(srv *server) { srv.login(2, false) }, ownLogin},
		{"passwords, with no username in the log", func(srv *server) { srv.login(0, false) }, ownLogin},
	} {
		const runs = 10 // average over several runs, because hash collisions can give extra credit
		limit := 10
		if strings.HasPrefix(tt.name, "passwords") {
			limit += maxRunLen
		}

		var without, with int
		for i := range runs {
			plain := newServer()
			withAccount := newServer()
			for _, srv := range []*server{plain, withAccount} {
				srv.addBackgroundMail(300)
				srv.nextName = 1e6 + 10000*i
			}

			without += plain.attemptsUntilBlocked(func() { tt.guess(plain) })
			with += withAccount.attemptsUntilBlocked(func() {
				tt.guess(withAccount)
				tt.use(withAccount)
			})
		}

		t.Logf("%s: %d guesses, %d with an account", tt.name, without/runs, with/runs)
		if without > 30*runs {
			t.Errorf("%s: %d guesses in %d runs without an account, want at most %d", tt.name, without, runs, 30*runs)
		}
		if gain := with - without; gain < 0 || gain >= limit*runs {
			t.Errorf("%s: an account gains %d guesses in %d runs, want 0 to %d", tt.name, gain, runs, limit*runs-1)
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
		srv := newServer()
		for i := range 1000 {
			a := nthAddr(i)
			if i%2 == 0 { // make this source a trusted sender with many recipients
				for j := range 10 {
					srv.deliver(a, 10*i+j)
				}
			}
			for range 15 {
				srv.offend(kind, a)
			}
			srv.SetPeerScore(a, 50, 100, srv.now)
		}

		attempts := func(srv *server, run int) int {
			srv.blocks = nil
			srv.nextName = 1e7 + 1000*run
			srv.Reset(netip.PrefixFrom(src, 32))
			return srv.attemptsUntilBlocked(func() { srv.emit(kind, 1, 0) })
		}
		var quiet, busy int
		for run := range runs {
			quiet += attempts(newServer(), run)
			busy += attempts(srv, run)
		}

		t.Logf("%s: %.1f attempts on a quiet day, %.1f on a busy day", kind, float64(quiet)/runs, float64(busy)/runs)
		if quiet > 250*runs {
			t.Errorf("%s: %d attempts in %d runs on a quiet day, want at most %d", kind, quiet, runs, 250*runs)
		}
		if busy > quiet+runs {
			t.Errorf("%s: %d attempts in %d runs on a busy day, want at most %d", kind, busy, runs, quiet+runs)
		}
	}
}

// TestLocalMisconfigurationBlocksNoSenders simulates a one-hour outage on the server's side. If the user database or
// the domain list is lost, or a local domain is made a spamtrap, no sender is blocked and a notice is raised. If
// passwords or the spam filter fail, no known source is blocked. A dictionary attack is still blocked in each case.
func TestLocalMisconfigurationBlocksNoSenders(t *testing.T) {
	for _, tt := range []struct {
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
		t.Run(tt.name, func(t *testing.T) {
			srv := newServer()
			rnd := rand.New(rand.NewPCG(seeds.ForTest(t), 1))

			// Three hours of normal traffic.
			srv.repeat(3*3600, time.Second, func(int) {
				i := rnd.IntN(500)
				srv.deliver(nthAddr(i), rnd.IntN(300)+1)
				srv.loginFrom(nthAddr(i), 2000+i)
			})
			if n := srv.Notices(srv.now); len(n) > 0 {
				t.Errorf("before the outage, the notices are %+v, want none", n)
			}

			// The outage.
			srv.repeat(3600, time.Second, func(int) {
				i := rnd.IntN(600) // 100 of these senders are new
				recipient := rnd.IntN(300) + 1
				e := maillog.Event{Kind: tt.kind, Source: nthAddr(i), User: addressAt(ownDomain, recipient)}
				if !tt.wantNotice { // in these outages, new senders look like attackers
					i %= 500
					e.Source = nthAddr(i)
				}
				if tt.kind == maillog.AuthFailure {
					e.User = nameHash(2000 + i)
					e.Submission = true
				}
				srv.observe(e)
			})

			if srv.verdicts() > 0 {
				t.Errorf("the outage causes %d verdicts, want none; the first is %+v",
					srv.verdicts(), append(srv.blocks, srv.exempted...)[0])
			}
			active := srv.Notices(srv.now)
			raised := srv.DrainNotices()
			if got := len(active) == 1 && len(raised) == 1; got != tt.wantNotice {
				t.Errorf("got the active notices %+v and the new notices %+v, want one of each: %t",
					active, raised, tt.wantNotice)
			}

			srv.blocks = nil
			attempts := srv.attemptsUntilBlocked(func() { srv.emit(maillog.UnknownRecipient, 1, 0) })
			if attempts > 15 {
				t.Errorf("a dictionary attack is blocked after %d attempts, want at most 15", attempts)
			}

			srv.wait(2 * time.Hour)
			if n := srv.Notices(srv.now); len(n) > 0 {
				t.Errorf("two hours after the outage, the notices are %+v, want none", n)
			}
		})
	}
}

// TestDictionaryAttackRaisesNoMisconfigurationNotice checks that a botnet attack on a site with many recipients
// does not trigger the notice about lost recipients.
func TestDictionaryAttackRaisesNoMisconfigurationNotice(t *testing.T) {
	srv := newServer()
	for i := range 100_000 {
		srv.deliver(netip.AddrFrom4([4]byte{203, 0, 113, byte(i % 50)}), i+1)
	}

	srv.repeat(50_000, 100*time.Millisecond, func(i int) { srv.offend(maillog.UnknownRecipient, nthAddr(i/5)) })

	if n := srv.Notices(srv.now); len(n) > 0 {
		t.Errorf("after a dictionary attack by 10,000 hosts, the notices are %+v, want none", n)
	}
}

// TestClockJumpHasNoLastingEffect checks that local recipients are still known after the clock was briefly wrong, and
// that notices from that time do not persist.
func TestClockJumpHasNoLastingEffect(t *testing.T) {
	for _, wrong := range []time.Duration{3 * day, 15 * day, 4 * 365 * day, -50 * 365 * day} {
		srv := newServer()
		srv.repeat(20*24, time.Hour, func(i int) { srv.deliver(trustedAddr, i%50+1) })

		right := srv.now
		srv.now = srv.now.Add(wrong)
		srv.deliver(src, 7)
		for i := range 30 { // simulate a lost user database at the same time
			srv.observe(maillog.Event{
				Kind:   maillog.UnknownRecipient,
				Source: trustedAddr,
				User:   addressAt(ownDomain, i%50+1),
			})
		}

		srv.now = right.Add(time.Minute)
		srv.deliver(src, 7)
		for i := range 50 {
			if !srv.site.recipients.has(nameKey(nameHash(i+1)), unixSeconds(srv.now)) {
				t.Fatalf("after a jump by %v, recipient %d is unknown, want it known", wrong, i+1)
			}
		}
		if n := srv.Notices(srv.now); len(n) > 0 {
			t.Errorf("after a jump by %v, the notices are %+v, want none", wrong, n)
		}

		srv.wait(60 * day)
		srv.deliver(src, 7)
		if srv.site.recipients.has(nameKey(nameHash(9)), unixSeconds(srv.now)) {
			t.Errorf("60 days after a jump by %v, an unused recipient is known, want it expired", wrong)
		}
	}
}
