package engine

import (
	"fmt"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// These tests simulate clients that react to their blocks. With -v, they print the figures of the manual's page on
// limitations.

// open ends the client's connections and tries to open n new ones. It returns how many reach the server.
func (x *fixture) open(service maillog.Service, n int) int {
	x.disconnect()
	if !x.isBlocked(client) {
		return n
	}
	for opened := range n {
		x.sourcePort = x.sourcePort%60000 + 1
		attempt := Attempt{Connection: smtpConnection(client, x.sourcePort), IsOpen: true}
		attempt.Service = service
		if x.step(attempt).Trials.Grants[0].Duration == 0 {
			return opened
		}
	}
	return n
}

// session makes one connection for one event, and reports whether it has reached the server.
func (x *fixture) session(service maillog.Service, kind maillog.Kind, name uint64) bool {
	if x.open(service, 1) == 0 {
		return false
	}
	x.logName(kind, client, name)
	return true
}

// nthName returns the name of the nth call of fixture.log.
func nthName(n int) uint64 { return uint64(n) * 0x9e3779b97f4a7c15 }

// A guesser tries to open its connections at an interval, and makes all guesses before the agent can react.
type guesser struct {
	service     maillog.Service
	past, proof maillog.Kind // its event before the block, and the one with which it passes its trials
	connections int
	interval    time.Duration
	hasOneName  bool
}

// run returns the number of guesses during the first block.
func (g guesser) run(t *testing.T) (guesses int) {
	kind := maillog.AuthFailure
	lines, attemptsPerLine := 1, 1 // of one connection
	switch g.service {
	case maillog.ServiceMX:
		kind = maillog.UnknownRecipient
		lines = 9 // Postfix delays further errors
	case maillog.ServiceMailbox:
		attemptsPerLine = 4 // Dovecot's delays allow no more in 30 seconds
	}

	x := newTrialFixture(t, g.past, kind)
	for end := x.probation().Until; x.now.Before(end); x.wait(g.interval) {
		if g.proof != maillog.None && x.isBlocked(client) {
			x.session(g.service, g.proof, ownName)
			continue
		}
		for range lines * x.open(g.service, g.connections) {
			if !g.hasOneName {
				x.recipients += nthName(1)
			}
			x.step(Event{&maillog.Event{Kind: kind, Source: addr(client), Time: x.now, Count: attemptsPerLine, User: x.recipients}})
			guesses += attemptsPerLine
		}
	}
	return guesses
}

func TestGuessesInThreeDays(t *testing.T) {
	const mx, submission, imap = maillog.ServiceMX, maillog.ServiceSubmission, maillog.ServiceMailbox
	const login, mail = maillog.AuthSuccess, maillog.Delivered
	for _, c := range []struct {
		name string
		guesser
		max int
	}{
		{"login names on SMTP", guesser{service: submission}, 14},
		{"login names on IMAP", guesser{service: imap}, 40},
		{"login names with earlier logins", guesser{service: submission, past: login}, 60},
		{"login names with an account", guesser{service: submission, past: login, proof: login}, 250},
		{"login names with a new account", guesser{service: submission, proof: login}, 250},
		{"passwords for one name", guesser{service: submission, hasOneName: true}, 450},
		{"recipients", guesser{service: mx}, 252},
		{"recipients with earlier mail", guesser{service: mx, past: mail}, 252},
		{"recipients with a valid one", guesser{service: mx, proof: mail}, 4050},
		{"recipients with a valid one and earlier mail", guesser{service: mx, past: mail, proof: mail}, 4050},
	} {
		t.Run(c.name, func(t *testing.T) {
			most := 0
			for connections, interval := range map[int]time.Duration{50: 40 * time.Second, 5: time.Minute, 1: 16 * time.Minute} {
				c.connections = connections
				c.interval = interval
				most = max(most, c.run(t))
			}
			t.Logf("%d guesses", most)
			if most == 0 || most > c.max {
				t.Errorf("%d guesses, want 1 to %d", most, c.max)
			}
		})
	}
}

// wantLiftWithin calls retry at an interval until the client's block is lifted.
func (x *fixture) wantLiftWithin(limit, interval time.Duration, retry func()) {
	x.t.Helper()
	since := x.probation().Since
	for retry(); x.isBlocked(client); retry() {
		x.wait(interval)
		if x.now.Sub(since) > limit {
			x.t.Fatalf("the block is not lifted within %s: %+v", limit, x.probation().Status)
		}
	}
	x.t.Logf("lifted after %s", x.now.Sub(since))
}

func TestQueueWithStaleMessagesFirst(t *testing.T) {
	for stale, limit := range map[int]time.Duration{30: 45 * time.Minute, 60: 105 * time.Minute, 100: 465 * time.Minute} {
		for _, code := range []int{550, 450} {
			t.Run(fmt.Sprintf("%d messages get %d", stale, code), func(t *testing.T) {
				x := newTrialFixture(t, maillog.None, maillog.UnknownRecipient)
				rejected := 10 // before the block
				runQueue := func() {
					if code == 450 {
						rejected = 0
					}
					for rejected < stale && x.session(maillog.ServiceMX, maillog.UnknownRecipient, nthName(rejected+1)) {
						rejected++
					}
					x.session(maillog.ServiceMX, maillog.Delivered, ownName)
				}
				x.wantLiftWithin(limit, 5*time.Minute, runQueue)

				for range 100 {
					x.wait(30 * time.Minute)
					runQueue()
					x.wantBlocked(client, false)
				}
			})
		}
	}
}

func TestGreylistedSenderPassesItsFirstTrial(t *testing.T) {
	x := newTrialFixture(t, maillog.None, maillog.UnknownRecipient)
	replies := []maillog.Kind{maillog.Greylisted, maillog.Greylisted, maillog.Delivered}
	x.wantLiftWithin(35*time.Minute, 10*time.Minute, func() {
		if x.session(maillog.ServiceMX, replies[0], ownName) {
			replies = replies[1:]
		}
	})
}

// One PC polls 11 deleted mailboxes every minute, and a colleague logs in after its fifth round.
func TestOfficeWithAFailingDevicePassesItsFirstTrial(t *testing.T) {
	x := newTrialFixture(t, maillog.AuthSuccess, maillog.AuthFailure)
	rounds := 0
	x.wantLiftWithin(20*time.Minute, time.Minute, func() {
		for i := range 11 {
			x.session(maillog.ServiceMailbox, maillog.AuthFailure, nthName(i+1))
		}
		rounds++
		if rounds%5 == 0 {
			x.session(maillog.ServiceMailbox, maillog.AuthSuccess, ownName)
		}
	})
}

// A colleague polls every five minutes, and the device fails at a fixed interval all day.
func TestShareOfADayInWhichAnOfficeCanLogIn(t *testing.T) {
	for _, c := range []struct{ mailboxes, seconds, minPercent int }{{11, 60, 98}, {11, 20, 98}, {1, 60, 98}, {1, 5, 15}} {
		x := newTrialFixture(t, maillog.AuthSuccess, maillog.AuthFailure)
		var usable time.Duration
		for second := 15 * 60; second < 24*3600; second += 5 {
			for i := 0; second%c.seconds == 0 && i < c.mailboxes; i++ {
				x.session(maillog.ServiceMailbox, maillog.AuthFailure, nthName(i+1))
			}
			if second%300 == 150 {
				x.session(maillog.ServiceMailbox, maillog.AuthSuccess, ownName)
			}
			if !x.isBlocked(client) || x.IsTrialDue(addr(client), x.now) {
				usable += 5 * time.Second
			}
			x.wait(5 * time.Second)
		}

		percent := int(100 * usable / day)
		t.Logf("%d mailboxes every %d s: %d%% of the day", c.mailboxes, c.seconds, percent)
		if percent < c.minPercent {
			t.Errorf("want at least %d%%", c.minPercent)
		}
	}
}
