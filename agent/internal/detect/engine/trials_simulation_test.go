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
func (f *fixture) open(service maillog.Service, n int) int {
	f.disconnect()
	if !f.isBlocked(client) {
		return n
	}

	for opened := range n {
		attempt := Attempt{Connection: smtpConnection(client, f.nextPort()), IsOpen: true}
		attempt.Service = service
		if f.step(attempt).Trials.Grants[0].Duration == 0 {
			return opened
		}
	}
	return n
}

// session makes one connection for one event, and reports whether it has reached the server.
func (f *fixture) session(service maillog.Service, kind maillog.Kind, name uint64) bool {
	if f.open(service, 1) == 0 {
		return false
	}
	f.logName(kind, client, name)
	return true
}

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
	lines := 1 // of one connection
	attemptsPerLine := 1
	switch g.service {
	case maillog.ServiceMX:
		kind = maillog.UnknownRecipient
		lines = 9 // Postfix delays further errors
	case maillog.ServiceMailbox:
		attemptsPerLine = 4 // Dovecot's delays allow no more in 30 seconds
	}

	f := newTrialFixture(t, g.past, kind)
	for end := f.probation().Until; f.now.Before(end); f.wait(g.interval) {
		if g.proof != maillog.None && f.isBlocked(client) {
			f.session(g.service, g.proof, ownName)
			continue
		}

		opened := f.open(g.service, g.connections)
		for range opened * lines {
			if !g.hasOneName {
				f.names++
			}
			f.step(Event{&maillog.Event{
				Kind:   kind,
				Source: addr(client),
				Time:   f.now,
				Count:  attemptsPerLine,
				User:   nthName(f.names),
			}})
			guesses += attemptsPerLine
		}
	}
	return guesses
}

// Whichever pace an attacker chooses, its trials must give it no more guesses during one block than the table allows.
// The limits pin the results of this simulation.
func TestGuessesInThreeDays(t *testing.T) {
	const mx, submission, imap = maillog.ServiceMX, maillog.ServiceSubmission, maillog.ServiceMailbox
	const login, mail = maillog.AuthSuccess, maillog.Delivered
	intervalByConnections := map[int]time.Duration{50: 40 * time.Second, 5: time.Minute, 1: 16 * time.Minute}

	for _, tt := range []struct {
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
		t.Run(tt.name, func(t *testing.T) {
			most := 0
			for connections, interval := range intervalByConnections {
				tt.connections = connections
				tt.interval = interval
				most = max(most, tt.run(t))
			}

			t.Logf("%d guesses", most)
			if most == 0 || most > tt.max {
				t.Errorf("%d guesses, want 1 to %d", most, tt.max)
			}
		})
	}
}

// wantLiftWithin calls retry at an interval until the client's block is lifted.
func (f *fixture) wantLiftWithin(limit, interval time.Duration, retry func()) {
	f.t.Helper()
	since := f.probation().Since
	for retry(); f.isBlocked(client); retry() {
		f.wait(interval)
		if f.now.Sub(since) > limit {
			f.t.Fatalf("the block is not lifted within %s: %+v", limit, f.probation().Status)
		}
	}
	f.t.Logf("lifted after %s", f.now.Sub(since))
}

// A legitimate sender has a queue in which messages for deleted mailboxes precede a valid one. With the reply 550, each
// of them leaves the queue; with 450, each is retried in every queue run. The block must be lifted, and stay lifted.
func TestQueueWithStaleMessagesFirst(t *testing.T) {
	// The pause doubles after each twenty unknown recipients, so a longer queue waits longer.
	limits := map[int]time.Duration{30: 45 * time.Minute, 60: 105 * time.Minute, 100: 465 * time.Minute}
	for stale, limit := range limits {
		for _, code := range []int{550, 450} {
			t.Run(fmt.Sprintf("%d messages get %d", stale, code), func(t *testing.T) {
				f := newTrialFixture(t, noHistory, maillog.UnknownRecipient)
				rejected := 10 // before the block
				runQueue := func() {
					if code == 450 {
						rejected = 0
					}
					for ; rejected < stale; rejected++ {
						if !f.session(maillog.ServiceMX, maillog.UnknownRecipient, nthName(rejected+1)) {
							break
						}
					}
					f.session(maillog.ServiceMX, maillog.Delivered, ownName)
				}
				f.wantLiftWithin(limit, 5*time.Minute, runQueue)

				for range 100 {
					f.wait(30 * time.Minute)
					runQueue()
					f.wantNotBlocked(client)
				}
			})
		}
	}
}

func TestGreylistedSenderPassesItsFirstTrial(t *testing.T) {
	f := newTrialFixture(t, noHistory, maillog.UnknownRecipient)
	replies := []maillog.Kind{maillog.Greylisted, maillog.Greylisted, maillog.Delivered}
	f.wantLiftWithin(35*time.Minute, 10*time.Minute, func() {
		if f.session(maillog.ServiceMX, replies[0], ownName) {
			replies = replies[1:]
		}
	})
}

// One PC polls 11 deleted mailboxes every minute, and a colleague logs in after its fifth round.
func TestOfficeWithAFailingDevicePassesItsFirstTrial(t *testing.T) {
	f := newTrialFixture(t, maillog.AuthSuccess, maillog.AuthFailure)
	rounds := 0
	f.wantLiftWithin(20*time.Minute, time.Minute, func() {
		for i := range 11 {
			f.session(maillog.ServiceMailbox, maillog.AuthFailure, nthName(i+1))
		}
		rounds++
		if rounds%5 == 0 {
			f.session(maillog.ServiceMailbox, maillog.AuthSuccess, ownName)
		}
	})
}

// A colleague polls every five minutes, and the device fails at a fixed interval all day.
func TestShareOfADayInWhichAnOfficeCanLogIn(t *testing.T) {
	for _, tt := range []struct{ mailboxes, seconds, minPercent int }{
		{mailboxes: 11, seconds: 60, minPercent: 98},
		{mailboxes: 11, seconds: 20, minPercent: 98},
		{mailboxes: 1, seconds: 60, minPercent: 98},
		{mailboxes: 1, seconds: 5, minPercent: 15},
	} {
		const (
			tick          = 5   // seconds
			pollInterval  = 300 // of the colleague, in seconds
			secondsPerDay = int(day / time.Second)
		)
		f := newTrialFixture(t, maillog.AuthSuccess, maillog.AuthFailure)

		var usable time.Duration
		for second := int(firstPause.Seconds()); second < secondsPerDay; second += tick {
			if second%tt.seconds == 0 {
				for i := range tt.mailboxes {
					f.session(maillog.ServiceMailbox, maillog.AuthFailure, nthName(i+1))
				}
			}
			if second%pollInterval == pollInterval/2 {
				f.session(maillog.ServiceMailbox, maillog.AuthSuccess, ownName)
			}

			if !f.isBlocked(client) || f.IsTrialDue(addr(client), f.now) {
				usable += tick * time.Second
			}
			f.wait(tick * time.Second)
		}

		percent := int(100 * usable / day)
		t.Logf("%d mailboxes every %d s: %d%% of the day", tt.mailboxes, tt.seconds, percent)
		if percent < tt.minPercent {
			t.Errorf("%d mailboxes every %d s: logins work for %d%% of the day, want at least %d%%",
				tt.mailboxes, tt.seconds, percent, tt.minPercent)
		}
	}
}
