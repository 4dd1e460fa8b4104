package score

import (
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/config/rules"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// A new login name or an AUTH command where none is offered adds 15 points, so seven of them cause a block. These
// points raise a floor below which the score does not decay. A block limits the floor to 80, and it drops by 2 a day.

// When its block ends, a client is blocked again as soon as its attempts fill the gap from its floor to 100 points.
// Unknown recipients raise no floor.
func TestAttemptsThatBlockReturningClient(t *testing.T) {
	newName := func(srv *server) { srv.offend(maillog.AuthFailure, src) }
	notOffered := func(srv *server) { srv.observe(maillog.Event{Kind: maillog.AuthFailure, PasswordUnchecked: true}) }
	recipient := func(srv *server) { srv.offend(maillog.UnknownRecipient, src) }

	for _, tt := range []struct {
		name    string
		attempt func(*server)
		late    int           // attempts during the block, an hour apart
		pause   time.Duration // from the block's expiry to the next attempt
		want    int
	}{
		{name: "login names", attempt: newName, want: 2},
		{name: "login names, a week later", attempt: newName, pause: 7 * day, want: 3},
		{name: "login names, two months later", attempt: newName, pause: 60 * day, want: 7},
		{name: "login names, also in trials", attempt: newName, late: 20, want: 2},
		{name: "AUTH not offered", attempt: notOffered, want: 2},
		{name: "unknown recipients", attempt: recipient, want: 10},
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
	srv.emit(maillog.AuthFailure, 7, noPause)

	// Simulate a stored floor far above today's limit.
	_, record, _ := srv.sources.get(srv.keys.sourceKey(src))
	*record.floor(rules.CategoryBruteForce) = 130
	srv.restart(t)

	srv.now = srv.blocks[0].Until
	srv.failLoginAs(1)
	srv.wantBlocks(t, "after one failed login at the end of the block", 1)
}

// With half an hour between names, only the floor lets the points add up to the threshold.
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
	const names = 84 // far more than the list of a source can hold
	srv := newServer()
	srv.repeat(1000, 10*time.Minute, func(i int) { srv.failLoginAs(1 + i%names) })

	wantEqual(t, "number of login names", srv.status().Evidence.LoginNames, names)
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
	srv.logInAs(1)

	v, blocked := srv.ObserveMissingPTR(src, 100, srv.now)
	if blocked {
		t.Errorf("ObserveMissingPTR after a login returned the verdict %+v, want none", v)
	}
}

// Ten days after an attacker was blocked, a user has its address. That user may mistype the password of an existing
// account, but two further names cause a second block.
func TestReassignedAddressAllowsOneTypo(t *testing.T) {
	srv := newServer()
	srv.emit(maillog.AuthFailure, 7, time.Minute)
	srv.wait(10 * day)
	for account := range 2 {
		srv.observe(maillog.Event{Kind: maillog.AuthSuccess, Source: trustedAddr, User: nameHash(account + 1)})
	}

	srv.repeat(5, 20*time.Second, func(int) { srv.failLoginAs(1) })
	srv.wantBlocks(t, "after the typos of one user", 1)

	srv.restart(t)
	srv.wait(day)
	srv.failLoginAs(2)
	srv.failLoginAs(3)
	srv.wantBlocks(t, "after two further names", 2)
}

// The rapid retries of an attacker do not count against the user who has its address ten days later.
func TestReassignedAddressStartsNewBurst(t *testing.T) {
	srv := newServer()
	srv.observe(maillog.Event{Kind: maillog.AuthSuccess, Source: trustedAddr, User: nameHash(1)})
	srv.repeat(60, time.Second, func(i int) { srv.failLoginAs(100 + i/6) }) // ten names, six times each
	srv.wait(10 * day)

	srv.repeat(3, 2*time.Second, func(int) { srv.failLoginAs(1) }) // a mail client tries each mechanism
	srv.wantBlocks(t, "after the retries of a user, ten days after the attacker's burst", 1)
}

// After a block has ended, retries of the names that caused it lead to another block only if they are rapid.
func TestRetriesAfterBlock(t *testing.T) {
	for _, tt := range []struct {
		name         string
		first, names int // the names that are retried; 1 to 7 have caused the first block
		pause        time.Duration
		blocked      bool
	}{
		{name: "phone, every hour", first: 7, names: 1, pause: time.Hour, blocked: false},
		{name: "phone, every five minutes", first: 7, names: 1, pause: 5 * time.Minute, blocked: false},
		{name: "two phones", first: 6, names: 2, pause: 30 * time.Minute, blocked: false},
		{name: "attacker that slowly repeats its names", first: 1, names: 7, pause: time.Hour, blocked: false},
		{name: "attacker with one name", first: 7, names: 1, pause: 50 * time.Second, blocked: true},
	} {
		srv := newServer()
		srv.repeat(7, time.Minute, func(i int) { srv.failLoginAs(i + 1) })
		srv.now = srv.blocks[0].Until

		srv.repeat(1000, tt.pause, func(i int) { srv.failLoginAs(tt.first + i%tt.names) })
		if got := len(srv.blocks) > 1; got != tt.blocked {
			t.Errorf("%s: blocked again %t, want %t: %s", tt.name, got, tt.blocked, srv.explain())
		}
	}
}

func TestDeviceThatOnceRetriedRapidlyIsBlockedOnce(t *testing.T) {
	srv := newServer()
	srv.attemptsUntilBlocked(func() { srv.failLoginAs(1) })
	srv.repeat(30*24, time.Hour, func(int) { srv.failLoginAs(1) })
	srv.wantBlocks(t, "after a month of hourly retries", 1)
}

func TestReassignedAddressAllowsTypoUnderNameThatAttackerTried(t *testing.T) {
	srv := newServer()
	srv.observe(maillog.Event{Kind: maillog.AuthSuccess, Source: trustedAddr, User: nameHash(1)})
	srv.repeat(7, time.Minute, func(i int) { srv.failLoginAs(i + 1) })
	srv.wait(10 * day)

	srv.repeat(3, time.Minute, func(int) { srv.failLoginAs(1) })
	srv.wantBlocks(t, "after the typos of one user", 1)
}

// When a block is lifted, the score is set to 50 points. It takes four more names to reach 100.
func TestOneNameDoesNotBlockAfterLift(t *testing.T) {
	srv := newServer()
	srv.emit(maillog.AuthFailure, 7, time.Minute)
	srv.blocks = nil
	srv.HalveScore(netip.PrefixFrom(src, 32), srv.now)

	n := srv.attemptsUntilBlocked(func() { srv.offend(maillog.AuthFailure, src) })
	if n != 4 {
		t.Errorf("blocked again after %d names, want 4", n)
	}
}
