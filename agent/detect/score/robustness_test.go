package score

import (
	"math/rand/v2"
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/parse/maillog"
	"github.com/mxshield/mxshield/scripts/seeds"
)

// TestAttackerWithValidAccountGainsFewExtraPasswordGuesses checks that an attacker that uses its own account or mailbox
// after each guess gains fewer than ten extra names, and fewer than fifty extra passwords for one name.
func TestAttackerWithValidAccountGainsFewExtraPasswordGuesses(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped in short mode: slow")
	}
	t.Parallel()

	// These are the guesses.
	recipient := func(srv *server) { srv.offend(maillog.UnknownRecipient, src) }
	relay := func(srv *server) { srv.offend(maillog.RelayDenied, src) }
	loginName := func(srv *server) { srv.offend(maillog.AuthFailure, src) }

	// These are the uses of the attacker's own account, which has the number 1.
	ownMailbox := func(srv *server) { srv.deliverToMailbox(src, 1) }
	fiveMessages := func(srv *server) { srv.repeat(5, noPause, func(int) { ownMailbox(srv) }) }
	ownLogin := func(srv *server) { srv.logInAs(1) }
	message := func(srv *server, alias int, mailboxes ...int) {
		srv.observe(maillog.Event{Kind: maillog.Delivered, User: srv.newName()}) // from a new sender domain
		for _, mailbox := range mailboxes {
			srv.logRecipient(mailbox, alias)
		}
	}

	const (
		nameLimit     = 10
		passwordLimit = 10 + maxRunLen // a known client may retry a name maxRunLen times
	)

	for _, tt := range []struct {
		name       string
		guess, use func(srv *server)
		limit      int // the account must gain fewer guesses
	}{
		{"recipients", recipient, ownMailbox, nameLimit},
		{"recipients, and five messages", recipient, fiveMessages, nameLimit},
		{"recipients, and a message to two mailboxes in turns", recipient, func(srv *server) {
			srv.nextName++ // together with the guess, this advances it by two in each round
			round := srv.nextName / 2
			srv.deliverToMailbox(src, 1+round%2)
		}, nameLimit},
		{"recipients, and a message to another alias each time", recipient, func(srv *server) {
			message(srv, srv.nextName, 1)
		}, nameLimit},
		{"recipients, and a message to a list", recipient, func(srv *server) {
			const listAlias = 1
			message(srv, listAlias, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20)
		}, nameLimit},
		{"recipients, and ten messages at once", recipient, func(srv *server) {
			srv.observe(maillog.Event{Kind: maillog.Delivered, User: nameHash(senderDomain), Count: 10})
			srv.repeat(10, noPause, func(int) { srv.logRecipient(1, 1) })
		}, nameLimit},
		{"domains, and five messages", relay, fiveMessages, nameLimit},
		{"login names", loginName, ownLogin, nameLimit},
		{"passwords of one name", func(srv *server) { srv.failLoginAs(2) }, ownLogin, passwordLimit},
		{"passwords, with no username in the log", func(srv *server) {
			srv.failLoginAs(unloggedName)
		}, ownLogin, passwordLimit},
	} {
		const runs = 10 // average over several runs, because hash collisions can give extra credit

		var without, with int
		for i := range runs {
			plain := newServer()
			withAccount := newServer()
			for _, srv := range []*server{plain, withAccount} {
				srv.addBackgroundMail(300)
				srv.nextName = firstUnusedName + 10_000*i // each run has other names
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
		if gain := with - without; gain < 0 || gain >= tt.limit*runs {
			t.Errorf("%s: an account gains %d guesses in %d runs, want 0 to %d", tt.name, gain, runs, tt.limit*runs-1)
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

		// On the busy server, a thousand hosts commit the offence, and the peers report them.
		srv := newServer()
		for i := range 1000 {
			a := nthAddr(i)
			if i%2 == 0 { // make this source a trusted sender with many recipients
				for j := range 10 {
					srv.deliverToMailbox(a, 10*i+j)
				}
			}
			for range 15 {
				srv.offend(kind, a)
			}
			const peerPoints, peerMessages = 50, 100
			srv.SetPeerScore(a, SharedScore{Points: peerPoints, Accepted: peerMessages}, srv.now)
		}

		// attempts returns the number of offences after which src is blocked, with the same names on either server.
		attempts := func(srv *server, run int) int {
			srv.blocks = nil
			srv.nextName = 1e7 + 1000*run
			srv.Reset(netip.PrefixFrom(src, 32))
			return srv.attemptsUntilBlocked(func() { srv.offend(kind, src) })
		}

		var quiet, busy int
		for run := range runs {
			quiet += attempts(newServer(), run)
			busy += attempts(srv, run)
		}

		t.Logf("%s: %.1f attempts on a quiet day, %.1f on a busy day", kind, float64(quiet)/runs, float64(busy)/runs)
		if quiet > 250*runs { // the mildest rule adds half a point, and 100 points cause a block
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
	const knownSenders, mailboxes, firstUser = 500, 300, 2000
	for _, tt := range []struct {
		name       string
		kind       maillog.Kind // event that legitimate traffic causes during the outage
		newSenders int          // 0 for an outage in which a new sender looks like an attacker
		wantNotice bool
	}{
		{name: "users", kind: maillog.UnknownRecipient, newSenders: 100, wantNotice: true},
		{name: "domains", kind: maillog.RelayDenied, newSenders: 100, wantNotice: true},
		{name: "spamtraps", kind: maillog.Trap, newSenders: 100, wantNotice: true},
		{name: "passwords", kind: maillog.AuthFailure},
		{name: "spam filter", kind: maillog.SpamReject}, // the filter rejects every message
	} {
		t.Run(tt.name, func(t *testing.T) {
			srv := newServer()
			rnd := rand.New(rand.NewPCG(seeds.ForTest(t), 1))

			// Three hours of normal traffic.
			srv.repeat(3*secondsPerHour, time.Second, func(int) {
				i := rnd.IntN(knownSenders)
				recipient := rnd.IntN(mailboxes) + 1
				srv.deliverToMailbox(nthAddr(i), recipient)
				srv.logInFrom(nthAddr(i), firstUser+i)
			})
			if n := srv.Notices(srv.now); len(n) > 0 {
				t.Errorf("before the outage, the notices are %+v, want none", n)
			}

			// The outage.
			srv.repeat(secondsPerHour, time.Second, func(int) {
				i := rnd.IntN(knownSenders + tt.newSenders)
				recipient := rnd.IntN(mailboxes) + 1
				e := maillog.Event{Kind: tt.kind, Source: nthAddr(i), User: addressAt(ownDomain, recipient)}
				if tt.kind == maillog.AuthFailure {
					e.User = nameHash(firstUser + i)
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

			// An attacker is still blocked, normally after ten attempts.
			srv.blocks = nil
			attempts := srv.attemptsUntilBlocked(func() { srv.offend(maillog.UnknownRecipient, src) })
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
		srv.deliverToMailbox(netip.AddrFrom4([4]byte{203, 0, 113, byte(i % 50)}), i+1)
	}

	const bots, attemptsPerBot = 10_000, 5
	srv.repeat(bots*attemptsPerBot, 100*time.Millisecond, func(i int) {
		bot := nthAddr(i / attemptsPerBot)
		srv.offend(maillog.UnknownRecipient, bot)
	})

	if n := srv.Notices(srv.now); len(n) > 0 {
		t.Errorf("after a dictionary attack by 10,000 hosts, the notices are %+v, want none", n)
	}
}

// TestClockJumpHasNoLastingEffect checks that local recipients are still known after the clock was briefly wrong, and
// that notices from that time do not persist.
func TestClockJumpHasNoLastingEffect(t *testing.T) {
	const mailboxes, activeMailbox, idleMailbox = 50, 7, 9
	for _, wrong := range []time.Duration{3 * day, 15 * day, 4 * 365 * day, -50 * 365 * day} {
		// For twenty days, each hour brings a message for one of the mailboxes.
		srv := newServer()
		srv.repeat(20*24, time.Hour, func(i int) { srv.deliverToMailbox(trustedAddr, i%mailboxes+1) })

		// The clock jumps.
		right := srv.now
		srv.now = srv.now.Add(wrong)
		srv.deliverToMailbox(src, activeMailbox)
		for i := range 30 { // simulate a lost user database at the same time
			srv.observe(maillog.Event{
				Kind:   maillog.UnknownRecipient,
				Source: trustedAddr,
				User:   addressAt(ownDomain, i+1),
			})
		}

		// The clock is corrected.
		srv.now = right.Add(time.Minute)
		srv.deliverToMailbox(src, activeMailbox)
		for i := range mailboxes {
			if !srv.site.recipients.has(nameKey(nameHash(i+1)), unixSeconds(srv.now)) {
				t.Fatalf("after a jump by %v, recipient %d is unknown, want it known", wrong, i+1)
			}
		}
		if n := srv.Notices(srv.now); len(n) > 0 {
			t.Errorf("after a jump by %v, the notices are %+v, want none", wrong, n)
		}

		// Recipients expire as usual.
		srv.wait(60 * day)
		srv.deliverToMailbox(src, activeMailbox)
		if srv.site.recipients.has(nameKey(nameHash(idleMailbox)), unixSeconds(srv.now)) {
			t.Errorf("60 days after a jump by %v, an unused recipient is known, want it expired", wrong)
		}
	}
}
