package score

import (
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

const day = 24 * time.Hour

func TestAttackerIsReblockedByOneFailedLoginAfterBlockExpires(t *testing.T) {
	names := func(x *server) { x.emit(maillog.AuthFailure, 1, 0) }
	oneName := func(x *server) { x.login(1, false) }
	nameless := func(x *server) { x.login(0, false) }
	tenNameless := func(x *server) { x.repeat(10, time.Second, func(int) { nameless(x) }) }
	notOffered := func(x *server) { x.observe(maillog.Event{Kind: maillog.AuthFailure, PasswordUnchecked: true}) }
	recipients := func(x *server) { x.emit(maillog.UnknownRecipient, 1, 0) }
	for _, c := range []struct {
		name         string
		setUp        func(*server)
		attack, next func(*server)
		pause        time.Duration // delay between the block's expiry and the next attempt
		blocked      bool
	}{
		{name: "new name", attack: names, next: names, pause: 7 * day, blocked: true},
		{name: "same name", attack: oneName, next: oneName, pause: 7 * day, blocked: true},
		{name: "no name in the log", attack: nameless, next: tenNameless, blocked: true},
		{name: "AUTH not offered", attack: notOffered, next: notOffered, pause: 7 * day, blocked: true},

		{name: "one failure without a name in the log", attack: names, next: nameless},
		{name: "two months later", attack: names, next: names, pause: 60 * day},
		{name: "another kind of offence", attack: names, next: recipients},
		{name: "dictionary attack", attack: recipients, next: recipients},
		{name: "a user logs in first", attack: names, next: func(x *server) { x.login(2, true); names(x) }},
		{name: "address with a user", setUp: func(x *server) { x.login(2, true) }, attack: names, next: names},
		{name: "unblocked", attack: names, next: func(x *server) { x.Reset(netip.PrefixFrom(src, 32)); names(x) }},
	} {
		t.Run(c.name, func(t *testing.T) {
			x := newServer()
			if c.setUp != nil {
				c.setUp(x)
			}
			x.attemptsUntilBlocked(func() { c.attack(x) })
			x.now = x.blocks[0].Until.Add(c.pause)
			installedAt := x.installedAt
			x.restart(t)
			x.installedAt = installedAt
			if c.next(x); (len(x.blocks) == 2) != c.blocked {
				t.Errorf("%d blocks: %s", len(x.blocks), x.explain())
			}
		})
	}
}

func TestSlowBruteForceRespectsConfiguredThreshold(t *testing.T) {
	for _, c := range []struct {
		threshold, points float64
		names             int
	}{{100, 15, 7}, {300, 15, 20}, {50, 15, 4}, {100, 5, 20}} {
		x, cfg := newServer(), DefaultConfig()
		cfg.Threshold, cfg.Points = c.threshold, map[string]float64{"wrong-login": c.points}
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

func TestRepeatedLoginNameIsToleratedWhenBloomFilterIsFull(t *testing.T) {
	x := newServer()
	x.site.rejectedNames.rotateIfDue(unixSeconds(t0))
	g := &x.site.rejectedNames.generations[0]
	for range maxRecentLayers {
		g.Layers = append(g.Layers, make([]uint64, 1))
	}
	g.Keys = 64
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
		{"attacker that cycles through its names", 1, 7, time.Hour, true},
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

func TestDeviceThatOnceRetriedRapidlyIsNotBlockedForever(t *testing.T) {
	x := newServer()
	x.attemptsUntilBlocked(func() { x.login(1, false) })
	x.repeat(30*24, time.Hour, func(int) { x.login(1, false) })
	if last := x.blocks[len(x.blocks)-1]; last.Since.After(t0.Add(16 * day)) {
		t.Errorf("last block at %v, want none after 16 days", last.Since)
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
	x.login(2, false)
	if len(x.blocks) != 2 {
		t.Errorf("the attacker's next name caused no block: %s", x.explain())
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
