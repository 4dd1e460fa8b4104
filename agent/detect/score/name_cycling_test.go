package score

import (
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// Package outcomes tests these rules in a closed loop. The tests here cover their boundaries, and restarts.

func TestRepeatCountsAmongFifteenNames(t *testing.T) {
	for _, tt := range []struct {
		name       string
		names      int
		prepare    func(*server)
		wantPoints float64
	}{
		{name: "14 names", names: 14, wantPoints: 0.7},
		{name: "15 names", names: 15, wantPoints: 15},
		{name: "an account", names: 15, prepare: func(srv *server) { srv.logInFrom(trustedAddr, 1) }, wantPoints: 0.7},
		{name: "an address with a user", names: 15, prepare: func(srv *server) { srv.logInAs(99) }, wantPoints: 0},
	} {
		srv := newServer()
		if tt.prepare != nil {
			tt.prepare(srv)
		}
		srv.repeat(tt.names, time.Minute, func(i int) { srv.failLoginAs(1 + i) })
		srv.restart(t)

		srv.failLoginAs(1)
		wantEqual(t, tt.name+": points of the first name", roundToTenths(srv.last.Penalty), tt.wantPoints)

		srv.wait(time.Minute)
		srv.failLoginAs(1)
		wantEqual(t, tt.name+": its retry gets less than a point", srv.last.Penalty < 1, true)
	}
}

func TestSevenOldNamesCountAgainAfterFailedTrials(t *testing.T) {
	login := func(srv *server, name int) { srv.failLoginAs(name) }
	deferred := func(srv *server, name int) {
		srv.observe(maillog.Event{Kind: maillog.UnknownRecipient, User: nameHash(name), Temporary: true})
	}
	failTrial := func(srv *server) { srv.RecordTrialOffence(src) }
	failAndLift := func(srv *server) {
		srv.RecordTrialOffence(src)
		srv.HalveScore(netip.PrefixFrom(src, 32), srv.now)
	}

	for _, tt := range []struct {
		name        string
		try         func(srv *server, name int)
		duringBlock func(*server)
		namesAfter  int
		wantBlocks  int
	}{
		{"seven login names", login, failTrial, 7, 2},
		{"seven recipients", (*server).tryRecipient, failTrial, 7, 2},
		{"seven relay domains", func(srv *server, name int) { srv.tryRelay(name, 1) }, failTrial, 7, 2},
		{"six login names", login, failTrial, 6, 1},
		{"no trial", login, func(*server) {}, 7, 1},
		{"a lift", login, failAndLift, 7, 1},
		{"deferred recipients", deferred, failTrial, 7, 1},
	} {
		t.Run(tt.name, func(t *testing.T) {
			srv := newServer()
			srv.repeat(12, time.Minute, func(i int) { tt.try(srv, 1+i) })
			srv.wantBlocks(t, "after 12 names", 1)
			tt.duringBlock(srv)
			srv.wait(3 * day)

			srv.repeat(30, 2*time.Minute, func(i int) {
				srv.restart(t)
				tt.try(srv, 1+i%tt.namesAfter)
			})
			srv.wantBlocks(t, "after the block", tt.wantBlocks)
		})
	}
}

func TestOnlyItsOwnAddressMayRetryANameRapidly(t *testing.T) {
	for loginFrom, wantBlocks := range map[netip.Addr]int{src: 0, src.Next(): 1} {
		srv := newServer()
		srv.logInFrom(loginFrom, 1)
		srv.restart(t)

		srv.repeat(200, time.Second, func(int) { srv.failLoginAs(1) })
		srv.wantBlocks(t, "after a login from "+loginFrom.String(), wantBlocks)
		wantEqual(t, "the failure is a rapid one of the owner", srv.last.Login == RapidOwnLogin, wantBlocks == 0)
	}
}

func TestEvidenceCoversTheTimeOfTheFirstSession(t *testing.T) {
	srv := newServer()
	srv.observe(maillog.Event{Kind: maillog.AuthFailure, User: nameHash(1), Count: 21, Fallbacks: 14, Seconds: 68})

	evidence := srv.status().Evidence
	wantEqual(t, "evidence", evidence.Describe(), "21 failed logins (1 name), 0 messages accepted, in 68 s")
}

func TestIPv6SenderIsBlockedForItsNeighborOnlyAtTwiceTheThreshold(t *testing.T) {
	sender := netip.MustParseAddr("2001:db8::1")
	srv := newServerWithOtherSenders()
	srv.deliverToMailbox(sender, 1)
	srv.repeat(12, noPause, func(int) { srv.offend(maillog.UnknownRecipient, sender.Next()) })
	srv.restart(t)

	srv.repeat(10, noPause, func(int) { srv.offend(maillog.UnknownRecipient, sender) })
	srv.wantBlocks(t, "at 196 points", 0)

	srv.offend(maillog.UnknownRecipient, sender)
	srv.wantBlocks(t, "at 206 points", 1)
}

func TestOnlyGuessesShareThePauseOfASession(t *testing.T) {
	phone := maillog.Event{Kind: maillog.AuthFailure, Count: 4, Fallbacks: 2, Seconds: 20}
	wantEqual(t, "the pause of a phone that polls each minute", pauseBetweenPasswords(&phone, 60), 60)

	guesser := maillog.Event{Kind: maillog.AuthFailure, Count: 4, Seconds: 68}
	wantEqual(t, "the pause of a guesser that reconnects at once", pauseBetweenPasswords(&guesser, 68), 0)
}
