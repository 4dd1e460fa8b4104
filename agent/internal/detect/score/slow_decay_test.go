package score

import (
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/config/rules"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

const day = 24 * time.Hour

func TestAttemptsThatBlockReturningClient(t *testing.T) {
	newName := func(x *server) { x.emit(maillog.AuthFailure, 1, 0) }
	notOffered := func(x *server) { x.observe(maillog.Event{Kind: maillog.AuthFailure, PasswordUnchecked: true}) }
	recipient := func(x *server) { x.emit(maillog.UnknownRecipient, 1, 0) }
	for _, c := range []struct {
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
		x := newServer()
		x.attemptsUntilBlocked(func() { c.attempt(x) })
		x.repeat(c.late, time.Hour, func(int) { c.attempt(x) })
		x.now = x.blocks[0].Until.Add(c.pause)
		x.blocks = nil
		x.restart(t)

		if got := x.attemptsUntilBlocked(func() { c.attempt(x) }); got != c.want {
			t.Errorf("%s: blocked again after %d attempts, want %d", c.name, got, c.want)
		}
	}
}

// Release 0.5.0 kept the score of a blocked client at 99, and made exceptions for retries and typos.
func TestStoredFloorOfEarlierBlockLeavesRoomForTypo(t *testing.T) {
	x := newServer()
	x.emit(maillog.AuthFailure, 7, 0)
	_, r, _ := x.sources.get(x.keys.sourceKey(src))
	*r.floor(rules.CategoryBruteForce) = 130
	x.restart(t)

	x.now = x.blocks[0].Until
	x.login(1, false)
	if len(x.blocks) != 1 {
		t.Errorf("got %d blocks, want no second one for one failed login: %s", len(x.blocks), x.explain())
	}
}

func TestSlowBruteForceRespectsConfiguredThreshold(t *testing.T) {
	for _, c := range []struct {
		threshold, points float64
		names             int
	}{{100, 15, 7}, {300, 15, 20}, {50, 15, 4}, {100, 5, 20}} {
		x := newServer()
		cfg := DefaultConfig()
		cfg.Threshold = c.threshold
		cfg.Points = map[string]float64{"wrong-login": c.points}
		x.configure(cfg)
		if n := x.attemptsUntilBlocked(func() { x.emit(maillog.AuthFailure, 1, 30*time.Minute) }); n != c.names {
			t.Errorf("threshold %v, %v points: blocked after %d names, want %d", c.threshold, c.points, n, c.names)
		}
	}
}

func TestEvidenceCountsDistinctLoginNames(t *testing.T) {
	x := newServer()
	x.repeat(1000, 10*time.Minute, func(i int) { x.login(1+i%84, false) })
	if a, _ := x.Lookup(src, x.now); a.Evidence.LoginNames != 84 {
		t.Errorf("%d names, want 84", a.Evidence.LoginNames)
	}
}

func TestRepeatedLoginNameIsToleratedWhenSetIsFull(t *testing.T) {
	x := newServer()
	x.site.rejectedNames.len = maxRecentKeys
	x.repeat(200, 5*time.Minute, func(int) { x.login(1, false) })
	if !x.site.rejectedNames.isFull() || len(x.blocks) > 0 {
		t.Errorf("full: %v; %s", x.site.rejectedNames.isFull(), x.explain())
	}
}

func TestPasswordSprayingBlocksNetwork(t *testing.T) {
	for _, c := range []struct {
		name    string
		user    func(i int) uint64
		blocked bool
	}{
		{"a new name from each address", nameHash, true},
		{"one phone that changes its address", func(int) uint64 { return nameHash(1) }, false},
	} {
		x := newServer()
		x.repeat(21, 10*time.Second, func(i int) {
			x.observe(maillog.Event{Kind: maillog.AuthFailure, Source: hostIn24(i), User: c.user(i + 1)})
		})
		if (len(x.blocks) == 1 && x.blocks[0].Prefix.Bits() == 24) != c.blocked {
			t.Errorf("%s: %+v", c.name, x.blocks)
		}
	}
}

func TestMissingPTRDoesNotPenalizeAddressWithLogins(t *testing.T) {
	x := newServer()
	x.login(1, true)
	if v, blocked := x.ObserveMissingPTR(src, 100, x.now); blocked {
		t.Errorf("%+v", v)
	}
}

func TestReassignedAddressAllowsOneTypo(t *testing.T) {
	x := newServer()
	x.emit(maillog.AuthFailure, 7, time.Minute)
	x.wait(10 * day)
	for account := range 2 {
		x.observe(maillog.Event{Kind: maillog.AuthSuccess, Source: trustedAddr, User: nameHash(account + 1)})
	}
	x.repeat(5, 20*time.Second, func(int) { x.login(1, false) })
	if len(x.blocks) != 1 {
		t.Fatalf("the typos of one user caused a block: %s", x.explain())
	}
	x.restart(t)
	x.wait(day)
	x.login(2, false)
	x.login(3, false)
	if len(x.blocks) != 2 {
		t.Errorf("further names caused no block: %s", x.explain())
	}
}

func TestReassignedAddressStartsNewBurst(t *testing.T) {
	x := newServer()
	x.observe(maillog.Event{Kind: maillog.AuthSuccess, Source: trustedAddr, User: nameHash(1)})
	x.repeat(60, time.Second, func(i int) { x.login(100+i/6, false) })
	x.wait(10 * day)
	x.repeat(3, 2*time.Second, func(int) { x.login(1, false) }) // a mail client tries each mechanism
	if len(x.blocks) != 1 {
		t.Errorf("the retries of a user continued the attacker's burst: %s", x.explain())
	}
}

func TestRetriesAfterBlock(t *testing.T) {
	for _, c := range []struct {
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
		x := newServer()
		x.repeat(7, time.Minute, func(i int) { x.login(i+1, false) })
		x.now = x.blocks[0].Until
		x.repeat(1000, c.pause, func(i int) { x.login(c.first+i%c.names, false) })
		if got := len(x.blocks) > 1; got != c.blocked {
			t.Errorf("%s: blocked again %t, want %t: %s", c.name, got, c.blocked, x.explain())
		}
	}
}

func TestDeviceThatOnceRetriedRapidlyIsBlockedOnce(t *testing.T) {
	x := newServer()
	x.attemptsUntilBlocked(func() { x.login(1, false) })
	x.repeat(30*24, time.Hour, func(int) { x.login(1, false) })
	if len(x.blocks) != 1 {
		t.Errorf("got %d blocks, want 1", len(x.blocks))
	}
}

func TestReassignedAddressAllowsTypoUnderNameThatAttackerTried(t *testing.T) {
	x := newServer()
	x.observe(maillog.Event{Kind: maillog.AuthSuccess, Source: trustedAddr, User: nameHash(1)})
	x.repeat(7, time.Minute, func(i int) { x.login(i+1, false) })
	x.wait(10 * day)
	x.repeat(3, time.Minute, func(int) { x.login(1, false) })
	if len(x.blocks) != 1 {
		t.Fatalf("the typos of one user caused a block: %s", x.explain())
	}
}

func TestOneNameDoesNotBlockAfterLift(t *testing.T) {
	x := newServer()
	x.emit(maillog.AuthFailure, 7, time.Minute)
	x.blocks = nil
	x.HalveScore(netip.PrefixFrom(src, 32), x.now)
	if n := x.attemptsUntilBlocked(func() { x.emit(maillog.AuthFailure, 1, 0) }); n != 4 {
		t.Errorf("blocked again after %d names, want 4", n)
	}
}
