package score

import (
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/config/rules"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

func TestAttemptsThatBlockReturningClient(t *testing.T) {
	newName := func(srv *server) { srv.emit(maillog.AuthFailure, 1, 0) }
	notOffered := func(srv *server) { srv.observe(maillog.Event{Kind: maillog.AuthFailure, PasswordUnchecked: true}) }
	recipient := func(srv *server) { srv.emit(maillog.UnknownRecipient, 1, 0) }

	for _, tt := range []struct {
		name    string
		attempt func(*server)
		late    int           // attempts during the block, an hour apart
		pause   time.Duration // from the block's expiry to the next attempt
		want    int
	}{
		{"login names", newName, 0, 0, 2},
		{"login names, a week later", newName, 0, 7 * day, 3},
		{"login names, two months later", newName, 0, 60 * day, 7},
		{"login names, also in trials", newName, 20, 0, 2},
		{"AUTH not offered", notOffered, 0, 0, 2},
		{"unknown recipients", recipient, 0, 0, 10},
	} {
		srv := newServer()
		srv.attemptsUntilBlocked(func() { tt.attempt(srv) })
		srv.repeat(tt.late, time.Hour, func(int) { tt.attempt(srv) })
		srv.now = srv.blocks[0].Until.Add(tt.pause)
		srv.blocks = nil
		srv.restart(t)

		got := srv.attemptsUntilBlocked(func() { tt.attempt(srv) })
		if got != tt.want {
			t.Errorf("%s: blocked again after %d attempts, want %d", tt.name, got, tt.want)
		}
	}
}

// Release 0.5.0 kept the score of a blocked client at 99, and made exceptions for retries and typos.
func TestStoredFloorOfEarlierBlockLeavesRoomForTypo(t *testing.T) {
	srv := newServer()
	srv.emit(maillog.AuthFailure, 7, 0)
	_, r, _ := srv.sources.get(srv.keys.sourceKey(src))
	*r.floor(rules.CategoryBruteForce) = 130
	srv.restart(t)

	srv.now = srv.blocks[0].Until
	srv.login(1, false)
	srv.wantBlocks(t, "after one failed login at the end of the block", 1)
}

func TestSlowBruteForceRespectsConfiguredThreshold(t *testing.T) {
	for _, tt := range []struct {
		threshold, points float64
		names             int
	}{
		{threshold: 100, points: 15, names: 7},
		{threshold: 300, points: 15, names: 20},
		{threshold: 50, points: 15, names: 4},
		{threshold: 100, points: 5, names: 20},
	} {
		srv := newServer()
		cfg := DefaultConfig()
		cfg.Threshold = tt.threshold
		cfg.Points = map[string]float64{"wrong-login": tt.points}
		srv.configure(cfg)

		n := srv.attemptsUntilBlocked(func() { srv.emit(maillog.AuthFailure, 1, 30*time.Minute) })
		if n != tt.names {
			t.Errorf("threshold %v, %v points: blocked after %d names, want %d", tt.threshold, tt.points, n, tt.names)
		}
	}
}

func TestEvidenceCountsDistinctLoginNames(t *testing.T) {
	srv := newServer()
	srv.repeat(1000, 10*time.Minute, func(i int) { srv.login(1+i%84, false) })
	wantEqual(t, "number of login names", srv.status().Evidence.LoginNames, 84)
}

func TestRepeatedLoginNameIsToleratedWhenSetIsFull(t *testing.T) {
	srv := newServer()
	srv.site.rejectedNames.len = maxRecentKeys
	srv.repeat(200, 5*time.Minute, func(int) { srv.login(1, false) })

	wantEqual(t, "the set of rejected names is full", srv.site.rejectedNames.isFull(), true)
	srv.wantBlocks(t, "after 200 failed logins under one name", 0)
}

func TestPasswordSprayingBlocksNetwork(t *testing.T) {
	for _, tt := range []struct {
		name    string
		user    func(i int) uint64
		blocked bool
	}{
		{"a new name from each address", nameHash, true},
		{"one phone that changes its address", func(int) uint64 { return nameHash(1) }, false},
	} {
		srv := newServer()
		srv.repeat(21, 10*time.Second, func(i int) {
			srv.observe(maillog.Event{Kind: maillog.AuthFailure, Source: hostIn24(i), User: tt.user(i + 1)})
		})

		isNetworkBlocked := len(srv.blocks) == 1 && srv.blocks[0].Prefix.Bits() == 24
		if isNetworkBlocked != tt.blocked {
			t.Errorf("%s: got the blocks %v, want only one of the /24: %t", tt.name, srv.blockedPrefixes(), tt.blocked)
		}
	}
}

func TestMissingPTRDoesNotPenalizeAddressWithLogins(t *testing.T) {
	srv := newServer()
	srv.login(1, true)

	v, blocked := srv.ObserveMissingPTR(src, 100, srv.now)
	if blocked {
		t.Errorf("ObserveMissingPTR after a login returned the verdict %+v, want none", v)
	}
}

func TestReassignedAddressAllowsOneTypo(t *testing.T) {
	srv := newServer()
	srv.emit(maillog.AuthFailure, 7, time.Minute)
	srv.wait(10 * day)
	for account := range 2 {
		srv.observe(maillog.Event{Kind: maillog.AuthSuccess, Source: trustedAddr, User: nameHash(account + 1)})
	}

	srv.repeat(5, 20*time.Second, func(int) { srv.login(1, false) })
	srv.wantBlocks(t, "after the typos of one user", 1)

	srv.restart(t)
	srv.wait(day)
	srv.login(2, false)
	srv.login(3, false)
	srv.wantBlocks(t, "after two further names", 2)
}

func TestReassignedAddressStartsNewBurst(t *testing.T) {
	srv := newServer()
	srv.observe(maillog.Event{Kind: maillog.AuthSuccess, Source: trustedAddr, User: nameHash(1)})
	srv.repeat(60, time.Second, func(i int) { srv.login(100+i/6, false) })
	srv.wait(10 * day)

	srv.repeat(3, 2*time.Second, func(int) { srv.login(1, false) }) // a mail client tries each mechanism
	srv.wantBlocks(t, "after the retries of a user, ten days after the attacker's burst", 1)
}

func TestRetriesAfterBlock(t *testing.T) {
	for _, tt := range []struct {
		name         string
		first, names int // the names that are retried; 1 to 7 have caused the first block
		pause        time.Duration
		blocked      bool
	}{
		{"phone, every hour", 7, 1, time.Hour, false},
		{"phone, every five minutes", 7, 1, 5 * time.Minute, false},
		{"two phones", 6, 2, 30 * time.Minute, false},
		{"attacker that slowly repeats its names", 1, 7, time.Hour, false},
		{"attacker with one name", 7, 1, 50 * time.Second, true},
	} {
		srv := newServer()
		srv.repeat(7, time.Minute, func(i int) { srv.login(i+1, false) })
		srv.now = srv.blocks[0].Until

		srv.repeat(1000, tt.pause, func(i int) { srv.login(tt.first+i%tt.names, false) })
		if got := len(srv.blocks) > 1; got != tt.blocked {
			t.Errorf("%s: blocked again %t, want %t: %s", tt.name, got, tt.blocked, srv.explain())
		}
	}
}

func TestDeviceThatOnceRetriedRapidlyIsBlockedOnce(t *testing.T) {
	srv := newServer()
	srv.attemptsUntilBlocked(func() { srv.login(1, false) })
	srv.repeat(30*24, time.Hour, func(int) { srv.login(1, false) })
	srv.wantBlocks(t, "after a month of hourly retries", 1)
}

func TestReassignedAddressAllowsTypoUnderNameThatAttackerTried(t *testing.T) {
	srv := newServer()
	srv.observe(maillog.Event{Kind: maillog.AuthSuccess, Source: trustedAddr, User: nameHash(1)})
	srv.repeat(7, time.Minute, func(i int) { srv.login(i+1, false) })
	srv.wait(10 * day)

	srv.repeat(3, time.Minute, func(int) { srv.login(1, false) })
	srv.wantBlocks(t, "after the typos of one user", 1)
}

func TestOneNameDoesNotBlockAfterLift(t *testing.T) {
	srv := newServer()
	srv.emit(maillog.AuthFailure, 7, time.Minute)
	srv.blocks = nil
	srv.HalveScore(netip.PrefixFrom(src, 32), srv.now)

	n := srv.attemptsUntilBlocked(func() { srv.emit(maillog.AuthFailure, 1, 0) })
	if n != 4 {
		t.Errorf("blocked again after %d names, want 4", n)
	}
}
