package score

import (
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// Package modeltest compares old and young agents in a search. These tests have the exact limits.

func TestCountsExpireWhileSourceStaysActive(t *testing.T) {
	for startDay := range 22 {
		srv := newServer()
		srv.now = srv.now.AddDate(0, 0, startDay)
		srv.deliverToMailbox(src, 1)
		srv.logInAs(1)
		srv.attemptsUntilBlocked(func() { srv.offend(maillog.UnknownRecipient, src) })

		for day := 1; day <= 88; day++ {
			srv.wait(24 * time.Hour)
			srv.tryRecipient(1000)
			if day%10 == 0 {
				srv.restart(t)
			}

			status := srv.status()
			got := [3]int{status.PriorBlocks, int(status.Evidence.Accepted), int(status.Evidence.Logins)}
			switch day {
			case 66:
				wantEqual(t, "blocks, messages and logins after 66 days", got, [3]int{1, 1, 1})
			case 88:
				wantEqual(t, "blocks, messages and logins after 88 days", got, [3]int{})
			}
		}
	}
}

func TestBlocksOfNetworkExpireWhileItStaysActive(t *testing.T) {
	for days, want := range map[int]int{80: 1, 100: 0} {
		srv := newServer()
		srv.offendThreeTimesEach(maillog.UnknownRecipient, firstN(20, hostIn24)...)
		srv.repeat(days, 24*time.Hour, func(int) { srv.offend(maillog.UnknownRecipient, hostIn24(99)) })
		srv.offendThreeTimesEach(maillog.UnknownRecipient, firstN(20, hostIn24)...)

		srv.wantBlocks(t, "after two attacks", 2)
		wantEqual(t, "earlier blocks of the network", srv.blocks[1].PriorBlocks, want)
	}
}

func TestUnloggedRecipientsDoNotCostLaterCredit(t *testing.T) {
	missesUntilBlock := func(unlogged int) int {
		srv := newServer()
		srv.emit(maillog.Delivered, unlogged, time.Second)
		srv.repeat(2000, 15*time.Minute, func(i int) { srv.deliverToMailbox(src, 1+i%10) })
		return srv.attemptsUntilBlocked(func() { srv.offend(maillog.UnknownRecipient, src) })
	}

	if got, want := missesUntilBlock(5), missesUntilBlock(0); got < want*9/10 {
		t.Errorf("a partner with five old deferrals is blocked after %d misses, want about %d", got, want)
	}
}

func TestRejectedNamesInUseSurviveFloodAndRestarts(t *testing.T) {
	cfg := DefaultConfig()
	cfg.MaxNames = 1000
	s := New(cfg)
	store := newMemStore()
	at := unixSeconds(t0)
	const regular, client = 1, 7
	s.site.recordReject(nameHash(regular), client, at)

	for i := 2; i < 10*cfg.MaxNames; i++ {
		s.site.recordReject(nameHash(i), client, at)
		if i%400 == 0 && !s.site.recordReject(nameHash(regular), client, at) {
			t.Fatalf("after %d other names, the regular one is new, want a repeat", i)
		}
		if i%730 == 0 {
			store.save(s)
			s = store.load(t, cfg)
		}
		if !s.site.rejectedNames.has(pairKey(nameHash(i), client), at) {
			t.Fatalf("name %d is missing, want each new name remembered", i)
		}
	}

	if got, limit := len(store.secondary), 4; got > limit {
		t.Errorf("the state file has %d records, want at most %d", got, limit)
	}
}

func TestFullSetsDoNotBlockNewUsers(t *testing.T) {
	for hasLoggedIn, wantBlocks := range map[bool]int{true: 0, false: 1} {
		srv := newServer()
		for _, set := range srv.site.fillableSets() {
			set.len = set.capacity
		}
		if hasLoggedIn {
			srv.logInAs(1)
		}

		srv.repeat(300, time.Second, func(int) { srv.failLoginAs(1) })
		srv.wantBlocks(t, "after rapid failures under one name", wantBlocks)
	}
}

func TestGuessersDoNotDisplaceHistoryOfQueue(t *testing.T) {
	cfg := DefaultConfig()
	cfg.MaxSources = minHistories * sourcesPerHistory
	srv := newServer()
	srv.configure(cfg)
	srv.repeat(15, time.Second, func(i int) { srv.deliverToMailbox(src, 1+i) })

	guesser := hostIn24(1)
	srv.repeat(5, 70*time.Minute, func(int) {
		srv.repeat(35, time.Second, func(i int) { srv.tryRecipient(1000 + i) })
		for range 2 * minHistories {
			guesser = guesser.Next()
			srv.offend(maillog.AuthFailure, guesser)
		}
	})

	wantEqual(t, "earlier blocks of the queue", srv.status().PriorBlocks, 0)
}
